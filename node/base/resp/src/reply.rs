//! Client-side parsing of RESP2 and RESP3 replies.
//!
//! ```text
//! +OK  -ERR …  :1  $3 abc  *2 …  $-1  *-1                      RESP2
//! _  ,1.5  #t  (123…  !9 ERR …  =7 txt:abc  %1 …  ~2 …  >3 …  |1 …   and RESP3's additions
//! ```
//!
//! [`ReplyScanner`] incrementally finds the end of a reply, visiting each frame once however the
//! bytes arrive. [`Reply::parse`] then builds the value. Neither allocates for elements that have
//! not arrived, nor follows nesting beyond [`DEPTH_MAX`].

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use self::ReplyError::Malformed;
use crate::number::{parse_double, parse_i64};

/// How deep aggregates may be nested. Redis's own client library stops at 9; scripts can return
/// more.
pub const DEPTH_MAX: usize = 64;
/// The longest line that is not a bulk: a status, an error, a big number.
const LINE_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+`: a status such as `OK`.
    Simple(String),
    /// `-` or `!`: an error, code first.
    Error(String),
    /// `:`.
    Integer(i64),
    /// `$`.
    Bulk(Vec<u8>),
    /// `$-1`, `*-1` or RESP3's `_`.
    Null,
    /// `*`.
    Array(Vec<Reply>),
    /// `,`.
    Double(f64),
    /// `#`.
    Boolean(bool),
    /// `(`: decimal digits of any length.
    BigNumber(String),
    /// `=`: a text and its three-letter format.
    Verbatim(String, Vec<u8>),
    /// `%`: keys and values in the order sent.
    Map(Vec<(Reply, Reply)>),
    /// `~`: elements in the order sent.
    Set(Vec<Reply>),
    /// `>`: a message out of band.
    Push(Vec<Reply>),
    /// `|`: a reply with attributes in front.
    Attributed(Vec<(Reply, Reply)>, Box<Reply>),
}

/// A malformed reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    #[error("a reply cannot begin with '{}'", .0.escape_ascii())]
    UnknownType(u8),
    /// A length or value does not follow the format that its type byte announces.
    #[error("malformed '{}' reply", .0.escape_ascii())]
    Malformed(u8),
    /// Aggregates nested deeper than [`DEPTH_MAX`].
    #[error("reply nested deeper than {DEPTH_MAX} levels")]
    TooDeep,
}

impl Reply {
    /// Parses the reply at the start of `buffer`. Returns it with its length in bytes, or `None` if
    /// it is incomplete. For a reply that arrives in many reads, use a [`ReplyScanner`] first.
    ///
    /// # Errors
    /// Returns [`ReplyError`] if the bytes are not valid RESP.
    pub fn parse(buffer: &[u8]) -> Result<Option<(Reply, usize)>, ReplyError> {
        let Some(length) = ReplyScanner::default().scan(buffer)? else { return Ok(None) };
        let mut rest = &buffer[..length];
        let reply = build_reply(&mut rest)?;
        debug_assert!(rest.is_empty(), "the scanner and the builder agree on the length");
        Ok(Some((reply, length)))
    }

    pub fn as_error(&self) -> Option<&str> {
        match self {
            Reply::Error(text) => Some(text),
            _ => None,
        }
    }

    /// The bytes of a bulk, a status or a verbatim text.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => Some(bytes),
            Reply::Simple(text) => Some(text.as_bytes()),
            _ => None,
        }
    }

    /// Like [`Reply::as_bytes`], if the bytes are UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        core::str::from_utf8(self.as_bytes()?).ok()
    }

    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Reply::Integer(value) => Some(*value),
            _ => None,
        }
    }

    /// The elements of an array, a set or a push.
    pub fn as_slice(&self) -> Option<&[Reply]> {
        match self {
            Reply::Array(elements) | Reply::Set(elements) | Reply::Push(elements) => Some(elements),
            _ => None,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Reply::Null)
    }
}

/// Incrementally finds the end of a reply. Use one per connection.
#[derive(Debug, Default)]
pub struct ReplyScanner {
    /// How far the reply was scanned, in bytes.
    position: usize,
    /// For each open aggregate, the number of elements still expected.
    remaining: Vec<u64>,
}

