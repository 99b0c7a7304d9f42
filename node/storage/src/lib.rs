//! Everything a node keeps on disk, and the only crate that opens a file.
//!
//! A data directory holds:
//!
//! ```text
//! <dir>/lock                  held by the running process            identity
//! <dir>/node.id               who this node is, 40 hex digits        identity
//! <dir>/meta/                 votes, memberships, the topology       meta
//! <dir>/aof/                  the shard's Raft log                   log
//! <dir>/snapshots/            state at one log index                 snapshots
//! <dir>/journal/              what an operator looks back on         journal
//! <dir>/formation             the plan of the node's cluster         the server's
//! ```
//!
//! An archive of the log lies elsewhere: see [`log::Archive`].
//!
//! All of it but the journal, which nothing depends on, goes through the
//! [`Disk`] trait: [`RealDisk`] in production, and under simulation
//! [`MemoryDisk`], which forgets what was not synced when it crashes. Nothing
//! here knows a command, a socket or an async runtime; threads only wait for the
//! disk, and there are none under simulation.
//!
//! The rules that every file obeys:
//!
//! - What may still be needed is never rewritten in place. Files grow at their
//!   end, or are replaced whole: temporary name, sync, rename, sync of the
//!   directory. A file that is needed no more may become another, once a name
//!   that says so is durable.
//! - Every byte that is read back was covered by a checksum.
//! - A tail torn by a crash is cut; any other damage is refused with an error
//!   that names the file, because only a person or a peer can repair it.
//! - After a failed write or sync the file is not trusted again until it has
//!   been reopened: the kernel may have dropped the pages it could not write.

mod contain;
pub mod disk;
mod frame;
pub mod identity;
pub mod journal;
pub mod log;
pub mod lost_writes;
pub mod meta;
pub mod snapshots;
pub mod sync;
pub mod utc;
pub mod watermark;

pub use contain::{contain_panics, contained};
pub use disk::{
    Disk, DiskFile, DiskLock, MemoryDisk, OpenMode, RealDisk, Strain, read_file,
    replace_private_file,
};
pub use identity::{DataDir, IdentityError};
pub use journal::{Journal, JournalError};
pub use log::{
    Archive, ArchivedSegment, Log, LogError, LogItem, LogOptions, LogTail, Record, RecordKind,
    Stamp, Stretch, Watermark, Watermarks,
};
pub use lost_writes::{Discarded, LostWrites};
pub use meta::{Compaction, DiskMeta, Meta, MetaError, open_meta};
pub use snapshots::{
    PartialSnapshot, Preamble, SnapshotError, SnapshotFile, SnapshotMeta, SnapshotWriter, Snapshots,
};
pub use sync::{SyncTicket, Syncer, Unsynced};
pub use watermark::{GroupWatermark, Marks, Position, SavedVote};
