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
        while let [first, tail @ ..] = rest {
            if !is_whitespace(*first) {
                break;
            }
            rest = tail;
        }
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
            [b'"', tail @ ..] => return parse_double_quoted(tail, out),
            [b'\'', tail @ ..] => return parse_single_quoted(tail, out),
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

fn parse_double_quoted<'a>(
    mut rest: &'a [u8],
    out: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [b'\\', b'x', high, low, tail @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                out.push(hex_digit(*high) << 4 | hex_digit(*low));
                tail
            }
            [b'\\', escaped, tail @ ..] => {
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
            [b'"', tail @ ..] => return require_whitespace_after_quote(tail),
            [byte, tail @ ..] => {
                out.push(*byte);
                tail
            }
            [] => return Err(ProtocolError::UnbalancedQuotes),
        };
    }
}

fn parse_single_quoted<'a>(
    mut rest: &'a [u8],
    out: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [b'\\', b'\'', tail @ ..] => {
                out.push(b'\'');
                tail
            }
            [b'\'', tail @ ..] => return require_whitespace_after_quote(tail),
            [byte, tail @ ..] => {
                out.push(*byte);
                tail
            }
            [] => return Err(ProtocolError::UnbalancedQuotes),
        };
    }
}

fn require_whitespace_after_quote(rest: &[u8]) -> Result<&[u8], ProtocolError> {
    match rest.first() {
        Some(byte) if !is_whitespace(*byte) => Err(ProtocolError::UnbalancedQuotes),
        _ => Ok(rest),
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}
