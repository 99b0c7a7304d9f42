//! A key with its slot and hash.

use siphasher::sip::SipHasher13;

use quoris_types::Slot;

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

/// SipHash-1-3 with a replicated seed that is generated once per cluster. Clients cannot craft
/// colliding keys, and every replica computes the same hash on every platform.
#[derive(Clone, Debug)]
pub struct KeyHasher {
    seed: [u8; 16],
    state: SipHasher13,
}

impl KeyHasher {
    pub fn new(seed: [u8; 16]) -> Self {
        KeyHasher { seed, state: SipHasher13::new_with_key(&seed) }
    }

    /// The seed, for snapshots.
    pub fn seed(&self) -> [u8; 16] {
        self.seed
    }

    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        self.state.hash(bytes)
    }
}
