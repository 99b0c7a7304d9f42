//! Parsing and formatting of doubles (sorted set scores and the RESP3 double type), as in Redis.

use alloc::string::String;

use super::binary::UnroundedFloat;
use super::text;

/// Parses a double as Redis does (`getDoubleFromObject`): the whole text must be accepted by
/// `strtod`, including hexadecimal and infinities. Rejects NaN, overflow and underflow to zero.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    let parse = |text| core::str::from_utf8(text).ok()?.parse::<f64>().ok();
    let (negative, body) = text::split_sign(text);
    let (value, is_zero) = match body {
        [b'i' | b'I', ..] => return parse(text),
        [b'0', b'x' | b'X', digits @ ..] => match text::parse_hex(digits)? {
            UnroundedFloat { mantissa: 0, .. } => (0.0, true),
            unrounded => (round_to_double(unrounded), false),
        },
        [b'0'..=b'9' | b'.', ..] => {
            let after_zeros = body.iter().find(|byte| !matches!(byte, b'0' | b'.'));
            (parse(body)?, !after_zeros.is_some_and(u8::is_ascii_digit))
        }
        _ => return None,
    };
    let is_in_range = value.is_finite() && (value != 0.0 || is_zero);
    is_in_range.then_some(if negative { -value } else { value })
}

/// Rounds to the nearest double, ties to even.
fn round_to_double(unrounded: UnroundedFloat) -> f64 {
    // A double has 53 significant bits. The exponent of the smallest subnormal is -1074.
    let ulp_exponent = (unrounded.exponent + unrounded.bit_length() - 53).max(-1074);
    let (rounded, exponent) = unrounded.round_at(ulp_exponent, 53);
    if rounded == 0 {
        return 0.0;
    }
    let bit_length = 64 - i64::from(rounded.leading_zeros());
    if exponent + bit_length > 1024 {
        return f64::INFINITY;
    }
    if bit_length < 53 {
        // Subnormal: the exponent field is zero.
        return f64::from_bits(rounded);
    }
    // The exponent field is biased by 1023, plus 52 because `rounded` is an integer.
    f64::from_bits(((exponent + 1075) as u64) << 52 | (rounded & ((1 << 52) - 1)))
}

/// Prints a double as Redis 7.2 does in replies: `inf`, `-inf`, `nan`, integers of up to 2^62
/// without a point, and otherwise the shortest digits that read back as the same value, with an
/// exponent where Redis writes one (`1e+23`, `1.5e-9`).
///
/// Redis finds the digits with Grisu2, which in about one case in a thousand is a digit longer
/// than needed; here they are always the shortest.
pub fn format_double(value: f64) -> String {
    String::from(DoubleText::new(value).as_str())
}

/// Returns whether `value` is an integer with a magnitude of at most 2^62.
fn prints_as_integer(value: f64) -> bool {
    // Only an integer survives the round trip through `i64` unchanged.
    value.abs() <= (1_u64 << 62) as f64 && value.to_bits() == (value as i64 as f64).to_bits()
}

/// A printed double, on the stack: replies with thousands of scores should not allocate for each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DoubleText {
    bytes: [u8; 32],
    len: usize,
}

impl DoubleText {
    pub fn new(value: f64) -> Self {
        let mut text = DoubleText { bytes: [0; 32], len: 0 };
        if value.is_nan() {
            text.push(b"nan");
        } else if value.is_infinite() {
            text.push(if value > 0.0 { b"inf" } else { b"-inf" });
        } else if value == 0.0 {
            text.push(if value.is_sign_negative() { b"-0" } else { b"0" });
        } else if prints_as_integer(value) {
            text.push(itoa::Buffer::new().format(value as i64).as_bytes());
        } else {
            text.push_digits(value);
        }
        text
    }

    pub fn as_str(&self) -> &str {
        core::str::from_utf8(self.as_bytes()).expect("a number is printed in ASCII")
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends the shortest digits, in the form that Redis's `fpconv_dtoa` chooses for them.
    fn push_digits(&mut self, value: f64) {
        if value < 0.0 {
            self.push(b"-");
        }
        let mut buffer = [0; 17];
        let (digits, power) = shortest_digits(value.abs(), &mut buffer);
        let digit_count = digits.len() as i32;
        // The value is `digits * 10^power`. `exponent` is that of its scientific notation.
        let exponent = power + digit_count - 1;
        if power >= 0 && exponent < digit_count + 7 {
            self.push(digits);
            self.push(&b"0000000"[..power as usize]);
        } else if power < 0 && (power > -7 || exponent.abs() < 4) {
            let whole_len = digit_count + power;
            if whole_len > 0 {
                let (whole, fraction) = digits.split_at(whole_len as usize);
                self.push(whole);
                self.push(b".");
                self.push(fraction);
            } else {
                self.push(b"0.");
                self.push(&b"000000"[..-whole_len as usize]);
                self.push(digits);
            }
        } else {
            self.push(&digits[..1]);
            if digit_count > 1 {
                self.push(b".");
                self.push(&digits[1..]);
            }
            self.push(if exponent < 0 { b"e-" } else { b"e+" });
            self.push(itoa::Buffer::new().format(exponent.abs()).as_bytes());
        }
    }
}

/// Returns the shortest digits that round-trip a positive finite double, and `power` such that the
/// value is `digits * 10^power`.
fn shortest_digits(value: f64, buffer: &mut [u8; 17]) -> (&[u8], i32) {
    let mut printed = ryu::Buffer::new();
    let printed = printed.format_finite(value).as_bytes();
    let (number, exponent) = match printed.iter().position(|&byte| byte == b'e') {
        Some(index) => {
            let exponent = super::parse_i64(&printed[index + 1..]).expect("ryu prints an exponent");
            (&printed[..index], exponent as i32)
        }
        None => (printed, 0),
    };
    let fraction_len =
        number.iter().position(|&b| b == b'.').map_or(0, |index| number.len() - index - 1);
    let mut power = exponent - fraction_len as i32;
    let mut len = 0;
    for &byte in number.iter().filter(|&&byte| byte != b'.') {
        // Ryu prints zeros on either side only to place the point, never beyond 17 digits.
        if len > 0 || byte != b'0' {
            buffer[len] = byte;
            len += 1;
        }
    }
    while len > 1 && buffer[len - 1] == b'0' {
        len -= 1;
        power += 1;
    }
    (&buffer[..len], power)
}
