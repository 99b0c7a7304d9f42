//! Reflected CRC-64 with the Jones polynomial, the checksum of RDB files and `DUMP` payloads.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

/// The RDB checksum, computed sixteen bytes at a time.
pub static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// An incremental computation of [`CRC64`].
pub type Crc64Digest = Digest<'static, u64, Table<16>>;

/// Extends `checksum` with `bytes`. The checksum of no bytes is 0.
pub fn crc64(checksum: u64, bytes: &[u8]) -> u64 {
    // `crc` reflects the initial value, but a finished checksum is already reflected.
    let mut digest = CRC64.digest_with_initial(checksum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::crc64;

    #[test]
    fn matches_standard_check_value() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
