//! `cjson.decode`: parses JSON into Lua values.

use std::borrow::Cow;

use super::{DEPTH_MAX, Json};
use crate::meter::Meter;
use crate::native::{Call, NativeError, NativeResult, Open, Results, VALUE_STEPS, bad_argument};

pub(super) fn decode(settings: &Json, call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    if call.len() != 1 {
        return Err(bad_argument(1, "decode", "expected 1 argument"));
    }
    let bytes = call.string(0, "decode")?;
    if bytes.len() >= 2 && (bytes[0] == 0 || bytes[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut decoder = Decoder { meter: call.meter(), settings, bytes: &bytes, offset: 0 };
    decoder.parse_value(results)?;
    let token = decoder.next_token();
    if matches!(token.kind, TokenKind::End) { Ok(()) } else { Err(token.unexpected("the end")) }
}

/// A token and its byte offset in the input.
struct Token<'d> {
    kind: TokenKind<'d>,
    offset: usize,
}

enum TokenKind<'d> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Comma,
    Colon,
    End,
    String(Cow<'d, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    Error(&'static str),
}

impl Token<'_> {
    fn unexpected(&self, expected: &str) -> NativeError {
        let found = match self.kind {
            TokenKind::ObjectBegin => "T_OBJ_BEGIN",
            TokenKind::ObjectEnd => "T_OBJ_END",
            TokenKind::ArrayBegin => "T_ARR_BEGIN",
            TokenKind::ArrayEnd => "T_ARR_END",
            TokenKind::Comma => "T_COMMA",
            TokenKind::Colon => "T_COLON",
            TokenKind::End => "T_END",
            TokenKind::String(_) => "T_STRING",
            TokenKind::Number(_) => "T_NUMBER",
            TokenKind::Boolean(_) => "T_BOOLEAN",
            TokenKind::Null => "T_NULL",
            TokenKind::Error(message) => message,
        };
        let position = self.offset + 1;
        NativeError::Message(format!(
            "Expected {expected} but found {found} at character {position}"
        ))
    }
}

/// An unfinished array with the number of its elements, or an unfinished object.
enum OpenContainer {
    Array(Open, usize),
    Object,
}

struct Decoder<'d> {
    meter: &'d Meter,
    settings: &'d Json,
    bytes: &'d [u8],
    offset: usize,
}

impl<'d> Decoder<'d> {
    /// Parses the next value. Open containers are kept in a vector, so that nesting does not use the
    /// call stack.
    fn parse_value(&mut self, results: &mut Results<'_>) -> NativeResult {
        let (mut open, mut token) = (Vec::new(), self.next_token());
        loop {
            self.meter.charge(VALUE_STEPS)?;
            match token.kind {
                TokenKind::String(text) => results.string(&text)?,
                TokenKind::Number(number) => results.number(number)?,
                TokenKind::Boolean(boolean) => results.boolean(boolean)?,
                TokenKind::Null => results.null()?,
                TokenKind::ArrayBegin => {
                    self.check_depth(open.len())?;
                    let table = results.table()?;
                    if self.settings.marks_arrays.get() {
                        results.mark_array()?;
                    }
                    token = self.next_token();
                    if !matches!(token.kind, TokenKind::ArrayEnd) {
                        open.push(OpenContainer::Array(table, 0));
                        continue;
                    }
                }
                TokenKind::ObjectBegin => {
                    self.check_depth(open.len())?;
                    results.table()?;
                    token = self.next_token();
                    if !matches!(token.kind, TokenKind::ObjectEnd) {
                        self.parse_key(&token, results)?;
                        open.push(OpenContainer::Object);
                        token = self.next_token();
                        continue;
                    }
                }
                _ => return Err(token.unexpected("value")),
            }
            // The value is complete. Add it to its container, which may then be complete too.
            loop {
                let Some(innermost) = open.last_mut() else { return Ok(()) };
                token = self.next_token();
                if let OpenContainer::Array(table, len) = innermost {
                    *len += 1;
                    results.set_element(*len)?;
                    match token.kind {
                        TokenKind::ArrayEnd => results.presize(*table, *len),
                        TokenKind::Comma => break,
                        _ => return Err(token.unexpected("comma or array end")),
                    }
                } else {
                    results.set_field()?;
                    match token.kind {
                        TokenKind::ObjectEnd => {}
                        TokenKind::Comma => {
                            let key = self.next_token();
                            self.parse_key(&key, results)?;
                            break;
                        }
                        _ => return Err(token.unexpected("comma or object end")),
                    }
                }
                open.pop();
            }
            token = self.next_token();
        }
    }

