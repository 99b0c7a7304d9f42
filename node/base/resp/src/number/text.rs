//! Parser for the grammar of `strtod`, which defines the floating-point numbers that Redis accepts.
//!
//! ```text
//! number  = [ "+" | "-" ] ( "inf" | "infinity" | decimal | hex )      letters in either case
//! decimal = digits [ "." [ digits ] ] [ "e" [sign] digits ]   or   "." digits …
//! hex     = "0x" hexdigits [ "." [ hexdigits ] ] [ "p" [sign] digits ]
//! ```
//!
//! Redis requires the whole text to be the number, without surrounding whitespace, and rejects NaN.
//! `str::parse` reads the forms other than `hex`.

use super::binary::UnroundedFloat;

/// Returns whether a number is negative, and the text after its optional sign.
pub(super) fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    }
}

/// Parses the text after `0x`.
pub(super) fn parse_hex(body: &[u8]) -> Option<UnroundedFloat> {
    let (whole, fraction, rest) = split_at_point(body)?;
    let mut exponent = parse_exponent(rest)?;
    let mut mantissa: u128 = 0;
    let mut inexact = false;
    for (index, &digit) in whole.iter().chain(fraction).enumerate() {
        let digit = u128::from(hex_digit(digit));
        // Digits beyond the first 31 only set the sticky bit.
        if mantissa >> 120 == 0 {
            mantissa = mantissa << 4 | digit;
            exponent -= if index >= whole.len() { 4 } else { 0 };
        } else {
            inexact |= digit != 0;
            exponent += if index < whole.len() { 4 } else { 0 };
        }
    }
    Some(UnroundedFloat { mantissa, exponent, inexact })
}

/// Splits `12.5rest` into the digits before and after the point, at least one in total, and the
/// rest.
fn split_at_point(body: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (whole, rest) = body.split_at(body.iter().take_while(|b| b.is_ascii_hexdigit()).count());
    let (fraction, rest) = match rest {
        [b'.', rest @ ..] => {
            rest.split_at(rest.iter().take_while(|b| b.is_ascii_hexdigit()).count())
        }
        _ => (&rest[..0], rest),
    };
    (whole.len() + fraction.len() > 0).then_some((whole, fraction, rest))
}

/// Parses an optional exponent that starts with `p` and must end the text. Its magnitude
/// saturates at 10^12, far outside the range of a double.
fn parse_exponent(rest: &[u8]) -> Option<i64> {
    let [b'p' | b'P', rest @ ..] = rest else { return rest.is_empty().then_some(0) };
    let (negative, digits) = split_sign(rest);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let magnitude = digits
        .iter()
        .fold(0_i64, |sum, digit| (sum * 10 + i64::from(digit - b'0')).min(1_000_000_000_000));
    Some(if negative { -magnitude } else { magnitude })
}

/// The value of a hexadecimal digit.
pub(crate) fn hex_digit(digit: u8) -> u8 {
    char::from(digit).to_digit(16).expect("the caller has checked the digit") as u8
}
