//! Elements in Redis's listpack encoding, packed into byte buffers: the building block of small
//! collections, list nodes and table records.

mod buffer;
pub(in crate::types) mod element;
mod entries;
mod search;

pub(in crate::types) use buffer::{Buffer, Count};
pub use element::Element;
pub(crate) use element::{Encoded, packed_size, trailer_len};
pub(in crate::types) use entries::{Entries, Iter as PackedIter, decode_entry};

/// The most bytes that loading packs into one buffer, which holds less than 4 GiB. No valid listpack
/// comes close: Redis limits them to 1 GiB.
pub(crate) const LOADED_BYTES_MAX: usize = 3 << 30;
