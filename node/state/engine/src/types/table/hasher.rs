//! Hashes the keys of a table.

use core::hash::Hasher as _;

use siphasher::sip::SipHasher13;

use crate::types::packed::{Encoded, element};

/// The longest key with a header of one byte. Those are assembled on the stack and hashed in one call.
const SHORT_KEY_BYTES_MAX: usize = 64;

/// SipHash-1-3 under the shard's seed, over the encoded key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hasher {
    seed: [u8; 16],
}

impl Hasher {
    pub fn new(seed: [u8; 16]) -> Self {
        Hasher { seed }
    }

    /// The hash of a key as it would be in a record.
    #[inline]
    pub fn hash_key(self, key: &Encoded<'_>) -> u64 {
        let mut hasher = SipHasher13::new_with_key(&self.seed);
        let (head, tail) = key.parts();
        if tail.is_empty() {
            return hasher.hash(head);
        }
        if let [first] = head {
            let mut text = [*first; SHORT_KEY_BYTES_MAX];
            text[1..=tail.len()].copy_from_slice(tail);
            return hasher.hash(&text[..=tail.len()]);
        }
        hasher.write(head);
        hasher.write(tail);
        hasher.finish()
    }

    /// The hash of the key of a record.
    #[inline]
    pub fn hash_record(self, record: &[u8]) -> u64 {
        SipHasher13::new_with_key(&self.seed).hash(&record[..element::size_of_first(record)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_record_hashes_agree() {
        let hasher = Hasher::new([7; 16]);
        for len in [0, 1, 6, 7, 8, 9, 15, 61, 62, 63, 64, 65, 4095, 4096] {
            let text = alloc::vec![b'k'; len];
            let key = Encoded::from_bytes(&text);
            let mut record = alloc::vec::Vec::new();
            key.append(&mut record);
            Encoded::from_bytes(b"value").append(&mut record);
            assert_eq!(hasher.hash_key(&key), hasher.hash_record(&record), "{len}");
        }
    }
}
