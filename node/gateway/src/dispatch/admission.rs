//! Memory admission for writes that can allocate much more than the size of their request, and for
//! large requests. Other writes only check whether the shard is full.
//!
//! The leader estimates the minimum and maximum allocation of such a write, and reserves memory for
//! it in its batch (the next log entry). If the real size is only known when the write is applied,
//! the batch also gets a *budget*: an internal command that gives every replica the same limit on
//! the bytes that writes are charged.

use std::collections::BTreeMap;

use quoris_engine::growth::Estimate;
use quoris_engine::spec::{Flags, Group};
use quoris_engine::{Args, error, version};
use quoris_resp::encode_command;
use quoris_shard::Admission;

use super::run::{RouteDecision, Runner};
use crate::batch::{BATCH_COMMANDS_MAX, ItemKind};
use crate::gateway::Gateway;
use crate::registry::CommandEntry;
use crate::session::ParkReason;
use crate::transactions::Transaction;

/// A request or transaction of more bytes than this is admitted by its size.
pub(super) const LARGE_REQUEST_BYTES: usize = 1 << 20;

/// Approximate bytes that an argument takes in a collection, in addition to its text.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;

/// Approximate bytes that a compact collection gains when it is converted.
const CONVERSION_BYTES: u64 = 4 << 10;

const BUDGET_COMMAND: &[u8] = b"quoris.budget";
/// A batch gets another budget only if the available memory has grown by more bytes than this.
const BUDGET_STEP_BYTES: u64 = 1 << 20;

