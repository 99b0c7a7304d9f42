//! Decimal arithmetic for `INCRBYFLOAT` and related commands.
//!
//! Redis adds in the platform's `long double` and prints 17 decimal places, so 0.1 + 0.2 is 0.3,
//! but the last digits depend on the CPU. Quoris adds numbers exactly, in fixed point with a
//! resolution of 10^-17. This prints what a 128-bit `long double` would and is identical on every
//! machine. Magnitudes above about 10^21 fall back to `f64`.

use alloc::format;
use alloc::string::{String, ToString as _};
use core::cmp::Ordering;

const DECIMAL_PLACES: i32 = 17;
/// The value 1 in fixed point.
const SCALE: i128 = 100_000_000_000_000_000;

/// A number parsed from decimal text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Decimal {
    /// A multiple of 10^-17.
    Exact(i128),
    /// A value outside the fixed-point range. May be infinite, but never NaN.
    Approximate(f64),
}

impl Decimal {
    pub const ZERO: Decimal = Decimal::Exact(0);

    /// Parses the syntax of `strtold`, except hexadecimal, NaN and whitespace: an optional sign,
    /// digits with at most one point and an optional exponent, or an infinity.
    pub fn parse(text: &[u8]) -> Option<Decimal> {
        let approximate: f64 = core::str::from_utf8(text).ok()?.parse().ok()?;
        if approximate.is_nan() {
            return None;
        }
        if approximate.is_infinite() {
            // Overflow is rejected, but a literal infinity is accepted.
            let is_literal_infinity = !text.iter().any(u8::is_ascii_digit);
            return is_literal_infinity.then_some(Decimal::Approximate(approximate));
        }
        Some(parse_fixed_point(text).map_or(Decimal::Approximate(approximate), Decimal::Exact))
    }

    /// Returns the sum, or `None` if it is infinite or NaN.
    pub fn add(self, other: Decimal) -> Option<Decimal> {
        if let (Decimal::Exact(left), Decimal::Exact(right)) = (self, other)
            && let Some(sum) = left.checked_add(right)
        {
            return Some(Decimal::Exact(sum));
        }
        let sum = self.to_f64() + other.to_f64();
        sum.is_finite().then_some(Decimal::Approximate(sum))
    }

    fn to_f64(self) -> f64 {
        match self {
            Decimal::Exact(scaled) => scaled as f64 / SCALE as f64,
            Decimal::Approximate(value) => value,
        }
    }

    /// Formats with up to 17 decimal places and no trailing zeros.
    pub fn format(self) -> String {
        let text = match self {
            Decimal::Exact(scaled) => {
                let sign = if scaled < 0 { "-" } else { "" };
                let (whole, fraction) =
                    (scaled.unsigned_abs() / SCALE as u128, scaled.unsigned_abs() % SCALE as u128);
                format!("{sign}{whole}.{fraction:017}")
            }
            Decimal::Approximate(value) => format!("{value:.17}"),
        };
        text.trim_end_matches('0').trim_end_matches('.').to_string()
    }

    pub fn is_infinite(self) -> bool {
        matches!(self, Decimal::Approximate(value) if value.is_infinite())
    }

    pub fn compare(self, other: Decimal) -> Ordering {
        match (self, other) {
            (Decimal::Exact(left), Decimal::Exact(right)) => left.cmp(&right),
            _ => self.to_f64().total_cmp(&other.to_f64()),
        }
    }

    /// Returns the difference, or `None` if it is infinite or NaN.
    pub fn subtract(self, other: Decimal) -> Option<Decimal> {
        let negated = match other {
            Decimal::Exact(scaled) => scaled.checked_neg().map(Decimal::Exact),
            Decimal::Approximate(_) => None,
        };
        self.add(negated.unwrap_or(Decimal::Approximate(-other.to_f64())))
    }
}

/// Parses the number as a multiple of 10^-17, rounded to nearest. Returns `None` on overflow.
fn parse_fixed_point(text: &[u8]) -> Option<i128> {
    let (mantissa, exponent) = match text.iter().position(|b| matches!(b, b'e' | b'E')) {
        Some(index) => {
            (&text[..index], core::str::from_utf8(&text[index + 1..]).ok()?.parse::<i32>().ok()?)
        }
        None => (text, 0),
    };
    let mut scaled: i128 = 0;
    // The power of ten by which the digits read so far must still be scaled.
    let mut shift = DECIMAL_PLACES.checked_add(exponent)?;
    let (mut after_point, mut has_rounded) = (false, false);
    for &byte in mantissa {
        match byte {
            b'.' => after_point = true,
            b'0'..=b'9' => {
                let digit = i128::from(byte - b'0');
                if after_point && shift <= 0 {
                    // Past the 17th place, only the first digit affects rounding.
                    scaled = scaled.checked_add(i128::from(!has_rounded && digit >= 5))?;
                    has_rounded = true;
                    continue;
                }
                scaled = scaled.checked_mul(10)?.checked_add(digit)?;
                shift -= i32::from(after_point);
            }
            _ => {}
        }
    }
    let scaled = scale_by_power_of_ten(scaled, shift)?;
    Some(if text[0] == b'-' { -scaled } else { scaled })
}

/// `scaled * 10^shift`, rounded to nearest.
fn scale_by_power_of_ten(scaled: i128, shift: i32) -> Option<i128> {
    match shift {
        0.. if scaled == 0 => Some(0),
        0.. => scaled.checked_mul(10_i128.checked_pow(shift.unsigned_abs())?),
        _ => match 10_i128.checked_pow(shift.unsigned_abs()) {
            Some(divisor) => {
                let (quotient, rest) = (scaled / divisor, scaled % divisor);
                Some(quotient + i128::from(rest >= divisor - rest))
            }
            None => Some(0),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(left: &str, right: &str) -> String {
        let left = Decimal::parse(left.as_bytes()).expect("the left operand should parse");
        left.add(Decimal::parse(right.as_bytes()).expect("the right operand should parse"))
            .expect("the sum should be finite")
            .format()
    }

    #[test]
    fn decimal_sums_are_exact() {
        let table = [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-1.5", "1.5", "0"),
            ("1e-17", "0", "0.00000000000000001"),
            ("0.000000000000000005", "0", "0.00000000000000001"),
            ("1e20", "0.25", "100000000000000000000.25"),
            ("+.5", "5.", "5.5"),
            ("0e999", "1", "1"),
            // Values at the limits of `i128`, and one that rounding pushes past them.
            (
                "170141183460469231731687303715884105727e-18",
                "0",
                "170141183460469231731.68730371588410573",
            ),
            (
                "-170141183460469231731687303715884105727e-18",
                "0",
                "-170141183460469231731.68730371588410573",
            ),
            (
                "1701411834604692317316.87303715884105727",
                "0",
                "1701411834604692317316.87303715884105727",
            ),
            ("1701411834604692317316.873037158841057275", "0", "1701411834604692439040"),
            ("170141183460469231731687303715884105727e-38", "0", "1.70141183460469232"),
        ];
        for (left, right, expected) in table {
            assert_eq!(sum(left, right), expected, "{left} + {right}");
        }
        assert_eq!(sum("1e300", "1").len(), 301, "a number beyond the exact range keeps its size");
    }

    #[test]
    fn rejects_invalid_numbers() {
        for text in ["", " 1", "1 ", "nan", "abc", "1e999", "--1", "1.2.3"] {
            assert_eq!(Decimal::parse(text.as_bytes()), None, "{text:?}");
        }
        let infinite = Decimal::parse(b"inf").expect("a literal infinity is accepted");
        assert_eq!(Decimal::ZERO.add(infinite), None);
    }
}
