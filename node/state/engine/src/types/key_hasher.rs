//! The hash function of keys and of the elements of collections.

use siphasher::sip::SipHasher13;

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
