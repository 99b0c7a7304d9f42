//! Script identifiers: the SHA-1 of the source.

use core::fmt;
use core::hash::{Hash, Hasher};

use sha1::{Digest as _, Sha1};

/// The SHA-1 digest that identifies a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sha([u8; 20]);

impl Sha {
    pub fn digest(source: &[u8]) -> Sha {
        Sha(Sha1::digest(source).into())
    }

    /// Reads forty hexadecimal digits of either case.
    pub fn parse(text: &[u8]) -> Option<Sha> {
        // Without branches per digit, which random digests mispredict. It runs for every `EVALSHA`.
        let text: &[u8; 40] = text.try_into().ok()?;
        let is_valid =
            text.iter().fold(true, |is_valid, digit| is_valid & digit.is_ascii_hexdigit());
        // Letters have bit 6 set, and their low four bits count from 1.
        let nibbles = text.map(|digit| (digit & 0xf) + 9 * (digit >> 6 & 1));
        is_valid.then(|| Sha(core::array::from_fn(|at| nibbles[2 * at] << 4 | nibbles[2 * at + 1])))
    }

    /// Forty lower-case hexadecimal digits.
    pub fn hex(&self) -> [u8; 40] {
        let mut text = [0; 40];
        hex::encode_to_slice(self.0, &mut text).expect("a SHA-1 encodes to 40 hexadecimal digits");
        text
    }
}

/// Uses the first eight bytes, since the value is already a hash.
impl Hash for Sha {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let (first, _) = self.0.split_first_chunk().expect("a SHA-1 has 20 bytes");
        state.write_u64(u64::from_le_bytes(*first));
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(core::str::from_utf8(&self.hex()).expect("digits are ASCII"))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::Sha;

    #[test]
    fn hex_round_trips() {
        let sha = Sha::digest(b"return 1");
        assert_eq!(sha.to_string(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(Sha::parse(&sha.hex()), Some(sha));
        assert_eq!(Sha::parse(&sha.hex().to_ascii_uppercase()), Some(sha));
        for invalid in [&b""[..], b"e0e1", &[b'g'; 40], &[b'0'; 41], &[b'0'; 42]] {
            assert_eq!(Sha::parse(invalid), None);
        }
    }
}
