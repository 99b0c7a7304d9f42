//! Answers the participant's questions about the shard.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_bus::{ForwardedId, Work};
use quoris_engine::error::{DB_OUT_OF_RANGE, OUT_OF_MEMORY, REPLY_TOO_LARGE, SYNTAX};
use quoris_engine::growth::{BUDGET_MIN, Estimate, MemoryGrowth};
use quoris_engine::sessions::RequestId;
use quoris_engine::spec::{Flags, Group, KeyAccess, Traits};
use quoris_engine::transactions::{
    CallLimits, Clones, CommandList, ListReader, PartCommand, RemoteCall, request_id,
};
use quoris_engine::{Args, Command, Engine, ReadParams, Run, Slot};
use quoris_resp::Writer;
use quoris_shard_api::{Admission, CommandInfo, FeedBacklog, Frontend, KeyCheck, Leadership as _};
use quoris_transactions::TransactionId;
use quoris_transactions::locks::{LockSet, LockedKey, Mode, Target};
use quoris_transactions::participant::{
    Checked, Lock, Origin, PartRequest, Reading, Replica, Status, StepReply, check_watchers,
    rejection, reply,
};
use tokio::time::Instant;

use crate::service::admission::{EXPANSION_MAX, WritesEstimate};
use crate::service::{Batch, Service};

/// A compressed `DUMP` payload is assumed to become at most this many times larger.
const DECOMPRESSION_MAX: u64 = 128;

/// About what a fast write copies from the storage that a clone shares with its original.
const CLONED_CHUNK_BYTES: usize = 16 << 10;

impl<F: Frontend> Replica for Service<F> {
    fn lock_set(&self, keys: &[u8]) -> LockSet {
        let lock = |key: LockedKey<'_>| (Target::Key(self.lock_id(key.db, key.name)), key.mode);
        LockedKey::decode_all(keys).map(lock).collect()
    }

    fn read(
        &self,
        (origin, id): (Origin, TransactionId),
        lock: &Lock,
        locks: &LockSet,
        is_extension: bool,
        follows_barrier: bool,
    ) -> Checked<Option<Reading>> {
        self.check_ownership(lock, locks)?;
        if !follows_barrier && self.may_change_locked(locks) {
            return Ok(None);
        }
        let engine = self.engine.borrow();
        let applied_ms = engine.last_stamp().now_ms;
        let time_ms =
            if follows_barrier { applied_ms } else { self.clock.now_ms().max(applied_ms) };
        let mut valid_until_ms = u64::MAX;
        for key in LockedKey::decode_all(&lock.keys) {
            match engine.next_expiry_ms(key.db, key.name) {
                Some(at_ms) if at_ms <= time_ms && is_extension => {
                    return Err(reply(Status::Expired));
                }
                Some(at_ms) if at_ms <= time_ms && time_ms > applied_ms => return Ok(None),
                Some(at_ms) if key.mode == Mode::Shared => {
                    valid_until_ms = valid_until_ms.min(at_ms)
                }
                _ => {}
            }
        }
        let watches = |client| self.check_watches(client, /* writes */ false, time_ms);
        check_watchers(lock, |client| watches(client) == KeyCheck::Failed)?;
        let replies = self.read_for((origin, id), || self.run_reads(&engine, lock, time_ms))?;
        Ok(Some(Reading { replies, time_ms, valid_until_ms }))
    }

    fn call(
        &self,
        from: (Origin, TransactionId),
        lock: &Lock,
        call: &RemoteCall,
        clones: &mut Clones,
    ) -> Checked<Bytes> {
        let engine = self.engine.borrow_for_locked_keys().ok_or(reply(Status::Unavailable))?;
        let limits = CallLimits {
            output_bytes: self.accountant.output_bytes_max(),
            copied_bytes: (self.accountant.headroom() / 2).max(BUDGET_MIN) as usize,
            grown_bytes: self.accountant.script_memory_limit(),
        };
        let (seed, earlier_bytes) = (self.shard.cluster().peers.next_seed(), clones.memory_bytes());
        self.read_for(from, || {
            let (response, garbage) = self
                .with_scratch(|scratch| scratch.run_call((&engine, clones), call, seed, limits));
            self.shard.lazy_free().free(garbage);
            self.accountant.note_allocation(
                CLONED_CHUNK_BYTES + clones.memory_bytes().saturating_sub(earlier_bytes),
            );
            response.filter(|it| it.len() as u64 <= lock.reply_bytes_max)
        })
    }

    fn has_lease(&self) -> bool {
        self.leader_state(Instant::now(), 0, 0).has_lease
    }

    fn applied_time_ms(&self) -> u64 {
        self.engine.metadata().last_stamp().now_ms
    }