impl ReplyScanner {
    /// Returns the length in bytes of the reply at the start of `buffer`. Returns `None` if it is
    /// incomplete; call again with the same bytes plus more.
    ///
    /// # Errors
    /// Returns [`ReplyError`] if the bytes are not valid RESP.
    pub fn scan(&mut self, buffer: &[u8]) -> Result<Option<usize>, ReplyError> {
        loop {
            let Some((frame, length)) = Frame::read(&buffer[self.position..])? else {
                return Ok(None);
            };
            self.position += length;
            let children = frame.child_count();
            if children > 0 {
                if self.remaining.len() == DEPTH_MAX {
                    return Err(ReplyError::TooDeep);
                }
                self.remaining.push(children);
                continue;
            }
            while let Some(remaining) = self.remaining.last_mut() {
                *remaining -= 1;
                if *remaining > 0 {
                    break;
                }
                self.remaining.pop();
            }
            if self.remaining.is_empty() {
                let length = self.position;
                *self = ReplyScanner::default();
                return Ok(Some(length));
            }
        }
    }
}

/// Splits the first reply off replies that a [`Writer`](crate::Writer) has produced. Unlike
/// [`ReplyScanner`], it has no limits on nesting or line length. Returns `None` if `replies` does not
/// start with a complete reply.
///
/// # Examples
///
/// ```
/// let (first, rest) = quoris_resp::split_reply(b"*2\r\n$1\r\na\r\n$-1\r\n:7\r\n").unwrap();
/// assert_eq!((first, rest), (&b"*2\r\n$1\r\na\r\n$-1\r\n"[..], &b":7\r\n"[..]));
/// assert_eq!(quoris_resp::split_reply(b"%1\r\n+key\r\n"), None);
/// ```
#[inline]
pub fn split_reply(replies: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mut position, mut remaining) = (0_usize, 1_usize);
    while remaining > 0 {
        let (&kind, rest) = replies.get(position..)?.split_first()?;
        let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
        // A negative length is a null.
        let length = || match *line {
            [digit @ b'0'..=b'9'] => Some(Some(usize::from(digit - b'0'))),
            _ => crate::parse_i64(line).map(|length| usize::try_from(length).ok()),
        };
        let (body_bytes, children) = match kind {
            b'$' | b'!' | b'=' => (length()?.map_or(0, |length| length + 2), 0),
            b'*' | b'~' | b'>' => (0, length()?.unwrap_or(0)),
            b'%' => (0, length()?.unwrap_or(0) * 2),
            // An attribute precedes the reply that it describes.
            b'|' => (0, length()?.unwrap_or(0) * 2 + 1),
            _ => (0, 0),
        };
        position = (position + line.len() + 3).checked_add(body_bytes)?;
        remaining = (remaining - 1).checked_add(children)?;
    }
    replies.split_at_checked(position)
}

