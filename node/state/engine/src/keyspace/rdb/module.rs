//! Redis module data: identified by name and skipped.
//!
//! A module type ID has 64 bits: a name of nine 6-bit characters, then a 10-bit version. A module's
//! data is a sequence of values, each a length-encoded opcode followed by its operand:
//!
//! ```text
//! opcode   operand
//! 0        none; ends the values
//! 1, 2     length-encoded integer, signed or unsigned
//! 3        4-byte float
//! 4        8-byte double
//! 5        string
//! ```

use core::fmt;

use super::RdbError;
use super::input::Input;

/// The alphabet of module type names.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The name of a module's type, such as `ReJSON-RL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleName([u8; 9]);

impl ModuleName {
    pub(super) fn from_type_id(type_id: u64) -> Self {
        let letter = |i: usize| ALPHABET[(type_id >> (10 + 6 * (8 - i))) as usize & 63];
        ModuleName(core::array::from_fn(letter))
    }
}

impl fmt::Display for ModuleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.escape_ascii(), f)
    }
}

/// Skips a module's values, up to and including the terminator.
pub(super) fn skip_values(input: &mut Input<'_>) -> Result<(), RdbError> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => drop(input.length()?),
            3 => drop(input.take(4)?),
            4 => drop(input.take(8)?),
            5 => input.skip_string()?,
            _ => return Err(RdbError::Corrupt("module data")),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::ModuleName;

    #[test]
    fn name_is_decoded_from_type_id() {
        // What Redis 8 writes before a value of RedisJSON.
        assert_eq!(format!("{}", ModuleName::from_type_id(0x45e2_5238_df91_2c03)), "ReJSON-RL");
    }
}