    fn admit(
        &self,
        lock: &Lock,
        part: &PartRequest,
        reserved_bytes: u64,
        is_overdue: bool,
    ) -> Checked<Option<u64>> {
        match self.feed_backlog_for(&part.commands) {
            Some(backlog) if backlog.is_blocked || is_overdue => {
                return Err(rejection(&backlog.error));
            }
            Some(_) => return Ok(None),
            None => {}
        }
        let PartEstimate { mut total, reply_bytes, is_denyoom, derives_values, may_retain_memory } =
            self.estimate_part(&part.commands);
        let is_denyoom = is_denyoom && !part.is_exempt || part.growth_bytes > 0 && !part.allows_oom;
        let large_bytes = CommandInfo::LARGE_REQUEST_BYTES as u64;
        // A snapshot holds a prepared part in one piece.
        if reply_bytes as u64 > lock.reply_bytes_max.min(self.accountant.output_bytes_max() as u64)
            || part.commands.len() + lock.keys.len() > self.accountant.element_bytes_max()
            // Separate requests must each pass the check of `maxmemory`.
            || part.is_divisible && total.min > large_bytes
        {
            return Err(reply(Status::TooLarge));
        }
        let bytes = part.growth_bytes.max(part.commands.len() as u64);
        let bytes = match is_denyoom {
            true if bytes > large_bytes => bytes,
            true => 0,
            false => part.growth_bytes,
        };
        (total.min, total.max) = (total.min + bytes, total.max.saturating_add(bytes));
        let in_flight_bytes = reserved_bytes + self.batch_reservations();
        // A part cannot be rolled back, so only its admission keeps it within the process limit.
        if may_retain_memory && self.accountant.write_bytes_max() < BUDGET_MIN {
            return Err(rejection(&self.shard.admission.rejection()));
        }
        if derives_values || total.max > large_bytes {
            match self.accountant.write_bytes_max().checked_sub(total.max) {
                Some(spare_bytes) if spare_bytes >= in_flight_bytes => {}
                // An eviction may make room.
                None if !derives_values => {}
                Some(_) if !is_overdue => return Ok(None),
                _ => return Err(rejection(&self.shard.admission.rejection())),
            }
        }
        let peak_bytes = total.min.saturating_add(total.transient);
        if total.transient > large_bytes
            && in_flight_bytes > self.accountant.headroom().saturating_sub(peak_bytes)
        {
            return if is_overdue { Err(rejection(&OUT_OF_MEMORY)) } else { Ok(None) };
        }
        let log_admission = self.shard.admission.admit_to_log(part.commands.len());
        let admission = if log_admission != Admission::Admit {
            log_admission
        } else if is_denyoom && self.eviction.is_out_of_memory() {
            if self.eviction.is_freeing_memory() { Admission::Wait } else { Admission::Reject }
        } else {
            self.shard.admission.admit(total, if is_overdue { 0 } else { in_flight_bytes }, false)
        };
        match admission {
            Admission::Admit => Ok(Some(total.max)),
            Admission::Wait => Ok(None),
            Admission::Reject => Err(rejection(&self.shard.admission.rejection())),
        }
    }

    fn inherited_bytes(&self, commands: &[u8]) -> u64 {
        self.estimate_part(commands).total.max.saturating_add(commands.len() as u64)
    }

    fn outcome(&self, session: u64, id: TransactionId) -> StepReply {
        let sessions = self.engine.metadata().sessions();
        match sessions.find(session, id) {
            Some(executed) => {
                let replies = self.transactions.replies.borrow_mut().remove(&id);
                let data = replies.or_else(|| executed.replies.clone()).map(Into::into);
                StepReply { data, ..reply(Status::Executed) }
            }
            None if self.engine.metadata().transactions().prepared().contains_key(&id) => {
                reply(Status::Prepared)
            }
            None => reply(Status::Aborted),
        }
    }
}

/// Whether the command stores a value whose size depends on other values.
fn derives_value(command: &Command) -> bool {
    use MemoryGrowth::{CopiesSource, SubsetOfSources, Unbounded};
    matches!(command.spec.growth, CopiesSource | SubsetOfSources | Unbounded)
}

#[derive(Default)]
struct PartEstimate {
    /// Without the arguments of the commands.
    total: Estimate,
    reply_bytes: usize,
    is_denyoom: bool,
    derives_values: bool,
    may_retain_memory: bool,
}

