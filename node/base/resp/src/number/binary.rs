//! Rounding of a wide binary value, parsed from a hexadecimal float, to a floating-point format.

/// The value `mantissa * 2^exponent`. `inexact` is the sticky bit: nonzero lower bits were
/// discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnroundedFloat {
    pub mantissa: u128,
    pub exponent: i64,
    pub inexact: bool,
}

impl UnroundedFloat {
    /// Returns the number of mantissa bits, excluding leading zeros.
    pub fn bit_length(&self) -> i64 {
        128 - i64::from(self.mantissa.leading_zeros())
    }

    /// Rounds to the nearest multiple of `2^ulp_exponent` (the unit in the last place), ties to
    /// even. Returns `(mantissa, exponent)`. The exponent is `ulp_exponent`, or one higher if
    /// rounding up overflowed `precision` bits.
    ///
    /// Before rounding, the resulting mantissa must fit in `precision` bits (at most 64).
    pub fn round_at(self, ulp_exponent: i64, precision: u32) -> (u64, i64) {
        let shift = ulp_exponent - self.exponent;
        if shift <= 0 {
            return ((self.mantissa << -shift) as u64, ulp_exponent);
        }
        if shift > 128 {
            return (0, ulp_exponent);
        }
        let truncated = self.mantissa.checked_shr(shift as u32).unwrap_or(0);
        let half = 1_u128 << (shift - 1);
        let remainder = self.mantissa & (half | (half - 1));
        let round_up =
            remainder > half || (remainder == half && (self.inexact || truncated & 1 == 1));
        let rounded = truncated + u128::from(round_up);
        if rounded >> precision == 0 {
            (rounded as u64, ulp_exponent)
        } else {
            ((rounded >> 1) as u64, ulp_exponent + 1)
        }
    }
}
