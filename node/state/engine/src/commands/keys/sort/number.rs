//! Parses sort weights with the syntax of C's `strtod`, as Redis does.

/// Parses the text up to the first NUL as a number. Accepts hexadecimal and infinities. Rejects
/// NaN, overflow and underflow.
pub(super) fn parse(text: &[u8]) -> Option<f64> {
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    let text = core::str::from_utf8(text).ok()?;
    let (is_negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    if digits.starts_with(['-', '+']) {
        return None;
    }
    let value = match digits.strip_prefix("0x").or(digits.strip_prefix("0X")) {
        Some(digits) => parse_hexadecimal(digits)?,
        None => crate::command::options::double(digits.as_bytes()).ok()?,
    };
    Some(if is_negative { -value } else { value })
}

/// Parses a hexadecimal float such as `1f.8p-3`, without its `0x` prefix.
fn parse_hexadecimal(digits: &str) -> Option<f64> {
    let (mantissa, exponent) = match digits.split_once(['p', 'P']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (digits, 0),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut value = 0.0;
    for digit in whole.chars().chain(fraction.chars()) {
        value = value * 16.0 + f64::from(digit.to_digit(16)?);
    }
    let shift = i32::try_from(fraction.len()).ok()?.checked_mul(4)?;
    let scaled = libm::ldexp(value, exponent.checked_sub(shift)?);
    let is_out_of_range = scaled.is_infinite() || scaled == 0.0 && value != 0.0;
    (!is_out_of_range).then_some(scaled)
}

#[cfg(test)]
mod tests {
    use super::parse;

    /// Expected values come from `SORT` on a one-element list in `redis-server` 8.8.
    #[test]
    fn parses_like_strtod() {
        for (text, expected) in [
            ("", None),
            (" 5", None),
            ("+5", Some(5.0)),
            ("5.", Some(5.0)),
            (".5", Some(0.5)),
            ("0x10", Some(16.0)),
            ("-0x1p3", Some(-8.0)),
            ("0x1.8", Some(1.5)),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("0e999999", Some(0.0)),
            ("12\0junk", Some(12.0)),
            (" ", None),
            ("5 ", None),
            ("5e", None),
            ("1_0", None),
            ("--1", None),
            ("nan", None),
            ("0x", None),
            ("1e400", None),
            ("1e-400", None),
            ("1e-310", Some(1e-310)),
            ("word", None),
        ] {
            assert_eq!(parse(text.as_bytes()), expected, "{text:?}");
        }
    }
}