impl Runner<'_> {
    /// Decides whether a write may join the batch, and reserves its memory if so.
    #[inline(never)]
    pub(super) fn admit_command(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        request_bytes: usize,
    ) -> RouteDecision {
        if request_bytes > LARGE_REQUEST_BYTES && self.has_oversized_element(entry, args) {
            return RouteDecision::Reject(error::OUT_OF_MEMORY);
        }
        let engine = self.gateway.shard.engine.borrow_uncommitted();
        let mut estimate = engine.estimate_growth(self.session.db.get(), entry.command, args);
        drop(engine);
        if entry.has(Flags::DENYOOM) {
            include_request(&mut estimate, request_bytes + args.len() * ARGUMENT_OVERHEAD_BYTES);
        }
        let needs_budget = entry.command.spec.growth.needs_budget(args);
        if !needs_budget && estimate == Estimate::default() {
            return RouteDecision::Execute;
        }
        self.admit(estimate, needs_budget)
    }

    /// Whether a write may store a key name or an element that a snapshot could not hold.
    fn has_oversized_element(&self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        let (spec, bytes_max) = (&entry.command.spec, self.gateway.shard.element_bytes_max());
        let is_oversized = |index| args.get(index).len() > bytes_max;
        // The other arguments of these commands are strings, payloads or scripts.
        if matches!(spec.group, Group::String | Group::Generic | Group::Scripting) {
            entry
                .command
                .find_key(args, |index, access| access.writes() && is_oversized(index))
                .is_some()
        } else if spec.name == "xadd" {
            // All fields and values form one element.
            args.from(1).map(<[u8]>::len).sum::<usize>() > bytes_max
        } else if spec.group == Group::Hash {
            // A field and its value form one element.
            let pair_bytes = |index| args.get(index - 1).len() + args.get(index).len();
            is_oversized(1) || (3..args.len()).any(|index| pair_bytes(index) > bytes_max)
        } else {
            (1..args.len()).any(is_oversized)
        }
    }

    /// Decides about the session's transaction, which is admitted or rejected as a whole.
    pub(super) fn admit_transaction(&self) -> RouteDecision {
        match &*self.session.transaction.borrow() {
            Some(transaction)
                if transaction.bytes() > LARGE_REQUEST_BYTES
                    && transaction.requests().any(|(kind, request)| {
                        kind == ItemKind::Write
                            && self.has_oversized_element(
                                self.gateway.registry.entry(request.command_index),
                                &request.args,
                            )
                    }) =>
            {
                RouteDecision::Reject(error::OUT_OF_MEMORY)
            }
            Some(transaction)
                if transaction.needs_budget
                    || transaction.len() > BATCH_COMMANDS_MAX
                    || transaction.is_denyoom && transaction.bytes() > LARGE_REQUEST_BYTES =>
            {
                self.admit(self.estimate(transaction), transaction.needs_budget)
            }
            _ => RouteDecision::Execute,
        }
    }

    fn estimate(&self, transaction: &Transaction) -> Estimate {
        let engine = self.gateway.shard.engine.borrow_uncommitted();
        // Each estimate is relative to the applied state, so those for one key overlap.
        let mut by_key = BTreeMap::<_, u64>::new();
        let mut total = Estimate::default();
        for (_, request) in transaction.requests().filter(|(kind, _)| *kind == ItemKind::Write) {
            let (command, args) =
                (self.gateway.registry.entry(request.command_index).command, request.args);
            let Estimate { min, max, transient } =
                engine.estimate_growth(request.db, command, &args);
            total.transient = total.transient.max(transient);
            total.max = total.max.saturating_add(max);
            if min > 0
                && let Some(index) = command.find_key(&args, |_, access| access.writes())
            {
                let largest = by_key.entry((request.db, args.get(index))).or_default();
                *largest = min.max(*largest);
            }
        }
        total.min = by_key.values().sum();
        if transaction.is_denyoom && transaction.len() > BATCH_COMMANDS_MAX {
            // Each command may convert a compact collection, which multiplies its size.
            let converted_bytes = 4 * self.gateway.instruments.process().allocated_bytes();
            total.transient += converted_bytes.min(transaction.len() as u64 * CONVERSION_BYTES);
        }
        if transaction.is_denyoom {
            include_request(&mut total, transaction.bytes());
        }
        total
    }

    /// Decides about a write while the shard is out of memory. Waiting slows the clients down to
    /// the rate at which eviction frees memory.
    #[cold]
    pub(super) fn wait_for_eviction_or_reject(&self) -> RouteDecision {
        if self.gateway.shard.is_evicting() && !self.wait_timed_out() {
            RouteDecision::Wait(ParkReason::InFlight)
        } else {
            RouteDecision::Reject(error::OUT_OF_MEMORY)
        }
    }

    fn admit(&self, estimate: Estimate, needs_budget: bool) -> RouteDecision {
        let gateway = self.gateway;
        let reserved_in_flight: u64 =
            gateway.pending_batches.borrow().batches().map(|batch| batch.reserved_bytes).sum();
        let reserved = reserved_in_flight + gateway.open_batch.borrow().reserved_bytes;
        match gateway.shard.admit(estimate, reserved) {
            Admission::Reject => return RouteDecision::Reject(error::OUT_OF_MEMORY),
            Admission::Wait if self.has_joined_batch => {
                return RouteDecision::Wait(ParkReason::Batch);
            }
            Admission::Wait if !self.wait_timed_out() => {
                return RouteDecision::Wait(ParkReason::InFlight);
            }
            // Other clients keep the memory reserved. The budget still bounds this write.
            Admission::Wait | Admission::Admit => {}
        }
        if needs_budget {
            gateway.add_budget();
        }
        gateway.open_batch.borrow_mut().reserved_bytes +=
            estimate.max.min(gateway.shard.writable_bytes());
        RouteDecision::Execute
    }
}

/// Adds the size of a large request. A short one is left to the check for a full shard.
fn include_request(estimate: &mut Estimate, bytes: usize) {
    if bytes > LARGE_REQUEST_BYTES {
        estimate.min = estimate.min.max(bytes as u64);
        estimate.max = estimate.max.max(bytes as u64);
    }
}

impl Gateway {
    /// Adds a memory budget that limits the writes that join the batch from here on.
    pub(crate) fn add_budget(&self) {
        if self.shard.engine_version() < version::RESOURCE_LIMITS {
            return;
        }
        let charged = self.shard.engine.borrow_uncommitted().charged_bytes();
        let total = charged.saturating_add(self.shard.writable_bytes()).min(i64::MAX as u64);
        let mut open_batch = self.open_batch.borrow_mut();
        if open_batch.memory_budget.is_some_and(|budget| total <= budget + BUDGET_STEP_BYTES) {
            return;
        }
        open_batch.memory_budget = Some(total);
        let (command_index, total) = (self.registry.index_of(BUDGET_COMMAND), total.to_string());
        let limit = self.shard.script_memory_limit().to_string();
        open_batch.push_internal(
            command_index.expect("the engine declares this command"),
            |payload| {
                encode_command(
                    payload,
                    [BUDGET_COMMAND, total.as_bytes(), limit.as_bytes()].into_iter(),
                );
            },
        );
    }
}
