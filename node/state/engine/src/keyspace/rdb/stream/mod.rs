//! RDB encoding of streams.
//!
//! A stream's entries are stored in *nodes* of one listpack each. A node starts with a *master
//! entry*, unrelated to replication: the ID and field names relative to which its entries are
//! encoded. This is type 21 (`RDB_TYPE_STREAM_LISTPACKS_3`, Redis 7.2):
//!
//! ```text
//! stream     node count │ node … │ metadata │ group count │ group …
//! node       master ID (a raw ID in a string) │ listpack (in a string)
//! metadata   entry count │ last ID │ first ID │ greatest deleted ID │ entries ever added
//! group      name │ last delivered ID │ entries read │ pending count │ pending … │
//!            consumer count │ consumer …
//! pending    raw ID │ delivery time │ delivery count
//! consumer   name │ seen time │ active time │ pending count │ raw ID …
//! ```
//!
//! Counts are length-encoded (see [`super`]). An ID is two length-encoded integers, milliseconds
//! and sequence number, and a *raw* ID is the same two as big-endian u64s. Times are Unix
//! milliseconds as little-endian i64s. The stored first ID is ignored and recomputed.
//!
//! Each field of a node's listpack is one listpack element:
//!
//! ```text
//! listpack   live count │ deleted count │ master field count │ master field … │ 0 │ entry …
//! entry      flags │ milliseconds - master's │ sequence - master's │ content │ element count
//! flags      bit 0: the entry is deleted; bit 1: its field names are the master fields
//! content    value …                              if bit 1 is set
//!            pair count │ (field │ value) …       otherwise
//! ```
//!
//! The element count is the number of listpack elements before it in the same entry, for reverse
//! traversal.
//!
//! # Other types
//!
//! - Type 19 (`RDB_TYPE_STREAM_LISTPACKS_2`, Redis 7.0) lacks the active time.
//! - Type 15 (`RDB_TYPE_STREAM_LISTPACKS`, Redis 5.0) also lacks "entries read" and the metadata
//!   after the last ID.
//! - Type 26 (Redis 8.6) appends the state below to type 21. A *producer* is a client that gives
//!   each `XADD` an idempotency ID (IID), by which the stream detects duplicates.
//! - Type 27 (Redis 8.8) also appends to each group the count and raw IDs of its *released*
//!   entries: pending entries that `XNACK` has left without an owner.
//!
//! ```text
//! producers   IID retention in seconds │ maximum IIDs per producer │ producer count │
//!             producer … │ IIDs ever added │ duplicates detected
//! producer    name │ IID count │ (IID │ ID of its entry) …
//! ```
//!
//! Snapshots use type 19 so that Redis 7.0 can load them, unless the stream has producers or
//! released entries. If a consumer's active time differs from its seen time, an auxiliary field
//! with the active times (eight bytes each) follows the stream, and the group count is written in
//! the 64-bit form to announce it. Other RDB readers ignore that field. A `DUMP` payload cannot
//! hold it and uses type 21 in this case.
//!
//! Source: `src/rdb.c` of the Redis releases above, such as
//! <https://github.com/redis/redis/blob/7.2/src/rdb.c>.

mod chunks;
mod load;
mod save;

#[cfg(test)]
mod tests;

pub(crate) use chunks::{StreamChunkCursor, load_chunk, save_chunk};
pub(crate) use load::{load, load_metadata, load_next_node};
pub(crate) use save::{has_active_times, save, save_metadata, save_node, type_of};

/// Name of the auxiliary field that holds consumers' active times.
const ACTIVE_TIMES: &[u8] = b"quoris-active-times";
