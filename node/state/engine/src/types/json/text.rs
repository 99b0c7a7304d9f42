//! Canonical text: valid JSON without whitespace or repeated names, with the shortest form of each
//! number and with only the necessary escapes.
//!
//! Equal strings and equal numbers of one kind thus have equal text. The functions of this module
//! assume canonical text, and panic on any other.

use alloc::borrow::Cow;
use alloc::string::String;
use core::fmt::Write as _;

/// Returns the length of the value at the start of `text`.
fn value_len(text: &[u8]) -> usize {
    match text[0] {
        b'"' => string_len(text),
        b'[' | b'{' => scan_nested(text).0,
        _ => text.iter().position(|byte| *byte == b',').unwrap_or(text.len()),
    }
}

fn string_len(text: &[u8]) -> usize {
    let mut at = 1;
    while text[at] != b'"' {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}

/// Returns the length and the depth of the array or object at the start of `text`.
pub(super) fn scan_nested(text: &[u8]) -> (usize, usize) {
    let (mut at, mut depth, mut depth_max) = (0, 0, 0);
    loop {
        match text[at] {
            b'"' => at += string_len(&text[at..]) - 1,
            b'[' | b'{' => {
                depth += 1;
                depth_max = depth.max(depth_max);
            }
            b']' | b'}' if depth == 1 => return (at + 1, depth_max),
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
}

/// Splits comma-separated members into their quoted names and their values. The name of an array's
/// element is empty.
#[derive(Clone, Default)]
pub(super) struct Members<'a> {
    pub rest: &'a str,
    pub has_names: bool,
}

impl<'a> Members<'a> {
    /// Iterates over an array or an object. A scalar has no members.
    pub(super) fn of(value: &'a str) -> Self {
        match value.as_bytes()[0] {
            open @ (b'[' | b'{') => {
                Members { rest: &value[1..value.len() - 1], has_names: open == b'{' }
            }
            _ => Members::default(),
        }
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        let text = Some(self.rest).filter(|text| !text.is_empty())?;
        let name_len = if self.has_names { string_len(text.as_bytes()) } else { 0 };
        let start = name_len + usize::from(self.has_names);
        let end = start + value_len(&text.as_bytes()[start..]);
        self.rest = text.get(end + 1..).unwrap_or_default();
        Some((&text[..name_len], &text[start..end]))
    }
}

/// Appends a member's name and colon, unless the name is empty.
pub(super) fn push_name(name: &str, out: &mut String) {
    if !name.is_empty() {
        out.push_str(name);
        out.push(':');
    }
}

/// Appends the canonical text of a string.
pub(super) fn push_quoted(mut string: &str, out: &mut String) {
    out.push('"');
    while let Some(at) = string.bytes().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        out.push_str(&string[..at]);
        match string.as_bytes()[at] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x08 => out.push_str("\\b"),
            0x0c => out.push_str("\\f"),
            byte => write!(out, "\\u{byte:04x}").expect("a string accepts any text"),
        }
        string = &string[at + 1..];
    }
    out.push_str(string);
    out.push('"');
}

/// Returns the canonical text of a string.
pub(crate) fn quote(string: &str) -> String {
    let mut out = String::with_capacity(string.len() + 2);
    push_quoted(string, &mut out);
    out
}

/// The inverse of [`quote`].
pub(crate) fn unquote(text: &str) -> Cow<'_, str> {
    if text.contains('\\') {
        Cow::Owned(serde_json::from_str(text).expect("canonical text is valid"))
    } else {
        Cow::Borrowed(&text[1..text.len() - 1])
    }
}
