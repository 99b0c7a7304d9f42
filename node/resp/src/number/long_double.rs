//! The long doubles of `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis computes these two commands in `long double`, on x86-64 an 80-bit format with a mantissa
//! of 64 bits, and prints 17 decimals. Doubles would show other digits (`0.1 + 0.2` is `0.3` there
//! and `0.30000000000000004` with 53 bits), and the result is what the client stores. So the format
//! is computed here in integers: the same digits as Redis, and the same bits on every machine.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Add;

use super::binary::Binary;
use super::natural::Natural;
use super::text::{self, Decimal, Magnitude};

/// As powers of two: the value of the smallest subnormal, and the first value that overflows.
const UNIT_MIN: i64 = -16445;
const OVERFLOW_EXPONENT: i64 = 16384;
/// Maximum length of a number's text in bytes, set by the size of Redis's buffer.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// 10^17: the scale of 17 decimal places.
const DECIMAL_SCALE: u128 = 100_000_000_000_000_000;

/// A number in the x87 extended format.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LongDouble {
    negative: bool,
    magnitude: ExtendedMagnitude,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ExtendedMagnitude {
    /// `mantissa * 2^unit`; the mantissa has 64 bits unless the unit is the smallest.
    Finite {
        mantissa: u64,
        unit: i64,
    },
    Infinite,
    NotANumber,
}

impl LongDouble {
    /// Parses a number as Redis does (`string2ld`): the whole text must be accepted by `strtold`.
    /// Rejects NaN, overflow and underflow to zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, magnitude) = text::parse_number(text)?;
        let (exact, is_zero) = match magnitude {
            Magnitude::Infinity => {
                return Some(LongDouble { negative, magnitude: ExtendedMagnitude::Infinite });
            }
            Magnitude::Decimal(decimal) => (from_decimal(&decimal)?, decimal.is_zero()),
            Magnitude::Hex(exact) => (exact, exact.mantissa == 0),
        };
        match ExtendedMagnitude::round(exact) {
            ExtendedMagnitude::Finite { mantissa, .. } if (mantissa == 0) == is_zero => {}
            _ => return None,
        }
        Some(LongDouble { negative, magnitude: ExtendedMagnitude::round(exact) })
    }

    /// False for the infinities and NaN, which Redis refuses as a result ("increment would produce
    /// NaN or Infinity").
    pub fn is_finite(self) -> bool {
        matches!(self.magnitude, ExtendedMagnitude::Finite { .. })
    }

    /// Prints the number as Redis does for humans: 17 decimals, without trailing zeros and never
    /// with an exponent. Long for huge numbers (4933 digits at most).
    pub fn to_human(self) -> String {
        let (mantissa, unit) = match self.magnitude {
            ExtendedMagnitude::Finite { mantissa, unit } => (mantissa, unit),
            ExtendedMagnitude::Infinite => {
                return String::from(if self.negative { "-inf" } else { "inf" });
            }
            ExtendedMagnitude::NotANumber => return String::from("nan"),
        };
        let mut out = Vec::new();
        if self.negative {
            out.push(b'-');
        }
        if unit >= 0 {
            Natural::from_shifted(mantissa, unit as u32).write_digits(&mut out);
        } else {
            write_fixed(mantissa, unit, &mut out);
        }
        if out == b"-0" {
            out.remove(0);
        }
        String::from_utf8(out).expect("digits are ASCII")
    }
}

impl Add for LongDouble {
    type Output = LongDouble;

    fn add(self, other: LongDouble) -> LongDouble {
        let ((large, small), (high, low)) = match (self.magnitude, other.magnitude) {
            (
                ExtendedMagnitude::Finite { mantissa: a, unit: ua },
                ExtendedMagnitude::Finite { mantissa: b, unit: ub },
            ) => {
                if (ua, a) >= (ub, b) {
                    ((self, other), ((a, ua), (b, ub)))
                } else {
                    ((other, self), ((b, ub), (a, ua)))
                }
            }
            (ExtendedMagnitude::NotANumber, _) => return self,
            (_, ExtendedMagnitude::NotANumber) => return other,
            (ExtendedMagnitude::Infinite, ExtendedMagnitude::Infinite)
                if self.negative != other.negative =>
            {
                return LongDouble { negative: false, magnitude: ExtendedMagnitude::NotANumber };
            }
            (ExtendedMagnitude::Infinite, _) => return self,
            (_, ExtendedMagnitude::Infinite) => return other,
        };
        let exact = add_magnitudes(high, low, large.negative != small.negative);
        let cancels_out = exact.mantissa == 0 && large.negative != small.negative;
        LongDouble {
            negative: large.negative && !cancels_out,
            magnitude: ExtendedMagnitude::round(exact),
        }
    }
}

