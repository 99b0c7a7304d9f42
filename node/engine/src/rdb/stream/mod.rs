//! RDB encoding of streams.
//!
//! ```text
//! number of nodes, for each: id of the master as 16 bytes, big-endian, in a string │ listpack
//! number of entries │ last id │ first id │ greatest deleted id │ entries ever added
//! number of groups, for each:
//!    name │ last id │ entries read
//!    number of pending entries, for each: 16 bytes id │ i64 delivered at │ deliveries
//!    number of consumers, for each: name │ i64 seen at │ i64 active at
//!       number of pending entries, for each: 16 bytes id
//!
//! listpack  entries │ deleted entries │ fields of the master │ field … │ 0 │ entry …
//! entry     flags │ ms delta to the master │ seq delta to the master │
//!           [number of pairs] │ [field] value … │ number of preceding elements
//! ```
//!
//! IDs are two lengths unless stated otherwise, and times are in milliseconds. The stored first ID
//! is ignored and recomputed from the first entry.
//!
//! This is type 21, from Redis 7.2. Type 19 lacks "active at". Type 15 also lacks the fields after
//! the last ID and "entries read". Type 26 adds, after the groups:
//!
//! ```text
//! seconds │ entries │ number of producers, for each: name │ number of ids, for each: text │ id
//! ids added │ duplicates detected
//! ```
//!
//! Type 27 adds, after a group's consumers, the count and 16-byte IDs of entries released by
//! `XNACK`.
//!
//! Snapshots use type 19 so that Redis 7.0 can load them, unless the stream has producers or
//! released entries. If a consumer's active time differs from its seen time, the group count is
//! written in the 64-bit form and an auxiliary field with the active times (eight bytes each)
//! follows the stream. Other RDB readers ignore that field. A `DUMP` payload cannot hold it and
//! uses type 21 in this case.
//!
//! Source: <https://github.com/redis/redis/blob/7.2/src/rdb.c>.

mod chunks;
mod load;
mod save;

#[cfg(test)]
mod tests;

pub(super) use chunks::{StreamChunkCursor, load_chunk, save_chunk};
pub(super) use load::{load, load_metadata, load_next_node};
pub(super) use save::{has_active_times, save, save_metadata, save_node, type_of};

/// Name of the auxiliary field that holds consumers' active times.
const ACTIVE_TIMES: &[u8] = b"quoris-active-times";
