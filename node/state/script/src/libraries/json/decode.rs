//! `cjson.decode`: parses JSON into Lua values.

use mlua::{Lua, MultiValue, Table, Value};

use super::{ARRAY_MARKER, DEPTH_MAX, Settings};
use crate::api::{bad_argument, string_arg};
use crate::builtins::make_readonly;
use crate::libraries::{NativeError, NativeResult, VALUE_STEPS, single_result};
use crate::meter::Meter;

pub(super) fn decode(
    lua: &Lua,
    meter: &Meter,
    settings: &Settings,
    args: &MultiValue,
) -> NativeResult {
    if args.len() != 1 {
        return Err(bad_argument(1, "decode", "expected 1 argument").into());
    }
    let bytes = string_arg(args, 0, "decode")?;
    if bytes.len() >= 2 && (bytes[0] == 0 || bytes[1] == 0) {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let array_metatable = settings.marks_arrays.get().then(|| array_metatable(lua)).transpose()?;
    let mut decoder = Decoder { lua, meter, settings, array_metatable, bytes: &bytes, offset: 0 };
    let token = decoder.next_token();
    let value = decoder.parse_value(token)?;
    let token = decoder.next_token();
    if !matches!(token.kind, TokenKind::End) {
        return Err(token.unexpected("the end"));
    }
    Ok(single_result(value))
}

fn array_metatable(lua: &Lua) -> mlua::Result<Table> {
    make_readonly(lua, lua.create_table_from([(ARRAY_MARKER, true)])?)
}

/// A token and its byte offset in the input.
struct Token {
    kind: TokenKind,
    offset: usize,
}

enum TokenKind {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Comma,
    Colon,
    End,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Error(&'static str),
}

impl Token {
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

/// An unfinished array with its next index, or an unfinished object with its current key.
enum OpenContainer {
    Array(Table, usize),
    Object(Table, Vec<u8>),
}

struct Decoder<'d> {
    lua: &'d Lua,
    meter: &'d Meter,
    settings: &'d Settings,
    array_metatable: Option<Table>,
    bytes: &'d [u8],
    offset: usize,
}

impl Decoder<'_> {
    /// Parses the value that starts with `token`. Open containers are kept in a vector, so that
    /// nesting does not use the call stack.
    fn parse_value(&mut self, mut token: Token) -> NativeResult<Value> {
        let mut open: Vec<OpenContainer> = Vec::new();
        loop {
            self.meter.charge(VALUE_STEPS)?;
            let mut value = match token.kind {
                TokenKind::String(text) => Value::String(self.lua.create_string(text)?),
                TokenKind::Number(number) => Value::Number(number),
                TokenKind::Boolean(boolean) => Value::Boolean(boolean),
                TokenKind::Null => Value::NULL,
                TokenKind::ArrayBegin => {
                    let table = self.create_nested_table(open.len())?;
                    if self.array_metatable.is_some() {
                        table.set_metatable(self.array_metatable.clone())?;
                    }
                    token = self.next_token();
                    if !matches!(token.kind, TokenKind::ArrayEnd) {
                        open.push(OpenContainer::Array(table, 1));
                        continue;
                    }
                    Value::Table(table)
                }
                TokenKind::ObjectBegin => {
                    let table = self.create_nested_table(open.len())?;
                    token = self.next_token();
                    if !matches!(token.kind, TokenKind::ObjectEnd) {
                        let key = self.parse_key(token)?;
                        open.push(OpenContainer::Object(table, key));
                        token = self.next_token();
                        continue;
                    }
                    Value::Table(table)
                }
                _ => return Err(token.unexpected("value")),
            };
            // The value is complete. Add it to its container, which may then be complete too.
            loop {
                let Some(innermost) = open.pop() else { return Ok(value) };
                token = self.next_token();
                match innermost {
                    OpenContainer::Array(table, position) => {
                        table.raw_seti(position, value)?;
                        match token.kind {
                            TokenKind::ArrayEnd => value = Value::Table(table),
                            TokenKind::Comma => {
                                open.push(OpenContainer::Array(table, position + 1));
                                break;
                            }
                            _ => return Err(token.unexpected("comma or array end")),
                        }
                    }
                    OpenContainer::Object(table, key) => {
                        table.raw_set(self.lua.create_string(key)?, value)?;
                        match token.kind {
                            TokenKind::ObjectEnd => value = Value::Table(table),
                            TokenKind::Comma => {
                                token = self.next_token();
                                let key = self.parse_key(token)?;
                                open.push(OpenContainer::Object(table, key));
                                break;
                            }
                            _ => return Err(token.unexpected("comma or object end")),
                        }
                    }
                }
            }
            token = self.next_token();
        }
    }

    fn create_nested_table(&self, depth: usize) -> NativeResult<Table> {
        let depth = depth as i64 + 1;
        if depth > self.settings.decode_depth.get().min(DEPTH_MAX) {
            let position = self.offset;
            let text =
                format!("Found too many nested data structures ({depth}) at character {position}");
            return Err(text.into());
        }
        Ok(self.lua.create_table()?)
    }

    /// Parses `token` as an object key and consumes the colon after it.
    fn parse_key(&mut self, token: Token) -> NativeResult<Vec<u8>> {
        let TokenKind::String(key) = token.kind else {
            return Err(token.unexpected("object key string"));
        };
        let colon = self.next_token();
        if matches!(colon.kind, TokenKind::Colon) {
            Ok(key)
        } else {
            Err(colon.unexpected("colon"))
        }
    }

    /// Returns the byte at `offset`, or NUL past the end. A NUL in the input also ends it.
    fn byte(&self, offset: usize) -> u8 {
        self.bytes.get(offset).copied().unwrap_or(0)
    }

    fn next_token(&mut self) -> Token {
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
    fn read_literal(&mut self) -> TokenKind {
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

    fn read_number(&mut self) -> TokenKind {
        match leading_number(&self.bytes[self.offset..]) {
            Some((value, len)) => {
                self.offset += len;
                TokenKind::Number(value)
            }
            None => TokenKind::Error("invalid number"),
        }
    }

    /// Reads a quoted string. On an error, `self.offset` is the offset of the error.
    fn read_string(&mut self) -> Result<Vec<u8>, &'static str> {
        let mut out = Vec::new();
        self.offset += 1;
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
        Ok(out)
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
