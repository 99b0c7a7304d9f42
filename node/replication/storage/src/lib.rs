//! A node's on-disk storage: the Raft log, snapshots, metadata and the event history.
//!
//! A data directory holds:
//!
//! ```text
//! <dir>/lock                  held by the running process            identity
//! <dir>/node.id               the node id and format version         identity
//! <dir>/meta/                 votes, memberships, the topology       meta
//! <dir>/aof/                  the shard's Raft log                   log
//! <dir>/snapshots/            state at one log index                 snapshots
//! <dir>/events/               event history and metric samples       event_store
//! <dir>/bootstrap.json        the cluster's bootstrap plan           (written by the server)
//! ```
//!
//! The log archive is stored elsewhere; see [`log::Archive`].
//!
//! All I/O except that of the event store, on which correctness does not depend, goes through the
//! [`Disk`] trait. Production uses [`RealDisk`]. The simulation uses [`MemoryDisk`], which loses
//! unsynced writes in a crash. This crate knows nothing about commands, sockets or async runtimes.
//! Its threads only wait for the disk, and the simulation starts none.
//!
//! All files follow these rules:
//!
//! - Live data is never overwritten in place. A file is appended to, or replaced atomically: write
//!   a temporary file, sync, rename, sync the directory. An obsolete file may be recycled once its
//!   rename is durable.
//! - Every byte that is read back is covered by a checksum.
//! - A tail torn by a crash is truncated. Any other corruption is an error that names the file,
//!   because only an operator or a peer can repair it.
//! - After a failed write or sync, a file is not used until it has been reopened, because the
//!   kernel may have dropped the dirty pages.
//!
//! # Example
//!
//! ```
//! use std::path::Path;
//! use quoris_storage::{MemoryDisk, Meta};
//!
//! let disk = MemoryDisk::new();
//! let meta = Meta::open(disk.mount(), Path::new("/meta")).unwrap();
//! meta.put_durable(b"vote", b"7").unwrap();
//!
//! disk.crash(1);
//! let meta = Meta::open(disk.mount(), Path::new("/meta")).unwrap();
//! assert_eq!(meta.get(b"vote"), Some(b"7".to_vec()));
//! ```

pub mod disk;
pub mod event_store;
mod frame;
pub mod identity;
pub mod log;
pub mod lost_writes;
pub mod meta;
mod panic_isolation;
pub mod snapshots;
pub mod sync;
pub mod utc;
pub mod watermark;

pub use disk::{
    Disk, DiskFile, DiskLock, IoPressure, MemoryDisk, OpenMode, RealDisk, read_file,
    replace_private_file,
};
pub use event_store::{EventStore, EventStoreError};
pub use identity::{DataDir, IdentityError, REPLACEMENT_ADVICE};
pub use log::{
    Archive, ArchiveWatermark, ArchiveWatermarks, ArchivedSegment, Log, LogError, LogItem,
    LogOptions, LogRange, LogTail, Record, RecordKind, SkippedCommand, Stamp, TERMS_PER_GENERATION,
    Timeline,
};
pub use lost_writes::{DiscardedEntries, LostWrites};
pub use meta::{Compaction, Meta, MetaError, open_meta};
pub use panic_isolation::{install_panic_isolation_hook, run_isolated};
pub use snapshots::{
    PartialSnapshot, Preamble, SnapshotError, SnapshotFile, SnapshotMeta, SnapshotWriter, Snapshots,
};
pub use sync::{PendingSync, SyncTicket, Syncer};
pub use watermark::{GroupWatermark, SavedVote, WatermarkContents};