    /// Checks that another container may start inside `open` ones.
    fn check_depth(&self, open: usize) -> NativeResult {
        let (depth, position) = (open as i64 + 1, self.offset);
        if depth <= self.settings.decode_depth.get().min(DEPTH_MAX) {
            return Ok(());
        }
        Err(format!("Found too many nested data structures ({depth}) at character {position}")
            .into())
    }

    /// Parses `token` as an object key and consumes the colon after it.
    fn parse_key(&mut self, token: &Token<'_>, results: &mut Results<'_>) -> NativeResult {
        let TokenKind::String(key) = &token.kind else {
            return Err(token.unexpected("object key string"));
        };
        results.string(key)?;
        let colon = self.next_token();
        if matches!(colon.kind, TokenKind::Colon) { Ok(()) } else { Err(colon.unexpected("colon")) }
    }

    /// Returns the byte at `offset`, or NUL past the end. A NUL in the input also ends it.
    fn byte(&self, offset: usize) -> u8 {
        self.bytes.get(offset).copied().unwrap_or(0)
    }

    fn next_token(&mut self) -> Token<'d> {
        while matches!(self.byte(self.offset), b' ' | b'\t' | b'\n' | b'\r') {
            self.offset += 1;
        }
        let start = self.offset;
        let single = match self.byte(start) {
            b'{' => TokenKind::ObjectBegin,
            b'}' => TokenKind::ObjectEnd,
            b'[' => TokenKind::ArrayBegin,
            b']' => TokenKind::ArrayEnd,
            b',' => TokenKind::Comma,
            b':' => TokenKind::Colon,
            0 => return Token { kind: TokenKind::End, offset: start },
            b'"' => {
                return match self.read_string() {
                    Ok(text) => Token { kind: TokenKind::String(text), offset: start },
                    Err(message) => Token { kind: TokenKind::Error(message), offset: self.offset },
                };
            }
            _ => return Token { kind: self.read_literal(), offset: start },
        };
        self.offset += 1;
        Token { kind: single, offset: start }
    }

    /// Reads a number, `true`, `false` or `null`.
    fn read_literal(&mut self) -> TokenKind<'d> {
        let rest = &self.bytes[self.offset..];
        let invalid_allowed = self.settings.decode_invalid.get();
        let looks_invalid = is_invalid_number(rest);
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            if looks_invalid && !invalid_allowed {
                return TokenKind::Error("invalid number");
            }
            return self.read_number();
        }
        for (keyword, kind) in [
            (&b"true"[..], TokenKind::Boolean(true)),
            (b"false", TokenKind::Boolean(false)),
            (b"null", TokenKind::Null),
        ] {
            if rest.starts_with(keyword) {
                self.offset += keyword.len();
                return kind;
            }
        }
        let may_start_number = matches!(rest[0], b'+' | b'i' | b'I' | b'n' | b'N');
        if invalid_allowed && looks_invalid && may_start_number {
            return self.read_number();
        }
        TokenKind::Error("invalid token")
    }

    fn read_number(&mut self) -> TokenKind<'d> {
        match leading_number(&self.bytes[self.offset..]) {
            Some((value, len)) => {
                self.offset += len;
                TokenKind::Number(value)
            }
            None => TokenKind::Error("invalid number"),
        }
    }

    /// Reads a quoted string. On an error, `self.offset` is the offset of the error.
    fn read_string(&mut self) -> Result<Cow<'d, [u8]>, &'static str> {
        let rest = &self.bytes[self.offset + 1..];
        let plain_len = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
        let plain = &rest[..plain_len.unwrap_or(rest.len())];
        self.offset += 1 + plain.len();
        if self.byte(self.offset) == b'"' {
            self.offset += 1;
            return Ok(plain.into());
        }
        let mut out = plain.to_vec();
        loop {
            match self.byte(self.offset) {
                b'"' => break,
                0 => return Err("unexpected end of string"),
                b'\\' => {
                    let unescaped = match self.byte(self.offset + 1) {
                        escaped @ (b'"' | b'\\' | b'/') => escaped,
                        b'b' => 0x08,
                        b'f' => 0x0c,
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'u' => {
                            let (code, len) = self
                                .decode_unicode_escape()
                                .ok_or("invalid unicode escape code")?;
                            let mut utf8 = [0; 4];
                            out.extend_from_slice(code.encode_utf8(&mut utf8).as_bytes());
                            self.offset += len;
                            continue;
                        }
                        _ => return Err("invalid escape code"),
                    };
                    out.push(unescaped);
                    self.offset += 2;
                }
                byte => {
                    out.push(byte);
                    self.offset += 1;
                }
            }
        }
        self.offset += 1;
        Ok(out.into())
    }

    /// Decodes a `\u` escape, or a surrogate pair of two. Returns the character and the number of
    /// bytes that it occupies.
    fn decode_unicode_escape(&self) -> Option<(char, usize)> {
        let high = self.parse_hex4(self.offset + 2)?;
        if !(0xd800..0xe000).contains(&high) {
            return Some((char::from_u32(high)?, 6));
        }
        if high >= 0xdc00
            || self.byte(self.offset + 6) != b'\\'
            || self.byte(self.offset + 7) != b'u'
        {
            return None;
        }
        let low = self.parse_hex4(self.offset + 8)?;
        if !(0xdc00..0xe000).contains(&low) {
            return None;
        }
        let code = 0x1_0000 + ((high & 0x3ff) << 10 | (low & 0x3ff));
        Some((char::from_u32(code)?, 12))
    }

    fn parse_hex4(&self, offset: usize) -> Option<u32> {
        let digits = self.bytes.get(offset..offset + 4)?;
        digits
            .iter()
            .try_fold(0, |value, digit| Some(value << 4 | char::from(*digit).to_digit(16)?))
    }
}

