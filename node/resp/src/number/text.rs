//! Parser for the grammar of `strtod`, which defines the floating-point numbers that Redis accepts.
//!
//! ```text
//! number  = [ "+" | "-" ] ( "inf" | "infinity" | decimal | hex )      letters in either case
//! decimal = digits [ "." [ digits ] ] [ "e" [sign] digits ]   or   "." digits …
//! hex     = "0x" hexdigits [ "." [ hexdigits ] ] [ "p" [sign] digits ]
//! ```
//!
//! Redis requires the whole text to be the number, without surrounding whitespace, and rejects NaN.

use super::binary::UnroundedFloat;

/// A parsed magnitude, before rounding to a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Magnitude<'a> {
    Infinity,
    Decimal(Decimal<'a>),
    Hex(UnroundedFloat),
}

/// The ASCII digits before and after the point of a syntactically valid decimal number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal<'a> {
    pub whole: &'a [u8],
    pub fraction: &'a [u8],
}

impl Decimal<'_> {
    /// True if every digit is zero, whatever the exponent.
    pub fn is_zero(&self) -> bool {
        self.whole.iter().chain(self.fraction).all(|&digit| digit == b'0')
    }
}

/// Parses all of `text` as a number. Returns whether it is negative, and its magnitude.
pub(super) fn parse_number(text: &[u8]) -> Option<(bool, Magnitude<'_>)> {
    let (negative, body) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let magnitude = match body {
        [b'0', b'x' | b'X', digits @ ..] => parse_hex(digits)?,
        [b'i' | b'I', ..] => {
            let is_infinity =
                body.eq_ignore_ascii_case(b"inf") || body.eq_ignore_ascii_case(b"infinity");
            is_infinity.then_some(Magnitude::Infinity)?
        }
        _ => Magnitude::Decimal(parse_decimal(body)?),
    };
    Some((negative, magnitude))
}

fn parse_decimal(body: &[u8]) -> Option<Decimal<'_>> {
    let (whole, fraction, rest) = split_at_point(body, u8::is_ascii_digit)?;
    // The exponent is only validated, because `str::parse` computes the value.
    parse_exponent(rest, b'e')?;
    Some(Decimal { whole, fraction })
}

fn parse_hex(body: &[u8]) -> Option<Magnitude<'_>> {
    let (whole, fraction, rest) = split_at_point(body, u8::is_ascii_hexdigit)?;
    let mut exponent = parse_exponent(rest, b'p')?;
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
    Some(Magnitude::Hex(UnroundedFloat { mantissa, exponent, inexact }))
}

/// Splits `12.5rest` into the digits before and after the point, at least one in total, and the
/// rest.
fn split_at_point(body: &[u8], is_digit: fn(&u8) -> bool) -> Option<(&[u8], &[u8], &[u8])> {
    let (whole, rest) = body.split_at(body.iter().take_while(|b| is_digit(b)).count());
    let (fraction, rest) = match rest {
        [b'.', rest @ ..] => rest.split_at(rest.iter().take_while(|b| is_digit(b)).count()),
        _ => (&rest[..0], rest),
    };
    (whole.len() + fraction.len() > 0).then_some((whole, fraction, rest))
}

/// Parses an optional exponent that starts with `letter` and must end the text. Its magnitude
/// saturates at 10^12, far outside the range of a double.
fn parse_exponent(rest: &[u8], letter: u8) -> Option<i64> {
    let [first, rest @ ..] = rest else { return Some(0) };
    if first.to_ascii_lowercase() != letter {
        return None;
    }
    let (negative, digits) = match rest {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        _ => (false, rest),
    };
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
