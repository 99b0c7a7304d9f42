//! Memory admission for writes that can allocate much more than the size of their request, and for
//! large requests. Other writes only check whether the shard is full.
//!
//! The leader estimates the minimum and maximum allocation of such a write, and reserves memory for
//! it in its batch (the next log entry). If the real size is only known when the write is applied,
//! the batch also gets a *budget*: an internal command that gives every replica the same limit on
//! the bytes that writes are charged.

use std::collections::BTreeMap;

use quoris_engine::growth::{BUDGET_MIN, Estimate, MemoryGrowth};
use quoris_engine::spec::{Flags, Traits};
use quoris_engine::{Args, Command};
use quoris_resp::encode_command;
use quoris_shard_api::{Admission, CommandInfo, Frontend, ItemKind, Request, Transaction};
use quoris_types::version::SAFE_DEFAULTS;

use super::Service;
use super::batch::BATCH_COMMANDS_MAX;

const LARGE_REQUEST_BYTES: usize = CommandInfo::LARGE_REQUEST_BYTES;

/// Approximate bytes that an argument takes in a collection, in addition to its text.
const ARGUMENT_OVERHEAD_BYTES: usize = 32;

/// Approximate bytes that a compact collection gains when it is converted.
const CONVERSION_BYTES: u64 = 4 << 10;

/// A result can be this many times larger than its sources, as a sorted set made from a set is.
pub(super) const EXPANSION_MAX: u64 = 8;

pub(super) const BUDGET_COMMAND: &[u8] = b"quoris.budget";
/// A batch gets another budget only if it differs from the previous one by more bytes than this.
const BUDGET_STEP_BYTES: u64 = 1 << 20;

/// The kind of request that a budget covers, which determines the limit that it enforces.
#[derive(Clone, Copy)]
pub(super) enum BudgetScope {
    /// A single command, which fails without an effect at the hard limit.
    Command,
    /// A transaction or a script. Once it has begun, only the process limit can stop it.
    Atomic,
    /// The parts of transactions across shards, which cannot be rolled back. They get what was
    /// reserved for them even if the free memory has dropped since, and may use some of the reserve.
    Parts,
}

