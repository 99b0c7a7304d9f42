//! Splits a line into arguments as `redis-cli` and inline requests do (Redis's `sdssplitargs`).

use alloc::vec::Vec;

use crate::number::hex_digit;
use crate::request::{ProtocolError, Span};

/// Appends the unquoted arguments of `line` to `out`, and their positions to `spans`.
///
/// Double quotes understand `\xHH \n \r \t \b \a \\ \"`; single quotes only `\'`. A closing quote
/// has to be followed by whitespace or the end.
///
/// # Errors
/// Returns [`ProtocolError::UnbalancedQuotes`] if a quote is not closed or is followed by other
/// text.
pub fn split(line: &[u8], spans: &mut Vec<Span>, out: &mut Vec<u8>) -> Result<(), ProtocolError> {
    let mut rest = line;
    loop {
        rest = &rest[rest.iter().take_while(|byte| is_whitespace(**byte)).count()..];
        if rest.is_empty() {
            return Ok(());
        }
        let start = out.len();
        rest = parse_arg(rest, out)?;
        spans.push(Span { start: start as u32, len: (out.len() - start) as u32 });
    }
}

/// Copies one argument to `out` and returns the rest of the line.
fn parse_arg<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        match rest {
            [] => return Ok(rest),
            [quote @ (b'"' | b'\''), tail @ ..] => return parse_quoted(*quote, tail, out),
            [first, tail @ ..] => {
                if matches!(*first, b' ' | b'\t' | b'\n' | b'\r') {
                    return Ok(tail);
                }
                out.push(*first);
                rest = tail;
            }
        }
    }
}

fn parse_quoted<'a>(
    quote: u8,
    mut rest: &'a [u8],
    out: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [b'\\', b'x', high, low, tail @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                out.push(hex_digit(*high) << 4 | hex_digit(*low));
                tail
            }
            [b'\\', escaped, tail @ ..] if quote == b'"' || *escaped == quote => {
                out.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 0x08,
                    b'a' => 0x07,
                    other => *other,
                });
                tail
            }
            [byte, tail @ ..] if *byte == quote => {
                let ends_argument = tail.first().is_none_or(|next| is_whitespace(*next));
                return ends_argument.then_some(tail).ok_or(ProtocolError::UnbalancedQuotes);
            }
            [byte, tail @ ..] => {
                out.push(*byte);
                tail
            }
            [] => return Err(ProtocolError::UnbalancedQuotes),
        };
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}
