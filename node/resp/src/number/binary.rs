//! Exact binary values and their rounding to a floating-point format.

/// The value `mantissa * 2^exponent`. `inexact` is the sticky bit: nonzero lower bits were
/// discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Binary {
    pub mantissa: u128,
    pub exponent: i64,
    pub inexact: bool,
}

impl Binary {
    /// How many bits the mantissa has.
    pub fn bit_length(&self) -> i64 {
        128 - i64::from(self.mantissa.leading_zeros())
    }

    /// Rounds to the nearest multiple of `2^unit`, ties to even. Returns the multiple and its unit,
    /// which is one higher than requested if rounding up overflowed `precision` bits.
    ///
    /// Before rounding, the multiple must fit in `precision` bits (at most 64).
    pub fn round_at(self, unit: i64, precision: u32) -> (u64, i64) {
        let shift = unit - self.exponent;
        if shift <= 0 {
            return ((self.mantissa << -shift) as u64, unit);
        }
        if shift > 128 {
            return (0, unit);
        }
        let truncated = self.mantissa.checked_shr(shift as u32).unwrap_or(0);
        let half = 1_u128 << (shift - 1);
        let remainder = self.mantissa & (half | (half - 1));
        let round_up =
            remainder > half || (remainder == half && (self.inexact || truncated & 1 == 1));
        let rounded = truncated + u128::from(round_up);
        if rounded >> precision == 0 {
            (rounded as u64, unit)
        } else {
            ((rounded >> 1) as u64, unit + 1)
        }
    }
}