/// Visits the writes of a transaction or of a part, each with its database.
pub(super) type Writes<'a> = &'a dyn Fn(&mut dyn FnMut(u16, &Command, &Args<'_>));

/// The estimate for several writes that are admitted together, without their arguments.
pub(super) struct WritesEstimate {
    pub(super) total: Estimate,
    /// The share of [`Estimate::max`] that is for converting compact collections.
    pub(super) conversion_bytes: u64,
}

impl<F: Frontend> Service<F> {
    /// Decides whether a write may join the batch, and reserves its memory if so.
    pub(super) fn admit_command(
        &self,
        request: &Request<'_>,
        request_bytes: usize,
        is_overdue: bool,
    ) -> Admission {
        let (entry, args) = (self.command(request.command_index), &request.args);
        if request_bytes > LARGE_REQUEST_BYTES && self.has_oversized_element(entry.command, args) {
            return Admission::Reject;
        }
        match self.shard.admission.admit_to_log(request_bytes) {
            Admission::Admit => {}
            refusal => return refusal,
        }
        let mut estimate = self.engine.metadata().estimate_growth(request.db, entry.command, args);
        if entry.has(Flags::DENYOOM) {
            include_request(&mut estimate, request_bytes + args.len() * ARGUMENT_OVERHEAD_BYTES);
        }
        let needs_budget = entry.command.spec.growth.needs_budget(args);
        if !needs_budget && estimate == Estimate::default() {
            return Admission::Admit;
        }
        self.reserve(estimate, needs_budget.then_some(BudgetScope::Command), is_overdue)
    }

    /// Whether a write may store a key name or an element that a snapshot could not hold.
    pub(super) fn has_oversized_element(&self, command: &Command, args: &Args<'_>) -> bool {
        command.stores_longer_element(args, self.accountant.element_bytes_max())
    }

    /// Decides about a transaction, which is admitted or rejected as a whole.
    pub(super) fn admit_commands(&self, transaction: &Transaction, is_overdue: bool) -> Admission {
        let is_large = transaction.bytes() > LARGE_REQUEST_BYTES;
        let is_oversized = |(kind, request): (ItemKind, Request<'_>)| {
            kind == ItemKind::Write
                && self.has_oversized_element(
                    self.command(request.command_index).command,
                    &request.args,
                )
        };
        let log_admission = self.shard.admission.admit_to_log(transaction.bytes());
        if is_large && transaction.requests().any(is_oversized) {
            Admission::Reject
        } else if log_admission != Admission::Admit && transaction.writes() {
            log_admission
        } else if transaction.needs_budget
            || transaction.len() > BATCH_COMMANDS_MAX
            || transaction.is_denyoom && is_large
        {
            let budget = transaction.needs_budget.then_some(BudgetScope::Atomic);
            self.reserve(self.estimate(transaction), budget, is_overdue)
        } else {
            Admission::Admit
        }
    }

    /// Whether one of several writes might exhaust the budget of an admitted transaction. It must
    /// then be executed before it is proposed, like a script, so that it can be rolled back.
    ///
    /// The writes in flight share that budget, and can enlarge the keys of the transaction.
    pub(super) fn may_fail_in_part(&self, transaction: &Transaction) -> bool {
        let engine = self.engine.metadata();
        let (mut write_count, mut unpredictable_count, mut is_unbounded) = (0, 0, false);
        let open_batch = self.open_batch.borrow();
        let request_bytes = transaction.bytes()
            + open_batch.payload_bytes()
            + self.pending_batches.borrow().request_bytes();
        let mut source_bytes = request_bytes as u64 + self.reserved_bytes();
        for (_, request) in transaction.requests().filter(|(kind, _)| *kind == ItemKind::Write) {
            let (command, args) = (self.command(request.command_index).command, request.args);
            write_count += 1;
            let growth = command.spec.growth;
            is_unbounded |= matches!(growth, MemoryGrowth::Unbounded);
            if growth.needs_budget(&args) {
                match growth {
                    MemoryGrowth::ExtendsString(_)
                    | MemoryGrowth::AppendsToString
                    | MemoryGrowth::Computed(_) => {
                        source_bytes += engine.estimate_growth(request.db, command, &args).max;
                    }
                    _ => unpredictable_count += 1,
                }
                command.find_key(&args, |index, _| {
                    source_bytes += engine.key_sizes(request.db, args.get(index)).stored() as u64;
                    false
                });
            }
        }
        // The result of each write can be the source of the next.
        let bytes_max = source_bytes.saturating_mul((1 + unpredictable_count) * EXPANSION_MAX);
        let total = open_batch.memory_budget.unwrap_or(0);
        let available_bytes = total.saturating_sub(engine.charged_bytes() + BUDGET_MIN);
        write_count > 1 && (is_unbounded || bytes_max > available_bytes)
    }

    fn estimate(&self, transaction: &Transaction) -> Estimate {
        let writes = || transaction.requests().filter(|(kind, _)| *kind == ItemKind::Write);
        let WritesEstimate { mut total, .. } = self.estimate_writes(&|visit| {
            for (_, Request { args, db, command_index, .. }) in writes() {
                visit(db, self.command(command_index).command, &args);
            }
        });
        if transaction.is_denyoom {
            include_request(&mut total, transaction.bytes());
        }
        total
    }

    pub(super) fn estimate_writes(&self, writes: Writes<'_>) -> WritesEstimate {
        let engine = self.engine.metadata();
        let (mut total, mut adding_count, mut has_copies) = (Estimate::default(), 0, false);
        // Each estimate is relative to the applied state, so those for one key overlap.
        let (mut min_by_key, mut conversions) = (BTreeMap::<_, u64>::new(), BTreeMap::new());
        writes(&mut |db, command, args| {
            let estimate = engine.estimate_growth(db, command, args);
            total.transient = total.transient.max(estimate.transient);
            total.max = total.max.saturating_add(estimate.max);
            if estimate.min > 0
                && let Some(index) = command.find_key(args, |_, access| access.writes())
            {
                let largest = min_by_key.entry((db, args.get(index).to_vec())).or_default();
                total.min += estimate.min.saturating_sub(*largest);
                *largest = estimate.min.max(*largest);
            }
            has_copies |= copies_sources(command);
            if command.spec.flags.has(Flags::DENYOOM)
                && let Some(index) = command.find_key(args, |_, access| access.may_add())
            {
                adding_count += 1;
                if let bytes @ 1.. = engine.conversion_bytes(db, command, args.get(index)) {
                    conversions.insert((db, args.get(index).to_vec()), bytes);
                }
            }
        });
        let mut conversion_bytes = conversions.values().sum();
        if adding_count > BATCH_COMMANDS_MAX {
            // The writes in flight, and earlier ones among these, can fill further collections.
            let typical = adding_count as u64 * CONVERSION_BYTES;
            conversion_bytes = typical.min(4 * self.accountant.data_bytes()).max(conversion_bytes);
        }
        if has_copies {
            // The budget of a transaction is half of the free memory.
            total.transient = total.transient.max(self.copied_bytes(writes).saturating_mul(2));
        }
        // Whether a collection is converted shows only when the write runs, so `min` leaves it out.
        total.transient = total.transient.saturating_add(conversion_bytes);
        total.max = total.max.saturating_add(conversion_bytes);
        WritesEstimate { total, conversion_bytes }
    }

    /// Estimates the bytes that writes copy, including from values that they write themselves.
    fn copied_bytes(&self, writes: Writes<'_>) -> u64 {
        let engine = self.engine.metadata();
        // The expected size of each key that has been written.
        let (mut sizes, mut total) = (BTreeMap::<_, u64>::new(), 0);
        writes(&mut |db, command, args| {
            let Some(target) = command.find_key(args, |_, access| access.writes()) else { return };
            let key_bytes = |index| {
                let key = args.get(index);
                let written = sizes.get(&(db, key.to_vec())).copied();
                written.unwrap_or_else(|| engine.key_sizes(db, key).stored() as u64)
            };
            let mut bytes = 0;
            if copies_sources(command) {
                command.find_key(args, |index, access| {
                    if !access.writes() {
                        bytes = bytes.max(key_bytes(index));
                    }
                    false
                });
                total += bytes;
            } else {
                let request_bytes = args.from(1).map(|arg| arg.len() as u64).sum::<u64>();
                let estimate = engine.estimate_growth(db, command, args);
                bytes = estimate.min.max(key_bytes(target) + request_bytes);
            }
            sizes.insert((db, args.get(target).to_vec()), bytes);
        });
        total
    }

    fn reserve(
        &self,
        estimate: Estimate,
        budget: Option<BudgetScope>,
        is_overdue: bool,
    ) -> Admission {
        match self.shard.admission.admit(estimate, self.reserved_bytes(), is_overdue) {
            Admission::Admit => {}
            refusal => return refusal,
        }
        if let Some(scope) = budget {
            self.add_budget(scope);
        }
        self.open_batch.borrow_mut().reserved_bytes +=
            estimate.max.min(self.shard.admission.writable_bytes());
        Admission::Admit
    }

    /// The memory that all admitted writes may still allocate.
    fn reserved_bytes(&self) -> u64 {
        self.batch_reservations() + self.transactions.participant.borrow().reserved_bytes()
    }

    /// The memory that the open batch and those in flight may allocate.
    pub(super) fn batch_reservations(&self) -> u64 {
        let in_flight: u64 =
            self.pending_batches.borrow().batches().map(|batch| batch.reserved_bytes).sum();
        in_flight + self.open_batch.borrow().reserved_bytes
    }

    /// Adds a memory budget that limits the writes that join the batch from here on.
    pub(super) fn add_budget(&self, scope: BudgetScope) {
        let total = self.current_budget(scope);
        let mut open_batch = self.open_batch.borrow_mut();
        if open_batch
            .memory_budget
            .is_some_and(|budget| total.abs_diff(budget) <= BUDGET_STEP_BYTES)
        {
            return;
        }
        open_batch.memory_budget = Some(total);
        open_batch.push_internal(self.budget_command, |payload| self.encode_budget(total, payload));
    }

    /// The total of charged bytes up to which memory is available now.
    pub(super) fn current_budget(&self, scope: BudgetScope) -> u64 {
        self.charged_total_after(match scope {
            BudgetScope::Command => self.shard.admission.writable_bytes(),
            BudgetScope::Atomic => self.accountant.write_bytes_max(),
            BudgetScope::Parts => self
                .reserved_bytes()
                .saturating_add(self.accountant.headroom())
                .saturating_add(self.accountant.element_bytes_max() as u64),
        })
    }

    fn charged_total_after(&self, bytes: u64) -> u64 {
        self.engine.metadata().charged_bytes().saturating_add(bytes).min(i64::MAX as u64)
    }

    /// Appends the command that sets the budget to `total`.
    pub(super) fn encode_budget(&self, total: u64, out: &mut Vec<u8>) {
        let script_limit = self.accountant.script_memory_limit() as u64;
        let process_total = total.max(self.charged_total_after(self.accountant.headroom()));
        let element_limit = (self.shard.sequencer.engine_version() >= SAFE_DEFAULTS)
            .then(|| self.accountant.element_bytes_max() as u64);
        let numbers = [total, script_limit, process_total].into_iter().chain(element_limit);
        let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
        let args = [BUDGET_COMMAND].into_iter().chain(numbers.iter().map(String::as_bytes));
        encode_command(out, args.collect::<Vec<_>>().into_iter());
    }
}

/// Whether the command stores a value that is at least as large as its largest source.
fn copies_sources(Command { spec, .. }: &Command) -> bool {
    matches!(spec.growth, MemoryGrowth::CopiesSource) || spec.traits.has(Traits::STORES_UNION)
}

/// Adds the size of a large request. A short one is left to the check for a full shard.
fn include_request(estimate: &mut Estimate, bytes: usize) {
    if bytes > LARGE_REQUEST_BYTES {
        estimate.min = estimate.min.max(bytes as u64);
        estimate.max = estimate.max.max(bytes as u64);
    }
}
