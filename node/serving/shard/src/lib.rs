//! One replica of one shard: the engine that holds the data, the Raft group that replicates the
//! log, and the replica's background tasks.
//!
//! # Layers
//!
//! A component owns its state, and holds or receives only the components that it needs. No module
//! depends on a higher layer, and the imports within a layer have no cycles. From the bottom up:
//!
//! 1. **Resources**: [`engine_cell`] (the engine and the validity of its state), [`group`] (the
//!    Raft group), [`lazy_free`] and [`stats`]. Components call the node and the service through
//!    the traits in [`host`] and [`clients`], each behind a weak [`link`].
//! 2. **Mechanisms**: [`budget`] (bounded steps), [`time`] (shard time), [`accountant`]
//!    (memory), and the path of a proposal: [`sequencer`], [`proposals`] and
//!    [`background_writes`].
//! 3. **Features**, most of which have a background task:
//!    - [`expiry`] and [`eviction`] remove keys, and [`admission`] delays or rejects writes;
//!    - [`speculation`] executes scripts before they are proposed;
//!    - [`indexes`] maintains the search indexes;
//!    - [`verify`] compares the state with the other replicas;
//!    - [`saves`] and [`full_resync`] write snapshots, and [`loading`] tracks the startup;
//!    - [`settings`], [`libraries`] and [`colocation`] replicate the leader's configuration and the
//!      cluster's function libraries and colocation rules;
//!    - [`migration`] migrates slots to other shards;
//!    - [`time_reset`] sets shard time back, and [`poison`] implements safe mode.
//! 4. **Composition**: [`Shard`] creates the components, spawns their tasks and offers the public
//!    API. The [group](Shard::group) passes committed entries to [`ShardMachine`], which applies
//!    them to the engine and notifies the components.
//! 5. **Users of the shard**: [`service`], [`import`] and [`testing`].
//!
//! # Changing the state
//!
//! The state changes only by applying log entries. The leader calls [`Shard::propose`] with
//! RESP-encoded commands and a [tag](tags), a node-local proposal ID that identifies the entry when
//! it is applied. The entry's header (its *stamp*) holds the shard's replicated time and a random
//! seed, which are the only time and randomness that its commands see. A batch with scripts is
//! the exception: the leader executes it first and proposes its writes (`speculation`). Reads
//! borrow the engine through [`engine_cell`], which hides uncommitted writes. Long-running work is
//! split into steps with [`Shard::step`], because one thread serves all clients.
//!
//! # Clients
//!
//! This crate has no access to sockets, sessions or users. Requests arrive through [`Service`],
//! which implements [`quoris_shard_api`]. The replica gets its configuration and the memory usage
//! of the process from its [`Host`].

mod accountant;
mod admission;
mod background_writes;
mod budget;
mod clients;
mod colocation;
mod engine_cell;
mod eviction;
mod expiry;
mod feeds;
mod full_resync;
mod group;
mod host;
mod import;
mod indexes;
mod lazy_free;
mod libraries;
mod link;
mod loading;
mod migration;
mod poison;
mod proposals;
mod saves;
mod sequencer;
mod service;
mod settings;
mod shard;
mod speculation;
mod stats;
pub mod tags;
pub mod testing;
mod time;
mod time_reset;
mod verify;

pub use quoris_engine::VERSION as ENGINE_VERSION;

pub use self::budget::{BackgroundStats, BackgroundTask, StepStats};
pub use self::engine_cell::KeyCount;
pub use self::feeds::{FeedStatus, ShardFeeds, StreamError};
pub use self::full_resync::ResyncSnapshot;
pub use self::host::{BufferUsage, Host, MemoryLimit, ShardOptions};
pub use self::import::{
    DataError, ImportError, RedisFiles, ReplicationImporter, bytes_on_disk, import_redis_data,
};
pub use self::indexes::{CrashedIndexes, IndexParts, IndexState, IndexStats, Workers};
pub use self::lazy_free::LazyFree;
pub use self::loading::{Loading, LoadingStatus};
pub use self::migration::SlotRecoveryError;
pub use self::poison::ApplyMonitor;
pub use self::service::{
    CommandSet, IndexError, IndexRead, IndexView, LockStats, REQUEST_BYTES_MAX, Service,
};
pub use self::settings::PendingSettings;
pub use self::shard::{
    DefragStep, EngineStats, KeyView, ReloadError, Shard, ShardMachine, ShardMigrationHandler,
    ShardParts, empty_engine,
};
pub use self::stats::ShardStats;
pub use self::time_reset::ResetTimeError;
pub use quoris_cluster::{AttributedMemory, ProcessMemory};
pub use quoris_shard_api::{MemoryGuard, MemoryShortage};