/// Returns whether `rest` starts with a number that JSON does not allow: one with a plus sign or
/// leading zeros, a hexadecimal number, infinity or NaN.
fn is_invalid_number(rest: &[u8]) -> bool {
    if rest[0] == b'+' {
        return true;
    }
    let rest = rest.strip_prefix(b"-").unwrap_or(rest);
    match rest {
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        _ => starts_with_ignore_case(rest, b"inf") || starts_with_ignore_case(rest, b"nan"),
    }
}

fn starts_with_ignore_case(rest: &[u8], keyword: &[u8]) -> bool {
    rest.get(..keyword.len()).is_some_and(|start| start.eq_ignore_ascii_case(keyword))
}

/// Parses the number at the start of `rest` as C's `strtod` does. Returns it with its length in
/// bytes.
fn leading_number(rest: &[u8]) -> Option<(f64, usize)> {
    let prefix_len = usize::from(matches!(rest.first(), Some(b'-' | b'+')));
    let sign = if rest[0] == b'-' { -1.0 } else { 1.0 };
    let body = &rest[prefix_len..];
    for (keyword, value) in
        [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)]
    {
        if starts_with_ignore_case(body, keyword) {
            return Some((sign * value, prefix_len + keyword.len()));
        }
    }
    if let [b'0', b'x' | b'X', first, ..] = body
        && first.is_ascii_hexdigit()
    {
        let len = body[2..].iter().take_while(|digit| digit.is_ascii_hexdigit()).count();
        let value = body[2..2 + len].iter().fold(0.0, |value, digit| {
            value * 16.0
                + f64::from(char::from(*digit).to_digit(16).expect("the byte is a hex digit"))
        });
        return Some((sign * value, prefix_len + 2 + len));
    }
    let digits = |from: usize| {
        body.get(from..)
            .map_or(0, |rest| rest.iter().take_while(|byte| byte.is_ascii_digit()).count())
    };
    let integer_digits = digits(0);
    let mut len = integer_digits;
    if body.get(len) == Some(&b'.') {
        let fraction = digits(len + 1);
        if integer_digits + fraction == 0 {
            return None;
        }
        len += 1 + fraction;
    } else if integer_digits == 0 {
        return None;
    }
    if matches!(body.get(len), Some(b'e' | b'E')) {
        let sign_len = usize::from(matches!(body.get(len + 1), Some(b'-' | b'+')));
        let exponent = digits(len + 1 + sign_len);
        if exponent > 0 {
            len += 1 + sign_len + exponent;
        }
    }
    let text = core::str::from_utf8(&body[..len]).expect("digits are ASCII");
    let value: f64 = text.parse().expect("the scanned text is a valid number");
    Some((sign * value, prefix_len + len))
}
