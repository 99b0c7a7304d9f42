//! A key with its slot and hash.

use core::num::NonZeroU32;

use quoris_types::Slot;

pub use crate::types::KeyHasher;

/// A key of a request, hashed once.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    /// The number of its table, which is its slot unless its database is colocated.
    pub slot: Slot,
    /// Hash under the shard's seed.
    pub hash: u64,
}

impl<'a> Key<'a> {
    /// Computes the hash slot and the hash, ignoring colocation rules.
    #[inline]
    pub fn new(bytes: &'a [u8], hasher: &KeyHasher) -> Self {
        Key { bytes, slot: Slot::of_key(bytes), hash: hasher.hash(bytes) }
    }
}

/// Slot and hash of a key, computed at parse time for prefetching and reused during execution.
#[derive(Clone, Copy, Debug)]
pub struct PreparedKey {
    /// Index of the key among the arguments plus one, so that an `Option` costs no space.
    position: NonZeroU32,
    pub slot: Slot,
    /// Hash of the key under the engine's seed.
    pub hash: u64,
}

impl PreparedKey {
    /// Prepares `key`, which is the argument at `arg_index`.
    #[inline]
    pub fn new(hasher: &KeyHasher, arg_index: usize, key: &[u8]) -> Self {
        let Key { slot, hash, .. } = Key::new(key, hasher);
        PreparedKey { position: NonZeroU32::MIN.saturating_add(arg_index as u32), slot, hash }
    }

    #[inline]
    pub(crate) fn arg_index(self) -> usize {
        self.position.get() as usize - 1
    }
}
