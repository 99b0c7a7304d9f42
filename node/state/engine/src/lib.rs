//! The deterministic state machine of a shard: the keyspace, the data types and the commands.
//!
//! Each entry of a shard's Raft log holds a [`Stamp`] (time, random seed and engine version) and a
//! batch of commands. [`Engine::begin_entry`] starts applying an entry, [`EntryApplier::run`]
//! executes its commands one by one and writes their replies, and [`EntryApplier::finish`] returns
//! the [`Effects`] that the caller must carry out (wake blocked clients, publish messages, send
//! keyspace notifications). The engine performs no I/O itself. [`Engine::read`] executes read-only
//! commands outside the log.
//!
//! # Determinism
//!
//! Two replicas that have applied the same entries have identical state, including the order of
//! elements. These rules ensure it:
//!
//! * **No clock.** `now_ms` comes from the stamp, or from the caller for a read. A key is expired
//!   for an entry if `expire_at_ms <= stamp.now_ms`. Replicas delete it when an entry accesses it,
//!   never on their own.
//! * **No entropy.** `SPOP` and similar commands use a generator seeded by the stamp.
//! * **No dependence on memory layout.** No result depends on the capacity or bucket order of a
//!   hash table, because a replica restored from a snapshot has different capacities. Collections
//!   keep insertion order with swap-remove, and keyspace iteration is ordered by slot and key hash.
//! * **No dependence on the platform.** Floating-point functions come from `libm`.
//! * **No local configuration.** A handler sees only its context, and [`Settings`] is part of the
//!   replicated state.
//!
//! The crate is `no_std`, so it has no access to clocks, files, sockets or threads.
//!
//! # Layers
//!
//! Each layer uses only the ones before it.
//!
//! 1. [`types`]: the data structures, independent of keys and RESP.
//! 2. [`keyspace`]: databases and keys, and their RDB encoding.
//! 3. [`command`] and [`commands`]: the interface of handlers, and the handlers, which are
//!    independent of memory layout.
//! 4. `apply`: the [`Engine`], with log entries, speculation, sessions and snapshots.
//!
//! # Examples
//!
//! ```
//! use quoris_engine::{Engine, Interests, Seeds, Settings, Stamp};
//!
//! let mut engine = Engine::new(Settings::default(), Seeds { hash: [0; 16] });
//! let mut entry = engine.begin_entry(Stamp::default(), Interests::default());
//! entry.run_payload(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n").unwrap();
//! entry.finish();
//! assert_eq!(engine.holds_string(0, b"k", b"v"), Ok(true));
//! ```
#![no_std]

extern crate alloc;

mod apply;
pub mod command;
pub mod commands;
pub mod error;
pub mod keyspace;
pub mod meter;
mod rng;
mod settings;
pub mod types;
pub mod version;
mod work;

/// The Redis version that the server reports. Clients use it for feature detection.
pub const REDIS_VERSION: &str = "8.8.0";

pub use apply::documents::{DocumentRef, SharedDocument};
pub use apply::engine::{Engine, EntryApplier, KeyState, ReadParams, Seeds, Stamp, SuspendedEntry};
pub use apply::eviction::{EvictionOrder, EvictionPolicy, Victims};
pub use apply::expiry::{Expired, ExpiryCursor};
pub use apply::export::ExportProgress;
pub use apply::functions::FunctionDryRun;
pub use apply::key_migration::MigratingKey;
pub use apply::payload::{PayloadError, REPLAY};
pub use apply::polling::Polled;
pub use apply::prefetch::PrefetchTarget;
pub use apply::script_stats::ScriptingStats;
pub use apply::script_transfer::SentScripts;
pub use apply::speculation::SpeculativeEntry;
pub use apply::steps::{EntrySource, Step};
pub use apply::{blocking_reads, inspect, sessions, snapshot, transactions};
pub use command::context::{LookupStats, ReadCx, ScriptCx, WriteCx};
pub use command::effects::{Effects, Interests};
pub use command::propagation::{ReplicationBuffer, ReplicationStream, ResyncStatus};
pub use command::{Args, Command, CommandTable, PreparedKey, Propagation, Run};
pub use command::{acl, effects, feeds, growth, options, scripting, spec};
pub use error::{CommandError, Result};
pub use keyspace::boxed::Boxed;
pub use keyspace::migration::{MigrationAttempt, SlotChange, SlotSet, SlotState, SlotStates};
pub use keyspace::rdb::{Downgraded, RdbError, downgrade};
pub use keyspace::{Garbage, Key, KeyHasher};
pub use quoris_types::{SLOT_COUNT, Slot};
pub use rng::Rng;
pub use settings::Settings;
pub use types::PREFETCH_BATCH;
pub use version::VERSION;
pub use work::WorkBudget;