impl<F: Frontend> Service<F> {
    /// Runs commands of a transaction outside the log, so that a stall or a panic is attributed to it.
    /// `run` returns `None` if their replies are too large.
    fn read_for(
        &self,
        (origin, id): (Origin, TransactionId),
        run: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Checked<Bytes> {
        let (requests, RequestId { client, number }) = (self.fatal_requests(), request_id(id));
        let outer_request = requests.running();
        requests.set_running(Some(ForwardedId { session: origin.session, client, number }));
        let _executing = self.begin_work(Work::Read);
        let replies = run();
        requests.set_running(outer_request);
        let replies = replies.ok_or(reply(Status::TooLarge))?;
        self.accountant.note_allocation(replies.len());
        Ok(replies.into())
    }

    fn feed_backlog_for(&self, commands: &[u8]) -> Option<FeedBacklog> {
        let (engine, mut backlog) = (self.engine.metadata(), None);
        if engine.feeds().has_full_outbox() {
            CommandList::for_each(commands, |PartCommand { db, args, .. }| {
                let command = engine.resolve(&args).filter(|_| backlog.is_none());
                if let Some(command) = command {
                    backlog = self.shard.feeds.backlog_for(db, command, &args);
                }
            });
        }
        backlog
    }

    fn estimate_part(&self, commands: &[u8]) -> PartEstimate {
        let engine = self.engine.metadata();
        let collected = Cell::new(PartEstimate::default());
        let WritesEstimate { total, conversion_bytes } = self.estimate_writes(&|visit| {
            let mut part = PartEstimate::default();
            CommandList::for_each(commands, |PartCommand { db, args, .. }| {
                let Some(command) = engine.resolve(&args) else { return };
                part.reply_bytes += engine.estimate_reply_bytes(db, command, &args);
                part.is_denyoom |= command.spec.flags.has(Flags::DENYOOM);
                part.derives_values |= derives_value(command);
                part.may_retain_memory |= matches!(command.spec.growth, MemoryGrowth::Unknown)
                    && !matches!(command.spec.group, Group::List | Group::SortedSet);
                if command.is_write() {
                    visit(db, command, &args);
                }
            });
            collected.set(part);
        });
        let mut part = collected.into_inner();
        part.total = total;
        if part.derives_values {
            let derived_bytes = self.derived_bytes_max(commands);
            part.total.max = (total.min + conversion_bytes).saturating_add(derived_bytes);
        }
        part
    }

    /// An upper estimate of the values that a part derives from others, including from those that it
    /// writes itself.
    fn derived_bytes_max(&self, commands: &[u8]) -> u64 {
        let engine = self.engine.metadata();
        // The expected size of each key that has been written.
        let (mut sizes, mut total) = (BTreeMap::<_, u64>::new(), 0_u64);
        CommandList::for_each(commands, |PartCommand { db, args, .. }| {
            let Some(command) = engine.resolve(&args).filter(|it| it.is_write()) else { return };
            let mut bytes: u64 = args.from(1).map(|arg| arg.len() as u64).sum();
            let mut target = None;
            command.find_key(&args, |index, access| {
                let name = args.get(index);
                if access != KeyAccess::OVERWRITE {
                    let size = sizes.get(&(db, name.to_vec())).copied();
                    let stored = || engine.key_sizes(db, name).stored() as u64;
                    bytes = bytes.saturating_add(size.unwrap_or_else(stored));
                }
                target = access.writes().then_some(index).or(target);
                false
            });
            if derives_value(command) {
                if command.spec.traits.has(Traits::DECOMPRESSES) {
                    bytes = self.restored_bytes_max(command, &args, bytes);
                }
                let factor = if command.spec.group == Group::SortedSet { EXPANSION_MAX } else { 2 };
                total = total.saturating_add(bytes.saturating_mul(factor));
            } else if let MemoryGrowth::ExtendsString(len) = command.spec.growth {
                bytes = bytes.max(len(engine.settings(), &args).unwrap_or(0) as u64);
            } else if let MemoryGrowth::Computed(_) = command.spec.growth {
                bytes = bytes.saturating_add(engine.estimate_growth(db, command, &args).max);
            }
            let db = command.target_database(&args).unwrap_or(db);
            sizes.extend(target.map(|index| ((db, args.get(index).to_vec()), bytes)));
        });
        total
    }

    /// An upper estimate of the value that a command restores from `bytes` of arguments and keys. A
    /// payload in the request is decoded if the worst case would take much of the free memory.
    fn restored_bytes_max(&self, command: &Command, args: &Args<'_>, bytes: u64) -> u64 {
        const PAYLOAD_INDEX: usize = 3;
        let (worst_case, writable) =
            (bytes.saturating_mul(DECOMPRESSION_MAX), self.accountant.write_bytes_max());
        let is_in_key = command.find_key(args, |index, _| index == PAYLOAD_INDEX).is_some();
        if is_in_key || worst_case <= writable / 16 {
            return worst_case;
        }
        let (engine, payload) = (self.engine.metadata(), args.get(PAYLOAD_INDEX));
        let restored = engine.restored_bytes(payload, (writable / 4) as usize);
        restored.map_or(worst_case, |restored| bytes.max(restored as u64))
    }

    fn check_ownership(&self, lock: &Lock, locks: &LockSet) -> Checked {
        let (engine, cluster) = (self.engine.metadata(), self.shard.cluster());
        let (placement, keys) = (engine.placement(), || LockedKey::decode_all(&lock.keys));
        let has_slot_ranges = || {
            // During a migration, the topology can be ahead of the log or behind it.
            let ranges = lock.slot_ranges.chunks_exact(2);
            let mut slots =
                ranges.flat_map(|it| Slot::all().take(it[1] as usize + 1).skip(it[0] as usize));
            cluster.view.topology().slot_bounds(cluster.view.shard_id()) == lock.slot_ranges
                && slots.all(|slot| engine.slots().serves(slot))
                && !(self.is_handing_over() || placement.is_relocating())
                && placement.colocation().moving().is_none()
        };
        let is_available = self.accepts_writes()
            && self.shard.can_serve()
            && !(lock.writes
                && self.sync_pacing.is_active()
                && self.sync_pacing.holds_writes(Instant::now()))
            && !(lock.writes && self.accountant.must_wait_for_disk(0))
            && placement.colocation().version == lock.colocation_version
            && cluster.owns_all(locks.slots())
            && locks.slots().all(|slot| self.serves(slot))
            && (lock.slot_ranges.is_empty() || has_slot_ranges())
            && (placement.is_plain() || keys().all(|key| !placement.is_blocked(key.db, key.name)));
        if !is_available {
            Err(reply(Status::Unavailable))
        } else if keys().any(|key| key.db >= engine.settings().databases) {
            Err(rejection(&DB_OUT_OF_RANGE))
        } else {
            Ok(())
        }
    }

    /// Whether a write that is open or in flight may change one of these keys. An active expiry in
    /// flight removes only keys that are due, which the caller checks.
    fn may_change_locked(&self, locks: &LockSet) -> bool {
        let mut may_change = false;
        let check = |batch: &Batch<F>| {
            for item in batch.items.iter().filter(|item| item.kind.is_logged()) {
                let (command, args) = (self.command(item.command_index), batch.args(item));
                self.for_each_target(command, &args, item.db, |target| {
                    may_change |= !matches!(target, Target::Key(id) if !locks.covers(id));
                });
            }
        };
        let pending = self.pending_batches.borrow();
        pending.batches().chain([&*self.open_batch.borrow()]).for_each(check);
        may_change
            || pending.has_in_doubt()
            || !self.engine.is_committed()
            || self.eviction.is_evicting()
            || self.shard.feeds.is_writing_stream()
    }

    /// Returns `None` if the replies exceed a limit.
    fn run_reads(&self, engine: &Engine, lock: &Lock, now_ms: u64) -> Option<Vec<u8>> {
        let node_limit = self.accountant.output_bytes_max();
        let limit = node_limit.min(lock.reply_bytes_max as usize);
        let (mut replies, mut seed) = (Vec::new(), self.shard.cluster().peers.next_seed());
        let mut reader = ListReader::new(&lock.reads);
        while let Some((PartCommand { db, protocol, args }, command)) = reader.next(engine) {
            let mut reply = Writer::new(&mut replies, protocol).with_limit(limit);
            let Some(command) = command else {
                reply.error(SYNTAX.as_str());
                continue;
            };
            seed = seed.wrapping_add(1);
            let updates_access = !lock.no_touch || command.spec.traits.has(Traits::ALWAYS_TOUCHES);
            let params = ReadParams { db, now_ms, expiry_cutoff_ms: 0, seed, updates_access };
            if !matches!(command.run, Run::Read(_)) {
                if engine.poll(params, command, args, &mut reply).is_none() {
                    reply.error(SYNTAX.as_str());
                }
                if reply.is_truncated() {
                    return None;
                }
                continue;
            }
            let start = reply.mark();
            let mut result = engine.read(params, command, args, &mut reply);
            // The limit also bounds the working memory, which may be much larger than the reply.
            if result.as_ref().is_err_and(|error| *error != REPLY_TOO_LARGE) {
                reply.rewind(start);
                reply = reply.with_limit(node_limit);
                result = engine.read(params, command, args, &mut reply);
            }
            if result == Err(REPLY_TOO_LARGE) || reply.is_truncated() || reply.mark() > limit {
                return None;
            }
        }
        Some(replies)
    }
}
