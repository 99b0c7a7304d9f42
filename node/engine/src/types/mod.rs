//! The data structures behind the Redis types. They are independent of RESP, key names and key
//! expiration.

mod encoding;
pub mod geohash;
mod hash;
pub mod hyperloglog;
mod list;
mod packed;
mod records;
mod removed;
mod segments;
mod set;
mod size;
mod sorted_set;
pub mod stream;
mod table;

pub use encoding::Encoding;
pub use hash::{Fields, Hash, HashLimits, Record};
pub use list::{End, List, ListLimits, RemovedChunks};
pub use packed::Element;
pub(crate) use packed::{Encoded, packed_size, trailer_len};
pub(crate) use removed::BYTES_PER_ALLOCATION;
pub use removed::LazyFreeable;
pub use set::{Members, Set, SetLimits};
pub use sorted_set::{RemovedMembers, ScoredMember, SortedSet, SortedSetLimits};
pub use stream::Stream;
pub(crate) use table::LookupPrefetch;
