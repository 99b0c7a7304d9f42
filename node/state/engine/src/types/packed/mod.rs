//! Elements in Redis's listpack encoding, packed into byte buffers: the building block of small
//! collections, list nodes and table records.

pub(in crate::types) mod buffer;
pub(in crate::types) mod element;
mod entries;
mod search;

pub use element::Element;
pub(crate) use element::{Encoded, packed_size, trailer_len};
pub(in crate::types) use entries::{Entries, Iter as PackedIter, decode_entry};
