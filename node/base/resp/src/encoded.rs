//! Access to a complete, trusted reply without decoding it.

use crate::{parse_i64, split_reply};

/// Returns what follows the first line.
pub fn body(reply: &[u8]) -> &[u8] {
    reply.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default()
}

/// The contents of a bulk string; empty for a null or an error.
pub fn bulk(reply: &[u8]) -> &[u8] {
    body(reply).strip_suffix(b"\r\n").unwrap_or_default()
}

pub fn integer(reply: &[u8]) -> Option<i64> {
    parse_i64(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
}

/// Iterates over the encoded elements of an array.
pub fn elements(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = split_reply(body(reply));
    core::iter::successors(first, |(_, rest)| split_reply(rest)).map(|(element, _)| element)
}

pub fn is_error(reply: &[u8]) -> bool {
    matches!(reply, [b'-' | b'!', ..])
}

/// Whether it is any of the nulls of RESP2 and RESP3.
pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
}
