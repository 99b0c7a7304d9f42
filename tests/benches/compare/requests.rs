//! Request encoding without allocation or `std::fmt`, except for `f64` arguments.
//!
//! The load generator is a single thread on the same machine as the server. If encoding a request
//! cost as much as serving it, the benchmark would measure the generator.

/// Appends a RESP request with the given arguments.
macro_rules! request {
    ($out:expr, $($argument:expr),+ $(,)?) => {{
        let out: &mut Vec<u8> = $out;
        $crate::requests::append_array_header(out, [$(stringify!($argument)),+].len());
        $($crate::requests::Argument::append_to(&$argument, out);)+
    }};
}
pub(crate) use request;

/// The maximum length of a [`PaddedNumber`] argument.
const PADDED_NUMBER_BYTES_MAX: usize = 40;

/// A value that can be encoded as a request argument.
pub trait Argument {
    /// Appends the value as a bulk string.
    fn append_to(&self, out: &mut Vec<u8>);
}

impl Argument for &str {
    fn append_to(&self, out: &mut Vec<u8>) {
        append_bulk(out, self.as_bytes());
    }
}

impl Argument for &[u8] {
    fn append_to(&self, out: &mut Vec<u8>) {
        append_bulk(out, self);
    }
}

impl Argument for u64 {
    fn append_to(&self, out: &mut Vec<u8>) {
        let mut digits = [0; 20];
        append_bulk(out, format_decimal(&mut digits, *self, 1));
    }
}

impl Argument for f64 {
    fn append_to(&self, out: &mut Vec<u8>) {
        append_bulk(out, self.to_string().as_bytes());
    }
}

/// A zero-padded number with a prefix and a suffix.
#[derive(Clone, Copy, Debug)]
pub struct PaddedNumber {
    pub prefix: &'static str,
    pub number: u64,
    pub min_digits: usize,
    pub suffix: &'static str,
}

impl Argument for PaddedNumber {
    fn append_to(&self, out: &mut Vec<u8>) {
        let (mut digits, mut text, mut len) = ([0; 20], [0; PADDED_NUMBER_BYTES_MAX], 0);
        let number = format_decimal(&mut digits, self.number, self.min_digits);
        for part in [self.prefix.as_bytes(), number, self.suffix.as_bytes()] {
            text[len..len + part.len()].copy_from_slice(part);
            len += part.len();
        }
        append_bulk(out, &text[..len]);
    }
}

/// Appends the array header of a request.
pub fn append_array_header(out: &mut Vec<u8>, arg_count: usize) {
    append_header(out, b'*', arg_count);
}

fn append_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    append_header(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn append_header(out: &mut Vec<u8>, kind: u8, len: usize) {
    let mut digits = [0; 20];
    out.push(kind);
    out.extend_from_slice(format_decimal(&mut digits, len as u64, 1));
    out.extend_from_slice(b"\r\n");
}

/// Formats `number`, zero-padded to at least `min_digits` digits (at most 20).
fn format_decimal(digits: &mut [u8; 20], mut number: u64, min_digits: usize) -> &[u8] {
    let mut first = digits.len();
    while number > 0 || digits.len() - first < min_digits {
        first -= 1;
        digits[first] = b'0' + (number % 10) as u8;
        number /= 10;
    }
    &digits[first..]
}
