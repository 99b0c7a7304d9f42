//! Reads outside a batch, and the memory limits of clients.

use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_engine::scripting::{EvaluatedScripts, Script};
use quoris_engine::{Args, KeyHasher, KeyState, Polled, PrefetchTarget, ReadParams, Result};
use quoris_resp::Writer;
use quoris_shard_api::{CommandInfo, Frontend, Keys, Memory, Reads, error};

use super::Service;

impl<F: Frontend> Reads for Service<F> {
    fn reserve_reply(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        bytes_max: usize,
    ) -> Option<usize> {
        let bytes = self.engine.metadata().estimate_reply_bytes(db, command.command, args);
        (bytes <= bytes_max).then(|| {
            self.open_batch.borrow_mut().reply_bytes += bytes;
            bytes
        })
    }

    fn key_hasher(&self) -> KeyHasher {
        self.engine.metadata().hasher().clone()
    }

    fn prefetch(&self, targets: &[Option<PrefetchTarget>]) {
        self.engine.metadata().prefetch(targets);
    }

    fn may_observe_speculation(&self, command: &CommandInfo, args: &Args<'_>) -> bool {
        self.engine.may_observe_speculation(command, args)
    }

    fn may_observe_expiry(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        db: u16,
        now_ms: u64,
        is_probed: bool,
    ) -> bool {
        let engine = self.engine.metadata();
        let is_pending = |index: usize| engine.key_has_pending_expiry(db, args.get(index), now_ms);
        match command.keys {
            // A script can select any database.
            _ if !is_probed && command.read_variant.is_some() => {
                (0..engine.used_database_count()).any(|db| engine.has_pending_expiry(db, now_ms))
            }
            _ if !is_probed && command.reads_unnamed_keys(args) => {
                engine.has_pending_expiry(db, now_ms)
            }
            Keys::None => false,
            Keys::One(index) => is_pending(index.into()),
            Keys::Several(_) => command.any_key(args, is_pending),
        }
    }

    fn begin_expiry_probe(&self, now_ms: u64) {
        self.engine.metadata().begin_expiry_probe(now_ms);
    }

    fn end_expiry_probe(&self) -> bool {
        self.engine.metadata().end_expiry_probe()
    }

    fn read(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        params: &ReadParams,
        reply: &mut Writer<'_>,
    ) -> Result {
        let Some(engine) = self.engine.borrow_for_read(command, args) else {
            debug_assert!(
                false,
                "{} has not waited for the speculation",
                command.command.spec.name
            );
            reply.error(error::UNCOMMITTED.as_str());
            return Err(error::UNCOMMITTED);
        };
        engine.read(*params, command.command, *args, reply)
    }

    fn poll(
        &self,
        command: &CommandInfo,
        args: &Args<'_>,
        params: &ReadParams,
        reply: &mut Writer<'_>,
    ) -> Option<Polled> {
        let mark = reply.mark();
        let engine = self.engine.borrow_for_read(command, args)?;
        // The lookup comes first, because it is cheaper than the search of the batches.
        let polled = engine.poll(*params, command.command, *args, reply)?;
        if self.may_feed(command, args) {
            reply.rewind(mark);
            return None;
        }
        Some(polled)
    }

    fn key_state(&self, db: u16, key: &[u8], now_ms: u64) -> Option<KeyState> {
        self.engine.key_state(db, key, now_ms)
    }

    fn evaluated_scripts(&self) -> Option<Rc<EvaluatedScripts>> {
        Some(self.engine.try_metadata().ok()?.evaluated_scripts())
    }

    fn compiles(&self, script: &Rc<Script>) -> bool {
        quoris_script::compiles(script, self.accountant.script_memory_limit())
    }

    fn expires_actively(&self) -> bool {
        self.shard.expiry.is_enabled()
    }
}

impl<F: Frontend> Service<F> {
    /// Whether a write that is open or in flight names a key of a poll, which should follow it in
    /// the log instead of waiting for another entry.
    ///
    /// The sources of other polls do not count. Workers that poll the same key would otherwise keep
    /// each other in the log forever.
    fn may_feed(&self, poll: &CommandInfo, poll_args: &Args<'_>) -> bool {
        let keys: BTreeSet<_> =
            poll.command.key_indexes(poll_args).into_iter().map(|it| poll_args.get(it)).collect();
        self.has_write_in_flight(|write, args| {
            let spec = &write.command.spec;
            let mut specs = spec.key_specs.iter().flatten().skip(spec.polling.is_some().into());
            let mut indexes = Vec::new();
            match write.keys {
                Keys::None => !write.uses_interpreter,
                Keys::One(_) if spec.polling.is_some() => false,
                Keys::One(index) => args.try_get(index.into()).is_some_and(|it| keys.contains(it)),
                Keys::Several(_) => specs.any(|spec| {
                    let _ = spec.find_in(args.len(), |index| args.get(index), &mut indexes);
                    indexes.drain(..).any(|index| keys.contains(args.get(index)))
                }),
            }
        })
    }
}

impl<F: Frontend> Memory for Service<F> {
    fn headroom(&self) -> u64 {
        self.accountant.headroom()
    }

    fn note_allocation(&self, bytes: usize) {
        self.accountant.note_allocation(bytes);
    }

    fn output_bytes_max(&self) -> usize {
        self.accountant.output_bytes_max()
    }

    fn request_bytes_max(&self) -> usize {
        self.accountant.request_bytes_max()
    }

    fn request_arguments_max(&self) -> u32 {
        self.accountant.request_arguments_max()
    }

    fn is_out_of_memory(&self) -> bool {
        self.eviction.is_out_of_memory()
    }

    fn is_limited_by_disk(&self) -> bool {
        self.shard.admission.is_limited_by_disk()
    }

    fn has_eviction_backlog(&self) -> bool {
        self.shard.admission.has_eviction_backlog()
    }

    fn is_freeing_memory(&self) -> bool {
        self.eviction.is_freeing_memory()
    }
}
