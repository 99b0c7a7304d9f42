//! Number formatting that matches C's `printf`.

/// Formats `value` like `%.<precision>g`.
pub(crate) fn format_general(value: f64, precision: usize) -> String {
    if value.is_nan() {
        return if value.is_sign_negative() { "-nan".into() } else { "nan".into() };
    }
    if value.is_infinite() {
        return if value < 0.0 { "-inf".into() } else { "inf".into() };
    }
    let precision = precision.max(1);
    // Up to 15 digits survive a conversion to a double, so shorter digits that identify the value
    // are also its rounded ones. They are much faster to find.
    if precision <= 15 && (1e-4..1e15).contains(&value.abs()) {
        let is_integer = value == (value as i64) as f64;
        let shortest = if is_integer { (value as i64).to_string() } else { value.to_string() };
        let digits =
            shortest.trim_start_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit);
        if digits.count() <= precision {
            return shortest;
        }
    }
    let scientific = format!("{value:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').expect("scientific format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", trim_trailing_zeros(digits), exponent.abs());
    }
    let decimals = (precision as i32 - 1 - exponent) as usize;
    trim_trailing_zeros(&format!("{value:.decimals$}")).to_string()
}

fn trim_trailing_zeros(digits: &str) -> &str {
    if !digits.contains('.') {
        return digits;
    }
    digits.trim_end_matches('0').trim_end_matches('.')
}

/// Formats `value` like Lua's `tostring`.
pub(crate) fn format_lua(value: f64) -> String {
    format_general(value, 14)
}

#[cfg(test)]
mod tests {
    use super::format_general;

    #[test]
    fn general_format_matches_printf() {
        for (value, precision, text) in [
            (0.0, 17, "0"),
            (-0.0, 17, "-0"),
            (1.5, 17, "1.5"),
            (0.1, 17, "0.10000000000000001"),
            (1e20, 17, "1e+20"),
            (1e16, 17, "10000000000000000"),
            (123_456_789_012_345_680.0, 17, "1.2345678901234568e+17"),
            (1e-5, 17, "1.0000000000000001e-05"),
            (1e-5, 14, "1e-05"),
            (0.0001, 14, "0.0001"),
            (-120.0, 2, "-1.2e+02"),
            (-120.0, 3, "-120"),
            (0.012_34, 3, "0.0123"),
            (0.012_34, 4, "0.01234"),
            (0.1 + 0.2, 14, "0.3"),
            (1e300, 14, "1e+300"),
            (99_999_999_999_999.9, 14, "1e+14"),
            (f64::INFINITY, 14, "inf"),
            (f64::NEG_INFINITY, 14, "-inf"),
        ] {
            assert_eq!(format_general(value, precision), text);
        }
    }
}
