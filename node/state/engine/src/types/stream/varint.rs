//! LEB128 varints: seven bits per byte, least significant first, with the high bit set in all but
//! the last byte.

use alloc::vec::Vec;

/// Maximum number of decimal digits in a `u64`.
pub(super) const U64_DIGITS_MAX: usize = 20;

const VARINT_LEN_MAX: usize = 10;

#[inline]
pub(super) fn push(value: u64, out: &mut Vec<u8>) {
    let (bytes, len) = encode(value);
    out.extend_from_slice(&bytes[..len]);
}

/// Returns the encoded bytes and their count.
#[inline]
pub(super) fn encode(mut value: u64) -> ([u8; VARINT_LEN_MAX], usize) {
    let (mut bytes, mut len) = ([0; VARINT_LEN_MAX], 1);
    while value >= 0x80 {
        bytes[len - 1] = value as u8 | 0x80;
        value >>= 7;
        len += 1;
    }
    bytes[len - 1] = value as u8;
    (bytes, len)
}

/// Decodes the varint at `offset`, and returns it with its end offset.
#[inline]
pub(super) fn read(bytes: &[u8], mut offset: usize) -> (u64, usize) {
    let (mut value, mut shift) = (0, 0);
    loop {
        let byte = bytes[offset];
        value |= u64::from(byte & 0x7f) << shift;
        offset += 1;
        if byte < 0x80 {
            return (value, offset);
        }
        shift += 7;
    }
}

/// Decodes a varint stored in reverse before `offset`, and returns it with its start offset.
#[inline]
pub(super) fn read_backwards(bytes: &[u8], mut offset: usize) -> (u64, usize) {
    let (mut value, mut shift) = (0, 0);
    loop {
        offset -= 1;
        let byte = bytes[offset];
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (value, offset);
        }
        shift += 7;
    }
}

/// Zigzag-encodes a signed delta, so that small magnitudes yield small numbers.
#[inline]
pub(super) const fn zigzag(difference: i64) -> u64 {
    (difference << 1 ^ difference >> 63) as u64
}

#[inline]
pub(super) const fn unzigzag(encoded: u64) -> i64 {
    (encoded >> 1) as i64 ^ -((encoded & 1) as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_in_both_directions() {
        for value in [0, 1, 127, 128, 16_383, 16_384, 1 << 35, u64::MAX >> 1, u64::MAX] {
            let mut bytes = alloc::vec![7];
            push(value, &mut bytes);
            assert_eq!(read(&bytes, 1), (value, bytes.len()), "{value}");
            bytes[1..].reverse();
            assert_eq!(read_backwards(&bytes, bytes.len()), (value, 1), "{value} backwards");
        }
    }

    #[test]
    fn zigzag_round_trips() {
        for difference in [0, -1, 1, -64, 63, i64::MIN, i64::MAX] {
            assert_eq!(unzigzag(zigzag(difference)), difference);
        }
        assert!(zigzag(-3) < 8, "a small difference is a small number");
    }
}
