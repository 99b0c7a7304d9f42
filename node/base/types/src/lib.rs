//! Hash slots, identifiers, log positions, checksums and histograms, shared by the state machines,
//! the storage layer and the tools.
//!
//! ```
//! use quoris_types::{Slot, SlotRange};
//!
//! // Keys with the same hash tag map to the same slot.
//! let slot = Slot::of_key(b"{foo}:name");
//! assert_eq!(slot, Slot::of_key(b"{foo}:email"));
//!
//! let range: SlotRange = "10923-16383".parse()?;
//! assert!(range.contains(slot));
//! # Ok::<(), quoris_types::InvalidSlot>(())
//! ```

#![no_std]

extern crate alloc;

pub mod colocation;
mod crc64;
pub mod feed;
mod ids;
pub mod latency;
pub mod observer;
mod raft;
mod reply_code;
mod size_class;
mod slot;
mod slot_range;
mod slot_set;
pub mod version;

pub use crc64::{CRC64, Crc64Digest, crc64};
pub use ids::{GroupId, RaftId, recovery_generation};
pub use raft::{Epoch, LogIndex, LogPosition, Term};
pub use reply_code::{FAILOVER_MASTER_DOWN, ReplyCode};
pub use size_class::size_class;
pub use slot::{InvalidSlot, SLOT_COUNT, Slot};
pub use slot_range::SlotRange;
pub use slot_set::SlotSet;
