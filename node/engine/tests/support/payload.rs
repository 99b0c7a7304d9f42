//! The footer of a `DUMP` payload: a two-byte RDB version and an eight-byte checksum.

pub const FOOTER_BYTES: usize = 10;

/// Appends the version and a valid checksum to a serialized value.
pub fn with_footer(mut value: Vec<u8>, version: u16) -> Vec<u8> {
    value.extend_from_slice(&version.to_le_bytes());
    let sum = crc64(&value);
    value.extend_from_slice(&sum.to_le_bytes());
    value
}

/// Bitwise CRC-64/Jones.
fn crc64(bytes: &[u8]) -> u64 {
    const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    bytes.iter().fold(0, |sum, &byte| {
        (0..8).fold(sum ^ u64::from(byte), |sum, _| {
            (sum >> 1) ^ (if sum & 1 == 1 { POLYNOMIAL } else { 0 })
        })
    })
}
