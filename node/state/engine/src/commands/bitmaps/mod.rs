//! Bitmap commands. Bit 0 is the most significant bit of the first byte, and bits beyond the end of
//! a string read as zero.

mod bit;
mod bitfield;
mod bitfield_commands;
mod bitop;
mod bitwise;
mod count;
mod range;

use crate::command::Command;
use crate::error::{CommandError, Result};
use crate::settings::Settings;

pub(super) const FILES: &[&[Command]] =
    &[bit::COMMANDS, bitfield_commands::COMMANDS, bitop::COMMANDS, count::COMMANDS];

const INVALID_BIT_OFFSET: CommandError =
    CommandError::fixed("ERR bit offset is not an integer or out of range");

/// Parses a bit offset and checks it against the maximum string length. If `width` is given, `#N`
/// means `N * width`.
fn parse_bit_offset(settings: &Settings, text: &[u8], width: Option<u32>) -> Result<u64> {
    let (digits, scale) = match (text, width) {
        ([b'#', digits @ ..], Some(width)) => (digits, u64::from(width)),
        _ => (text, 1),
    };
    quoris_resp::parse_i64(digits)
        .and_then(|number| u64::try_from(number).ok())
        .and_then(|number| number.checked_mul(scale))
        .filter(|offset| offset / 8 < settings.string_bytes_max)
        .ok_or(INVALID_BIT_OFFSET)
}