impl ExtendedMagnitude {
    fn round(exact: Binary) -> ExtendedMagnitude {
        let unit = (exact.exponent + exact.bit_length() - 64).max(UNIT_MIN);
        let (mantissa, unit) = exact.round_at(unit, 64);
        let length = 64 - i64::from(mantissa.leading_zeros());
        if mantissa == 0 {
            ExtendedMagnitude::Finite { mantissa, unit: UNIT_MIN }
        } else if unit + length > OVERFLOW_EXPONENT {
            ExtendedMagnitude::Infinite
        } else {
            ExtendedMagnitude::Finite { mantissa, unit }
        }
    }
}

/// Adds or subtracts two magnitudes, each given as `(mantissa, unit)`. The first must not be
/// smaller than the second.
fn add_magnitudes(high: (u64, i64), low: (u64, i64), subtract: bool) -> Binary {
    // With 62 guard bits, discarded bits can only affect a tie.
    const GUARD_BITS: u32 = 62;
    let a = u128::from(high.0) << GUARD_BITS;
    let b = u128::from(low.0) << GUARD_BITS;
    let distance = u32::try_from(high.1 - low.1).unwrap_or(u32::MAX);
    let shifted = b.checked_shr(distance).unwrap_or(0);
    let inexact = shifted.checked_shl(distance).unwrap_or(0) != b;
    let mantissa = match (subtract, inexact) {
        (false, _) => a + shifted,
        (true, false) => a - shifted,
        // The discarded bits belong to the subtrahend, so borrow one.
        (true, true) => a - shifted - 1,
    };
    Binary { mantissa, exponent: high.1 - i64::from(GUARD_BITS), inexact }
}

/// Converts a decimal number to binary. Returns `None` if it is far out of range.
fn from_decimal(decimal: &Decimal<'_>) -> Option<Binary> {
    let digits = decimal.whole.iter().chain(decimal.fraction).skip_while(|&&digit| digit == b'0');
    let count = digits.clone().count() as i64;
    let power = decimal.exponent - decimal.fraction.len() as i64;
    if count == 0 {
        return Some(Binary { mantissa: 0, exponent: 0, inexact: false });
    }
    if !(-5000..5000).contains(&(count + power)) {
        return None;
    }
    let mut number = Natural::from_digits(digits);
    let mut shift_limbs = 0;
    let mut inexact = false;
    if power >= 0 {
        number.multiply_power_of_ten(power as usize);
    } else {
        // Shift by enough limbs that the quotient keeps more than 128 bits. 10^19 fits in one limb.
        shift_limbs = (-power) as usize / 19 + 4;
        number.shift_limbs(shift_limbs);
        inexact = number.divide_power_of_ten((-power) as usize);
    }
    let (mantissa, exponent, is_truncated) = number.top_bits();
    Some(Binary {
        mantissa,
        exponent: exponent - 64 * shift_limbs as i64,
        inexact: inexact | is_truncated,
    })
}

/// Appends `mantissa * 2^unit`, `unit` negative, rounded to 17 decimals, ties to even.
fn write_fixed(mantissa: u64, unit: i64, out: &mut Vec<u8>) {
    // 64 bits times 10^17 stays below 2^121.
    let scaled = u128::from(mantissa) * DECIMAL_SCALE;
    let shift = u32::try_from(-unit).expect("called for negative units");
    let mut rounded = scaled.checked_shr(shift).unwrap_or(0);
    if shift <= 127 {
        let rest = scaled - (rounded << shift);
        let half = 1_u128 << (shift - 1);
        rounded += u128::from(rest > half || (rest == half && rounded & 1 == 1));
    }
    let mut buffer = itoa::Buffer::new();
    out.extend_from_slice(buffer.format(rounded / DECIMAL_SCALE).as_bytes());
    // A leading digit preserves the zeros after the point.
    let fraction = buffer.format(rounded % DECIMAL_SCALE + DECIMAL_SCALE).as_bytes();
    let fraction = &fraction[1..];
    let fraction_len = fraction.iter().rposition(|&digit| digit != b'0').map_or(0, |last| last + 1);
    if fraction_len > 0 {
        out.push(b'.');
        out.extend_from_slice(&fraction[..fraction_len]);
    }
}
