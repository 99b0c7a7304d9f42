//! Renders a RESP reply the way `redis-cli` shows it.

use std::fmt::Write as _;

/// A decoded reply. Unlike [`quoris_resp::Reply`], it is ordered and keeps the text of a double,
/// whose formatting the tests compare.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Double(String),
    BigNumber(String),
    Boolean(bool),
    Verbatim(Vec<u8>),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
}

impl Reply {
    /// Decodes one reply and returns it with the remaining bytes. Panics on malformed input, so
    /// every script also tests the reply writer.
    pub fn decode(bytes: &[u8]) -> (Reply, &[u8]) {
        let end = bytes
            .windows(2)
            .position(|pair| pair == b"\r\n")
            .expect("the reply should hold a complete line");
        // An error may quote any bytes of the request.
        let line = &*String::from_utf8_lossy(&bytes[1..end]);
        let rest = &bytes[end + 2..];
        let count = || line.parse::<i64>().expect("the reply header should be a number");
        match bytes[0] {
            b'+' => (Reply::Simple(line.into()), rest),
            b'-' => (Reply::Error(line.into()), rest),
            b':' => (Reply::Integer(count()), rest),
            b',' => (Reply::Double(line.into()), rest),
            b'(' => (Reply::BigNumber(line.into()), rest),
            b'#' => (Reply::Boolean(line == "t"), rest),
            b'_' => (Reply::Null, rest),
            b'$' | b'*' if line == "-1" => (Reply::Null, rest),
            kind @ (b'$' | b'=') => {
                let len = count() as usize;
                assert_eq!(&rest[len..len + 2], b"\r\n", "a bulk ends with a line break");
                let body = rest[..len].to_vec();
                let reply = if kind == b'$' { Reply::Bulk(body) } else { Reply::Verbatim(body) };
                (reply, &rest[len + 2..])
            }
            b'*' => decode_elements(count(), rest, Reply::Array),
            b'~' => decode_elements(count(), rest, Reply::Set),
            b'>' => decode_elements(count(), rest, Reply::Push),
            b'%' => {
                let (mut pairs, mut rest) = (Vec::new(), rest);
                for _ in 0..count() {
                    let (name, remaining) = Reply::decode(rest);
                    let (value, remaining) = Reply::decode(remaining);
                    pairs.push((name, value));
                    rest = remaining;
                }
                (Reply::Map(pairs), rest)
            }
            other => panic!("unknown reply type {:?}", char::from(other)),
        }
    }

    /// Sorts the elements of the outermost aggregate.
    #[must_use]
    pub fn sorted(mut self) -> Reply {
        match &mut self {
            Reply::Array(elements) | Reply::Set(elements) => elements.sort(),
            Reply::Map(pairs) => pairs.sort(),
            _ => {}
        }
        self
    }

    /// Formats the reply as `redis-cli` does on a terminal, with a trailing newline.
    pub fn render(&self) -> String {
        let mut out = String::new();
        self.render_into(&mut out, "");
        out
    }

    fn render_into(&self, out: &mut String, indent: &str) {
        match self {
            Reply::Simple(text) => writeln!(out, "{text}"),
            Reply::Error(text) => writeln!(out, "(error) {text}"),
            Reply::Integer(value) => writeln!(out, "(integer) {value}"),
            Reply::Bulk(bytes) => writeln!(out, "{}", quote(bytes)),
            Reply::Null => writeln!(out, "(nil)"),
            Reply::Double(text) => writeln!(out, "(double) {text}"),
            Reply::BigNumber(digits) => writeln!(out, "{digits}"),
            Reply::Boolean(value) => writeln!(out, "({value})"),
            Reply::Verbatim(bytes) => writeln!(out, "{}", String::from_utf8_lossy(&bytes[4..])),
            Reply::Array(elements) => {
                return render_list(out, indent, elements, ')', "(empty array)");
            }
            Reply::Set(elements) => return render_list(out, indent, elements, '~', "(empty set)"),
            Reply::Push(elements) => {
                return render_list(out, indent, elements, ')', "(empty push)");
            }
            Reply::Map(pairs) => return render_map(out, indent, pairs),
        }
        .expect("writing to a String cannot fail");
    }
}

fn decode_elements(count: i64, mut rest: &[u8], make: fn(Vec<Reply>) -> Reply) -> (Reply, &[u8]) {
    let mut elements = Vec::new();
    for _ in 0..count {
        let (element, remaining) = Reply::decode(rest);
        elements.push(element);
        rest = remaining;
    }
    (make(elements), rest)
}

fn render_list(out: &mut String, indent: &str, elements: &[Reply], marker: char, empty: &str) {
    if elements.is_empty() {
        out.push_str(empty);
        out.push('\n');
        return;
    }
    let width = elements.len().to_string().len();
    let inner = format!("{indent}{}", " ".repeat(width + 2));
    for (index, element) in elements.iter().enumerate() {
        let prefix = if index == 0 { "" } else { indent };
        write!(out, "{prefix}{:>width$}{marker} ", index + 1)
            .expect("writing to a String cannot fail");
        element.render_into(out, &inner);
    }
}

fn render_map(out: &mut String, indent: &str, pairs: &[(Reply, Reply)]) {
    if pairs.is_empty() {
        out.push_str("(empty hash)\n");
        return;
    }
    let width = pairs.len().to_string().len();
    let inner = format!("{indent}{}", " ".repeat(width + 2));
    for (index, (name, value)) in pairs.iter().enumerate() {
        let prefix = if index == 0 { "" } else { indent };
        let name = name.render();
        write!(out, "{prefix}{:>width$}# {} => ", index + 1, name.trim_end())
            .expect("writing to a String cannot fail");
        value.render_into(out, &inner);
    }
}

/// A byte string in double quotes, with everything unprintable escaped.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::from("\"");
    for &byte in bytes {
        match byte {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x07 => out.push_str("\\a"),
            0x08 => out.push_str("\\b"),
            0x20..=0x7e => out.push(char::from(byte)),
            _ => write!(out, "\\x{byte:02x}").expect("writing to a String cannot fail"),
        }
    }
    out.push('"');
    out
}
