//! Lazy freeing of large values.
//!
//! Freeing a collection of a million elements takes as long as a slow command. Large values, and
//! large parts removed from a value, are therefore returned with the log entry's effects, and the
//! caller drops them off the node thread. No result depends on this.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::database::Database;
use super::layout::Entry;
use super::value::{StringRef, ValueRef};
use crate::types::{PIECE_BYTES, Removed};

/// Above this many allocations, handing a value off is cheaper than freeing it inline.
const PIECES_MAX: usize = 512;

/// Removed data that is slow to free. Dropping it frees the memory.
#[derive(Debug)]
pub struct Garbage {
    _dropped: Dropped,
}

#[derive(Debug)]
enum Dropped {
    Entry { _entry: Entry },
    Databases { _databases: Vec<Database> },
    Part { _part: Box<dyn Removed> },
}

impl Garbage {
    /// Wraps a removed entry if it is slow to free, otherwise drops it.
    pub(super) fn of_entry(entry: Entry) -> Option<Garbage> {
        is_big(entry.value()).then(|| Garbage { _dropped: Dropped::Entry { _entry: entry } })
    }

    /// Wraps removed elements if they are slow to free, otherwise drops them.
    #[inline]
    pub(super) fn of_part(part: impl Removed) -> Option<Garbage> {
        let is_big = part.pieces() > PIECES_MAX;
        is_big.then(|| Garbage { _dropped: Dropped::Part { _part: Box::new(part) } })
    }

    pub(super) fn of_databases(databases: Vec<Database>) -> Garbage {
        Garbage { _dropped: Dropped::Databases { _databases: databases } }
    }
}

/// Returns whether a value is slow to free.
#[inline]
fn is_big(value: ValueRef<'_>) -> bool {
    let pieces = match value {
        ValueRef::String(StringRef::Integer(_)) => return false,
        ValueRef::String(StringRef::Bytes(bytes)) => bytes.len() / PIECE_BYTES,
        ValueRef::List(list) => list.pieces() + list.byte_len() / PIECE_BYTES,
        ValueRef::Set(set) => set.pieces(),
        ValueRef::SortedSet(set) => set.pieces(),
        ValueRef::Hash(hash) => hash.pieces(),
        ValueRef::Stream(stream) => stream.pieces(),
    };
    pieces > PIECES_MAX
}
