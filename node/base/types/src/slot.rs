//! Hash slots: which of the 16384 partitions a key belongs to.
//!
//! CRC16-CCITT (XMODEM) of the key, or of the part between the first `{` and the next `}` if that
//! part is not empty, modulo 16384.
//! Source: <https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/>.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The number of hash slots, fixed by the Redis Cluster protocol.
pub const SLOT_COUNT: usize = 16384;

/// Up to this length, testing a key for a hash tag word by word is cheaper than calling `memchr`.
const SHORT_KEY_BYTES: usize = 40;

/// A hash slot, below [`SLOT_COUNT`].
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(pub(crate) u16);

/// The error for an out-of-range slot number or a reversed range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a slot must be between 0 and 16383, and a range must not end before it starts")]
pub struct InvalidSlot;

impl Slot {
    /// Returns `None` unless `number` is below [`SLOT_COUNT`].
    #[inline]
    pub const fn new(number: u16) -> Option<Slot> {
        if (number as usize) < SLOT_COUNT { Some(Slot(number)) } else { None }
    }

    /// Iterates over all slots in ascending order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOT_COUNT as u16).map(Slot)
    }

    #[inline]
    pub fn of_key(key: &[u8]) -> Slot {
        Slot(crc16(hash_tag(key)) % SLOT_COUNT as u16)
    }

    #[inline]
    pub const fn number(self) -> u16 {
        self.0
    }

    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl TryFrom<u16> for Slot {
    type Error = InvalidSlot;

    fn try_from(number: u16) -> Result<Self, InvalidSlot> {
        Self::new(number).ok_or(InvalidSlot)
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> Self {
        slot.0
    }
}

/// `CRC_TABLES[k][b]` is the checksum of byte `b` followed by `k` zeros.
static CRC_TABLES: [[u16; 256]; 8] = include!(concat!(env!("OUT_DIR"), "/crc16_tables.rs"));

/// CRC16-CCITT (XMODEM), using slicing-by-8 because it runs for every command.
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut crc = 0_u16;
    for &[a, b, c, d, e, f, g, h] in words {
        let [high, low] = crc.to_be_bytes();
        crc = CRC_TABLES[7][usize::from(a ^ high)]
            ^ CRC_TABLES[6][usize::from(b ^ low)]
            ^ CRC_TABLES[5][usize::from(c)]
            ^ CRC_TABLES[4][usize::from(d)]
            ^ CRC_TABLES[3][usize::from(e)]
            ^ CRC_TABLES[2][usize::from(f)]
            ^ CRC_TABLES[1][usize::from(g)]
            ^ CRC_TABLES[0][usize::from(h)];
    }
    rest.iter()
        .fold(crc, |crc, byte| crc << 8 ^ CRC_TABLES[0][usize::from((crc >> 8) as u8 ^ byte)])
}

/// Returns the hash tag of a key, or the whole key if it has none.
#[inline]
fn hash_tag(key: &[u8]) -> &[u8] {
    if (8..=SHORT_KEY_BYTES).contains(&key.len()) {
        // The last word may overlap the one before it.
        let mut rest = key;
        while let Some((word, after @ [_, ..])) = rest.split_first_chunk() {
            if has_open_brace(*word) {
                return find_hash_tag(key);
            }
            rest = after;
        }
        if key.last_chunk().is_some_and(|word| !has_open_brace(*word)) {
            return key;
        }
    }
    find_hash_tag(key)
}

/// Tests eight bytes at once for one that is zero after the XOR (Warren, "Hacker's Delight", 6-1).
#[inline]
fn has_open_brace(word: [u8; 8]) -> bool {
    let repeat = |byte| u64::from_ne_bytes([byte; 8]);
    let word = u64::from_ne_bytes(word) ^ repeat(b'{');
    word.wrapping_sub(repeat(1)) & !word & repeat(0x80) != 0
}

#[inline(never)]
fn find_hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match memchr::memchr(b'}', &key[open + 1..]) {
        None | Some(0) => key,
        Some(len) => &key[open + 1..open + 1 + len],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc16_matches_check_value_and_bytewise_implementation() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        let bytes: [u8; 100] = core::array::from_fn(|i| (i * 37 + 11) as u8);
        for len in 0..bytes.len() {
            let expected = crc16::State::<crc16::XMODEM>::calculate(&bytes[..len]);
            assert_eq!(crc16(&bytes[..len]), expected, "{len} bytes");
        }
    }

    #[test]
    fn hash_tag_is_found_at_every_position() {
        for (len, filler) in (3..50).flat_map(|len| [(len, b'z'), (len, b'{' | 0x80)]) {
            let mut key = alloc::vec![filler; len];
            assert_eq!(hash_tag(&key), key);
            for open in 0..len - 2 {
                key.fill(filler);
                key[open..open + 3].copy_from_slice(b"{t}");
                assert_eq!(hash_tag(&key), b"t", "at {open} of {len}");
            }
        }
    }

    /// The expected values are the `CLUSTER KEYSLOT` replies of Redis 7.0.15.
    #[test]
    fn key_slot_matches_redis() {
        let table: [(&str, u16); 13] = [
            ("foo", 12182),
            ("bar", 5061),
            ("", 0),
            ("123456789", 12739),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("{}", 15257),
            ("a{", 14311),
            ("{a}", 15495),
            ("}{a}b", 15495),
        ];
        for (key, slot) in table {
            assert_eq!(Slot::of_key(key.as_bytes()).number(), slot, "{key}");
        }
    }
}
