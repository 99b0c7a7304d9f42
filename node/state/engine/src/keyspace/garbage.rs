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
use crate::types::{BYTES_PER_ALLOCATION, LazyFreeable};

/// Above this many allocations, handing a value off is cheaper than freeing it inline.
const INLINE_FREE_ALLOCATIONS_MAX: usize = 512;

/// Removed data that is slow to free. Dropping it frees the memory.
#[derive(Debug)]
pub struct Garbage {
    _payload: Payload,
}

#[derive(Debug)]
enum Payload {
    Entry { _entry: Entry },
    Databases { _databases: Vec<Database> },
    Elements { _elements: Box<dyn LazyFreeable> },
}

impl Garbage {
    /// Wraps a removed entry if it is slow to free, otherwise drops it.
    pub(super) fn from_entry(entry: Entry) -> Option<Garbage> {
        is_slow_to_free(entry.value())
            .then(|| Garbage { _payload: Payload::Entry { _entry: entry } })
    }

    /// Wraps removed elements if they are slow to free, otherwise drops them.
    #[inline]
    pub(super) fn from_elements(elements: impl LazyFreeable) -> Option<Garbage> {
        let is_slow = elements.allocation_count() > INLINE_FREE_ALLOCATIONS_MAX;
        is_slow.then(|| Garbage { _payload: Payload::Elements { _elements: Box::new(elements) } })
    }

    pub(super) fn from_databases(databases: Vec<Database>) -> Garbage {
        Garbage { _payload: Payload::Databases { _databases: databases } }
    }
}

#[inline]
fn is_slow_to_free(value: ValueRef<'_>) -> bool {
    let allocations = match value {
        ValueRef::String(StringRef::Integer(_)) => return false,
        ValueRef::String(StringRef::Bytes(bytes)) => bytes.len() / BYTES_PER_ALLOCATION,
        ValueRef::List(list) => list.allocation_count() + list.byte_len() / BYTES_PER_ALLOCATION,
        ValueRef::Set(set) => set.allocation_count(),
        ValueRef::SortedSet(set) => set.allocation_count(),
        ValueRef::Hash(hash) => hash.allocation_count(),
        ValueRef::Boxed(boxed) => boxed.0.allocation_count(),
    };
    allocations > INLINE_FREE_ALLOCATIONS_MAX
}
