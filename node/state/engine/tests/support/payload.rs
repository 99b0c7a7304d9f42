//! The footer of a `DUMP` payload: a two-byte RDB version and an eight-byte checksum.

pub const FOOTER_BYTES: usize = 10;

/// Appends the version and a valid checksum to a serialized value.
pub fn with_footer(mut value: Vec<u8>, version: u16) -> Vec<u8> {
    value.extend_from_slice(&version.to_le_bytes());
    let sum = quoris_types::CRC64.checksum(&value);
    value.extend_from_slice(&sum.to_le_bytes());
    value
}