/// A reply without its children.
enum Frame<'a> {
    /// The type byte and the rest of the line.
    Line(u8, &'a [u8]),
    /// The type byte and the counted bytes.
    Bulk(u8, &'a [u8]),
    /// The type byte and how many elements (or pairs) follow.
    Aggregate(u8, u64),
    Null,
}

impl<'a> Frame<'a> {
    /// Reads the frame at the start of `buffer`, with its length. Returns `None` if it is
    /// incomplete.
    fn read(buffer: &'a [u8]) -> Result<Option<(Frame<'a>, usize)>, ReplyError> {
        let Some((&kind, rest)) = buffer.split_first() else { return Ok(None) };
        if !b"+-:$*_,#(!=%~>|".contains(&kind) {
            return Err(ReplyError::UnknownType(kind));
        }
        let Some(end) = memchr::memchr(b'\r', &rest[..rest.len().min(LINE_BYTES_MAX)]) else {
            return if rest.len() < LINE_BYTES_MAX { Ok(None) } else { Err(Malformed(kind)) };
        };
        match rest.get(end + 1) {
            None => return Ok(None),
            Some(b'\n') => {}
            Some(_) => return Err(Malformed(kind)),
        }
        let (line, header_end) = (&rest[..end], end + 3);
        let frame = match kind {
            b'$' | b'!' | b'=' => {
                let Some(length) = parse_length(kind, line)? else {
                    return Ok(Some((Frame::Null, header_end)));
                };
                let body = &buffer[header_end..];
                let length = usize::try_from(length).map_err(|_| Malformed(kind))?;
                if body.len() < length.saturating_add(2) {
                    return Ok(None);
                }
                if &body[length..length + 2] != b"\r\n" {
                    return Err(Malformed(kind));
                }
                return Ok(Some((Frame::Bulk(kind, &body[..length]), header_end + length + 2)));
            }
            b'*' | b'%' | b'~' | b'>' | b'|' => match parse_length(kind, line)? {
                Some(count) => Frame::Aggregate(kind, count),
                None => Frame::Null,
            },
            b'_' => Frame::Null,
            _ => Frame::Line(kind, line),
        };
        Ok(Some((frame, header_end)))
    }

    /// How many replies belong to this one.
    fn child_count(&self) -> u64 {
        match *self {
            Frame::Aggregate(b'%', pairs) => pairs * 2,
            // The attributed reply follows the attributes.
            Frame::Aggregate(b'|', pairs) => pairs * 2 + 1,
            Frame::Aggregate(_, count) => count,
            _ => 0,
        }
    }
}

/// Parses the length of a bulk string or aggregate. Returns `None` for the RESP2 nulls `$-1` and
/// `*-1`.
fn parse_length(kind: u8, line: &[u8]) -> Result<Option<u64>, ReplyError> {
    match parse_i64(line) {
        Some(-1) if matches!(kind, b'$' | b'*') => Ok(None),
        // A quarter of the range leaves room to count keys and values of a map.
        Some(count @ 0..=0x3fff_ffff_ffff_ffff) => Ok(Some(count as u64)),
        _ => Err(Malformed(kind)),
    }
}

/// Builds the complete reply at the start of `rest`, and advances `rest` past it.
fn build_reply(rest: &mut &[u8]) -> Result<Reply, ReplyError> {
    let (frame, length) = Frame::read(rest)?.expect("the scanner saw the whole reply");
    *rest = &rest[length..];
    match frame {
        Frame::Null => Ok(Reply::Null),
        Frame::Line(kind, line) => build_line(kind, line),
        Frame::Bulk(b'!', bytes) => Ok(Reply::Error(lossy(bytes))),
        Frame::Bulk(b'=', bytes) => match bytes {
            [a, b, c, b':', text @ ..] => Ok(Reply::Verbatim(lossy(&[*a, *b, *c]), text.to_vec())),
            _ => Err(Malformed(b'=')),
        },
        Frame::Bulk(_, bytes) => Ok(Reply::Bulk(bytes.to_vec())),
        Frame::Aggregate(b'%', count) => Ok(Reply::Map(build_pairs(rest, count)?)),
        Frame::Aggregate(b'|', count) => {
            let attributes = build_pairs(rest, count)?;
            Ok(Reply::Attributed(attributes, Box::new(build_reply(rest)?)))
        }
        Frame::Aggregate(kind, count) => {
            let elements = (0..count).map(|_| build_reply(rest)).collect::<Result<_, _>>()?;
            Ok(match kind {
                b'~' => Reply::Set(elements),
                b'>' => Reply::Push(elements),
                _ => Reply::Array(elements),
            })
        }
    }
}

fn build_pairs(rest: &mut &[u8], count: u64) -> Result<Vec<(Reply, Reply)>, ReplyError> {
    (0..count).map(|_| Ok((build_reply(rest)?, build_reply(rest)?))).collect()
}

fn build_line(kind: u8, line: &[u8]) -> Result<Reply, ReplyError> {
    Ok(match (kind, line) {
        (b'+', _) => Reply::Simple(lossy(line)),
        (b'-', _) => Reply::Error(lossy(line)),
        (b':', _) => Reply::Integer(parse_i64(line).ok_or(Malformed(kind))?),
        (b',', b"nan") => Reply::Double(f64::NAN),
        (b',', _) => Reply::Double(parse_double(line).ok_or(Malformed(kind))?),
        (b'#', b"t") => Reply::Boolean(true),
        (b'#', b"f") => Reply::Boolean(false),
        (b'(', _) if is_whole_number(line) => Reply::BigNumber(lossy(line)),
        _ => return Err(Malformed(kind)),
    })
}

fn is_whole_number(line: &[u8]) -> bool {
    let digits = line.strip_prefix(b"-").unwrap_or(line);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
