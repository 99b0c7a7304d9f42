//! The data structures behind the Redis types. They are independent of RESP, key names and key
//! expiration.
//!
//! A clone of a large collection shares its storage with the original, which is copied piece by
//! piece as either changes. Snapshots and the undo log rely on that: a clone copies at most one
//! pointer per 64 elements, and a change to one element copies a bounded number of bytes.

pub mod bloom;
mod cow_map;
mod encoding;
mod expiry;
pub mod geohash;
mod hash;
pub mod hyperloglog;
pub mod json;
mod key_hasher;
mod list;
mod murmur;
mod packed;
mod prefetch;
mod records;
mod removed;
mod segments;
mod set;
mod simd;
mod size;
mod sorted_set;
pub mod stream;
pub mod suggestions;
mod table;
pub(crate) mod unindexed;

pub use cow_map::{CowMap, CowSet};
pub use encoding::Encoding;
pub use expiry::Expiry;
pub use hash::{Fields, Hash, HashLimits, Record};
pub use key_hasher::KeyHasher;
pub use list::{End, List, ListLimits, RemovedChunks};
pub use packed::Element;
pub(crate) use packed::{Encoded, LOADED_BYTES_MAX, packed_size, trailer_len};
pub(crate) use prefetch::prefetch_whole;
pub use prefetch::{PREFETCH_BATCH, prefetch};
pub(crate) use removed::BYTES_PER_ALLOCATION;
pub use removed::LazyFreeable;
pub use set::{Members, Set, SetBuilder, SetLimits};
pub(crate) use simd::vectorized;
pub use sorted_set::{RemovedMembers, ScoredMember, SortedSet, SortedSetLimits};
pub use stream::Stream;
pub(crate) use table::LookupPrefetch;
