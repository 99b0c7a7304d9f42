//! The parts of the engine that may be used during a speculation. No method here may return a value
//! of a key, or a type through which one can be reached.

use std::cell::{Ref, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use quoris_engine::ScriptingStats;
use quoris_engine::SentScripts;
use quoris_engine::feeds::FeedTable;
use quoris_engine::growth::Estimate;
use quoris_engine::keyspace::{DefragCursor, Placement, Sizes};
use quoris_engine::scripting::EvaluatedScripts;
use quoris_engine::sessions::SessionTable;
use quoris_engine::transactions::{Scratch, TransactionTable};
use quoris_engine::{
    Args, Command, Engine, EvictionPolicy, Expired, ExpiryCursor, Garbage, KeyHasher, LookupStats,
    PrefetchTarget, ReplicationStream, Result, Rng, Settings, SlotStates, Stamp, Victims,
    WorkBudget,
};
use quoris_resp::Writer;
use quoris_types::colocation::Colocation;

/// Declares methods that call those of the same name on `target`.
macro_rules! delegate {
    ($this:ident: $receiver:ty => $target:expr;
        $(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        #[inline]
        pub(crate) fn $name($this: $receiver, $($arg: $type),*) $(-> $result)? {
            $target.$name($($arg),*)
        }
    )*};
}

/// Settings, slot states, scripts, statistics and estimates.
pub(crate) struct Metadata<'e>(pub(super) Ref<'e, Engine>);

impl<'e> Metadata<'e> {
    delegate! { self: &Self => self.0;
        fn settings() -> &Settings;
        fn last_stamp() -> Stamp;
        fn transactions() -> &TransactionTable;
        fn feeds() -> &FeedTable;
        fn causal_time_ms() -> u64;
        fn resolve(args: &Args<'_>) -> Option<&'static Command>;
        fn lacks_script(command: &Command, args: &Args<'_>) -> bool;
        fn lend_script(scratch: &mut Scratch, command: &Command, args: &Args<'_>);
        fn adopt_script(scratch: &Scratch, command: &Command, args: &Args<'_>);
        fn lookups() -> &LookupStats;
        fn replication_stream() -> Option<&ReplicationStream>;
        fn snapshot_progress() -> Option<(u64, u64)>;
        fn is_inside_record() -> bool;
        fn data_bytes() -> usize;
        fn data_sizes() -> Sizes;
        fn pre_image_bytes() -> usize;
        fn undo_bytes() -> usize;
        fn recorded_bytes() -> usize;
        fn charged_bytes() -> u64;
        fn key_sizes(db: u16, key: &[u8]) -> Sizes;
        fn restored_bytes(payload: &[u8], bytes_max: usize) -> Option<usize>;
        fn conversion_bytes(db: u16, command: &Command, key: &[u8]) -> u64;
        fn estimate_growth(db: u16, command: &Command, args: &Args<'_>) -> Estimate;
        fn estimate_reply_bytes(db: u16, command: &Command, args: &Args<'_>) -> usize;
        fn prefetch(upcoming: &[Option<PrefetchTarget<'_>>]);
        fn has_pending_expiry(db: u16, now_ms: u64) -> bool;
        fn key_has_pending_expiry(db: u16, key: &[u8], now_ms: u64) -> bool;
        fn begin_expiry_probe(now_ms: u64);
        fn end_expiry_probe() -> bool;
        fn find_victims(
            policy: EvictionPolicy, bytes: usize, now_ms: u64, rng: &mut Rng, work: &mut WorkBudget
        ) -> Victims;
        fn has_irreversible_writes() -> bool;
        fn is_read_only_script(command: &Command, args: &Args<'_>) -> bool;
        fn is_denyoom_script(command: &Command, args: &Args<'_>) -> bool;
        fn evaluated_scripts() -> Rc<EvaluatedScripts>;
        fn clear_local_scripts();
        fn scripting_stats() -> ScriptingStats;
        fn scripts_to_send(sent: &mut SentScripts) -> Vec<(Vec<u8>, bool)>;
        fn encode_received_script(source: &[u8], is_loaded: bool, payload: &mut Vec<u8>);
        fn function_version() -> u64;
        fn are_function_requests_recorded(names: &[Vec<u8>]) -> bool;
        fn write_function_engines(reply: &mut Writer<'_>);
    }

    delegate! { self: &Self => self.0.keyspace();
        fn hasher() -> &KeyHasher;
        fn used_database_count() -> u16;
        fn slots() -> &SlotStates;
        fn is_any_sealed() -> bool;
        fn placement() -> &Arc<Placement>;
        fn colocation() -> &Colocation;
        fn relocation_step(keys: usize) -> Option<u16>;
    }

    pub(crate) fn function_manifest<'a>(
        &self,
        sources: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<u8>> {
        self.0.function_manifest(sources)
    }

    pub(crate) fn blessed_key_count(&self) -> usize {
        (0..self.used_database_count()).map(|db| self.0.keyspace().database(db).blessed_len()).sum()
    }

    /// A speculative entry changes the sessions only when it commits.
    pub(crate) fn sessions(self) -> Ref<'e, SessionTable> {
        Ref::map(self.0, Engine::sessions)
    }
}

/// Work that neither changes nor reveals the current data. A snapshot or a digest can continue, but
/// cannot begin.
pub(crate) struct Maintenance<'e>(pub(super) RefMut<'e, Engine>);

impl Maintenance<'_> {
    delegate! { self: &Self => self.0;
        fn is_writing_snapshot() -> bool;
        fn is_digesting() -> bool;
        fn last_pass_had_oversized_element() -> bool;
        fn last_pass_exceeded_limit() -> bool;
    }

    delegate! { self: &mut Self => self.0;
        fn write_snapshot(out: &mut Vec<u8>) -> bool;
        fn write_full_resync(out: &mut Vec<u8>, trailer: &mut Vec<u8>) -> bool;
        fn continue_digest(buffer: &mut Vec<u8>) -> Option<u128>;
        fn limit_step_bytes(bytes: usize);
        fn limit_stored_replies(bytes: usize);
        fn take_garbage() -> Vec<Garbage>;
        fn find_expired(
            now_ms: u64, limit: usize, cursor: &mut ExpiryCursor, work: &mut WorkBudget
        ) -> Expired;
        fn defragment(cursor: &mut DefragCursor, work: &mut WorkBudget) -> Option<usize>;
        fn purge(work: &mut WorkBudget) -> bool;
        fn end_export(job: [u8; 20]);
    }
}
