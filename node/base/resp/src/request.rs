//! Parses client requests.
//!
//! ```text
//! *2\r\n $3\r\n GET\r\n $1\r\n a\r\n     a multibulk request: a count, then length-prefixed arguments
//! GET a\r\n                              an inline request: space-separated arguments
//! ```
//!
//! A request may arrive in any number of reads. The parser keeps its position, so each argument is
//! examined once.

use alloc::format;
use alloc::vec::Vec;

use crate::number::parse_i64;
use crate::writer::append_header;

/// Where one argument lies in the buffer that was parsed, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// Offset of the first byte.
    pub start: u32,
    /// Length; zero for an empty argument.
    pub len: u32,
}

impl Span {
    /// The bytes of `buffer` that this span covers.
    #[inline]
    pub fn of(self, buffer: &[u8]) -> &[u8] {
        &buffer[self.start as usize..self.start as usize + self.len as usize]
    }
}

/// Request limits before authentication.
const UNAUTHENTICATED_ARGUMENTS_MAX: i64 = 10;
const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16 * 1024;

/// Size limits on requests. Exceeding one is a protocol error.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `proto-max-bulk-len`: the longest argument, in bytes.
    pub bulk_bytes_max: u32,
    /// The most arguments of one request (Redis: 1024 * 1024, or `INT_MAX` from 7.0).
    pub arguments_max: u32,
    /// The longest inline request or length line, in bytes (Redis: 64 KiB).
    pub line_bytes_max: u32,
    /// If false, a request may have at most 10 arguments of 16 KiB each.
    pub authenticated: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            bulk_bytes_max: 512 * 1024 * 1024,
            arguments_max: i32::MAX as u32,
            line_bytes_max: 64 * 1024,
            authenticated: true,
        }
    }
}

/// A malformed request. The server sends the error and closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The `*` line is longer than the line limit.
    #[error("Protocol error: too big mbulk count string")]
    LongCountLine,
    /// The argument count is not a number in range.
    #[error("Protocol error: invalid multibulk length")]
    InvalidCount,
    /// More than ten arguments before authentication.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// A `$` line is longer than the line limit.
    #[error("Protocol error: too big bulk count string")]
    LongLengthLine,
    /// Something other than `$` where an argument should begin.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
    /// The argument's length is not a number in range.
    #[error("Protocol error: invalid bulk length")]
    InvalidLength,
    /// More than 16 KiB in one argument before authentication.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedLength,
    /// An inline request without an end within the line limit.
    #[error("Protocol error: too big inline request")]
    LongInline,
    /// An inline request with a quote that is never closed.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

impl ProtocolError {
    /// Appends the error reply that Redis sends before it closes the connection. Unlike the text,
    /// it quotes an unexpected byte raw.
    pub fn write_reply(self, out: &mut Vec<u8>) {
        if let Self::ExpectedBulk(found) = self {
            let found = if matches!(found, b'\r' | b'\n') { b' ' } else { found };
            out.extend_from_slice(b"-ERR Protocol error: expected '$', got '");
            out.extend_from_slice(&[found, b'\'', b'\r', b'\n']);
        } else {
            out.extend_from_slice(format!("-ERR {self}\r\n").as_bytes());
        }
    }
}

/// The result of parsing the head of the buffer with [`RequestParser::next`]. `consumed` is the
/// length of the request in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A multibulk request: its spans lie in the buffer that was passed in, which it occupies up to
    /// `consumed` bytes from where parsing began.
    Command { consumed: usize },
    /// An inline request: unquoting changed the bytes, so its spans lie in the `inline_args`
    /// vector.
    Inline { consumed: usize },
    /// An empty request (`*0`, a blank line), which gets no reply.
    Empty { consumed: usize },
    /// The request is incomplete. Call again with the same start and more bytes.
    Incomplete,
}

/// An incremental request parser. Use one per connection, because a request may span reads.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// Arguments still expected in the current request; `None` between requests.
    remaining_args: Option<u32>,
    /// Parse position relative to the start of the current request.
    position: usize,
}

impl RequestParser {
    /// True while a request has begun and not ended.
    pub fn is_inside_request(&self) -> bool {
        self.remaining_args.is_some()
    }

    /// Looks for one request at the start of `buffer`.
    ///
    /// `spans` receives the arguments. After `Incomplete`, the caller must leave `spans` unchanged
    /// and pass the same bytes again, followed by more. `inline_args` receives the unquoted bytes
    /// of an inline request.
    ///
    /// # Errors
    /// [`ProtocolError`], after which the connection has to be closed.
    #[inline]
    pub fn next(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
        inline_args: &mut Vec<u8>,
    ) -> Result<Parsed, ProtocolError> {
        if self.remaining_args.is_none()
            && let Some(consumed) = parse_short_request(buffer, limits, spans)
        {
            return Ok(Parsed::Command { consumed });
        }
        self.next_incrementally(buffer, limits, spans, inline_args)
    }

    #[inline(never)]
    fn next_incrementally(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
        inline_args: &mut Vec<u8>,
    ) -> Result<Parsed, ProtocolError> {
        if self.remaining_args.is_none() {
            match buffer.first() {
                None => return Ok(Parsed::Incomplete),
                Some(b'*') => {}
                Some(_) => return parse_inline(buffer, limits, spans, inline_args),
            }
            let Some((count, line_end)) = parse_count_line(buffer, limits)? else {
                return Ok(Parsed::Incomplete);
            };
            spans.clear();
            if count == 0 {
                return Ok(Parsed::Empty { consumed: line_end });
            }
            self.remaining_args = Some(count);
            self.position = line_end;
        }
        self.parse_arguments(buffer, limits, spans)
    }

    fn parse_arguments(
        &mut self,
        buffer: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        let mut remaining = self.remaining_args.expect("only called inside a request");
        while remaining > 0 {
            let Some((length, start)) = parse_length_line(buffer, self.position, limits)? else {
                self.remaining_args = Some(remaining);
                return Ok(Parsed::Incomplete);
            };
            let end = start + length as usize;
            if buffer.len() < end + 2 {
                self.remaining_args = Some(remaining);
                return Ok(Parsed::Incomplete);
            }
            spans.push(Span { start: start as u32, len: length });
            self.position = end + 2;
            remaining -= 1;
        }
        let consumed = self.position;
        *self = RequestParser::default();
        Ok(Parsed::Command { consumed })
    }
}

/// The fast path for a complete request of up to 99 arguments of up to 999 bytes, which is within the
/// limit on bytes before authentication. Returns its length, or `None` for any other input.
#[inline(always)]
#[expect(clippy::inline_always, reason = "measured: it runs for every request")]
fn parse_short_request(buffer: &[u8], limits: &Limits, spans: &mut Vec<Span>) -> Option<usize> {
    let digit = |byte: u8| u32::from(byte - b'0');
    let (count, mut position) = match *buffer.first_chunk()? {
        [b'*', a @ b'1'..=b'9', b'\r', _] => (digit(a), 4),
        [b'*', a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r'] if limits.authenticated => {
            (digit(a) * 10 + digit(b), 5)
        }
        _ => return None,
    };
    if limits.arguments_max < count || limits.bulk_bytes_max < 999 {
        return None;
    }
    spans.clear();
    for _ in 0..count {
        // The shortest argument is `$0\r\n\r\n`.
        let (len, line_bytes) = match *buffer.get(position as usize..position as usize + 6)? {
            [b'$', a @ b'0'..=b'9', b'\r', ..] => (digit(a), 4),
            [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', ..] => (digit(a) * 10 + digit(b), 5),
            [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _] => {
                (digit(a) * 100 + digit(b) * 10 + digit(c), 6)
            }
            _ => return None,
        };
        spans.push(Span { start: position + line_bytes, len });
        position += line_bytes + len + 2;
    }
    Some(position as usize).filter(|end| *end <= buffer.len())
}

/// Reads `*<count>\r\n` at the start of `buffer`. Returns the count and the offset after the line.
#[inline]
fn parse_count_line(buffer: &[u8], limits: &Limits) -> Result<Option<(u32, usize)>, ProtocolError> {
    let (count, length) = match parse_number_fast(&buffer[1..]) {
        Some((count, length)) => (i64::from(count), length),
        None => match parse_number_line(&buffer[1..], limits) {
            NumberLine::Incomplete => return Ok(None),
            NumberLine::TooLong => return Err(ProtocolError::LongCountLine),
            NumberLine::Complete { number, length } => {
                (number.ok_or(ProtocolError::InvalidCount)?, length)
            }
        },
    };
    if count > i64::from(limits.arguments_max) {
        return Err(ProtocolError::InvalidCount);
    }
    if count > UNAUTHENTICATED_ARGUMENTS_MAX && !limits.authenticated {
        return Err(ProtocolError::UnauthenticatedCount);
    }
    Ok(Some((count.max(0) as u32, 1 + length)))
}

/// Reads `$<length>\r\n` at `offset`. Returns the length and the offset after the line.
#[inline]
fn parse_length_line(
    buffer: &[u8],
    offset: usize,
    limits: &Limits,
) -> Result<Option<(u32, usize)>, ProtocolError> {
    let Some((&first, digits)) = buffer.get(offset..).and_then(<[u8]>::split_first) else {
        return Ok(None);
    };
    let (bytes, length) = match parse_number_fast(digits) {
        Some((bytes, length)) if first == b'$' => (i64::from(bytes), length),
        _ if first == b'\r' && !digits.is_empty() => {
            return Err(ProtocolError::ExpectedBulk(first));
        }
        // Like Redis, check the first byte only once the line is complete.
        _ => match parse_number_line(digits, limits) {
            NumberLine::Incomplete => return Ok(None),
            NumberLine::TooLong => return Err(ProtocolError::LongLengthLine),
            NumberLine::Complete { .. } if first != b'$' => {
                return Err(ProtocolError::ExpectedBulk(first));
            }
            NumberLine::Complete { number, length } => {
                (number.ok_or(ProtocolError::InvalidLength)?, length)
            }
        },
    };
    if bytes < 0 || bytes > i64::from(limits.bulk_bytes_max) {
        return Err(ProtocolError::InvalidLength);
    }
    if bytes > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
        return Err(ProtocolError::UnauthenticatedLength);
    }
    // Spans count in 32 bits; `client-query-buffer-limit` ends a request long before.
    let start = offset + 1 + length;
    if start as u64 + bytes as u64 > u64::from(u32::MAX) {
        return Err(ProtocolError::InvalidLength);
    }
    Ok(Some((bytes as u32, start)))
}

/// The fast path for what every client sends: up to nine digits, no leading zero, and two bytes
/// that end the line. Returns the number and the length of the line, or `None` for any other or
/// incomplete input.
#[inline(always)]
#[expect(clippy::inline_always, reason = "measured: it runs for every request")]
fn parse_number_fast(line: &[u8]) -> Option<(u32, usize)> {
    let mut number = 0;
    for (digits, &byte) in line.iter().take(10).enumerate() {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            let is_canonical = byte == b'\r' && (digits == 1 || (digits > 1 && line[0] != b'0'));
            return (is_canonical && line.len() > digits + 1).then_some((number, digits + 2));
        }
        if digits == 9 {
            break;
        }
        number = number * 10 + u32::from(digit);
    }
    None
}

/// The result of parsing a length line on the slow path.
enum NumberLine {
    Incomplete,
    TooLong,
    /// `number` is `None` if it is invalid. `length` includes the line ending.
    Complete {
        number: Option<i64>,
        length: usize,
    },
}

/// Reads a line up to its carriage return. Like Redis, skips the next byte without checking it.
#[cold]
fn parse_number_line(line: &[u8], limits: &Limits) -> NumberLine {
    // The limit includes the type byte before the number. A line is rejected as soon as it exceeds
    // the limit, however the input was split into reads.
    let window = &line[..line.len().min(limits.line_bytes_max as usize)];
    match memchr::memchr(b'\r', window) {
        None if line.len() >= limits.line_bytes_max as usize => NumberLine::TooLong,
        None => NumberLine::Incomplete,
        Some(end) if line.len() < end + 2 => NumberLine::Incomplete,
        Some(end) => NumberLine::Complete { number: parse_i64(&line[..end]), length: end + 2 },
    }
}

fn parse_inline(
    buffer: &[u8],
    limits: &Limits,
    spans: &mut Vec<Span>,
    inline_args: &mut Vec<u8>,
) -> Result<Parsed, ProtocolError> {
    let window = limits.line_bytes_max as usize + 1;
    let Some(end) = memchr::memchr(b'\n', &buffer[..buffer.len().min(window)]) else {
        return if buffer.len() >= window {
            Err(ProtocolError::LongInline)
        } else {
            Ok(Parsed::Incomplete)
        };
    };
    let text = buffer[..end].strip_suffix(b"\r").unwrap_or(&buffer[..end]);
    spans.clear();
    inline_args.clear();
    crate::split_args::split(text, spans, inline_args)?;
    let consumed = end + 1;
    Ok(if spans.is_empty() { Parsed::Empty { consumed } } else { Parsed::Inline { consumed } })
}

/// Appends a command as a multibulk request, the form in which it enters a log entry.
pub fn encode_command<'a, I>(out: &mut Vec<u8>, arguments: I)
where
    I: ExactSizeIterator<Item = &'a [u8]>,
{
    append_header(out, b'*', arguments.len() as i64);
    for argument in arguments {
        append_header(out, b'$', argument.len() as i64);
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_path_agrees_with_the_incremental_parser() {
        let (mut request, limits) = (Vec::new(), Limits::default());
        encode_command(
            &mut request,
            [0, 9, 10, 99, 100].map(|len| &[b'1'; 100][..len]).into_iter(),
        );
        assert_eq!(parse_short_request(&request, &limits, &mut Vec::new()), Some(request.len()));
        let check = |input: &[u8]| {
            let (mut fast, mut spans) = (Vec::new(), Vec::new());
            let Some(consumed) = parse_short_request(input, &limits, &mut fast) else { return };
            let parsed = RequestParser::default().next_incrementally(
                input,
                &limits,
                &mut spans,
                &mut Vec::new(),
            );
            assert_eq!(
                (parsed, spans),
                (Ok(Parsed::Command { consumed }), fast),
                "{}",
                input.escape_ascii()
            );
        };
        for position in 0..request.len() {
            check(&request[..position]);
            for byte in *b"*$-019/:\r\n" {
                let mut mutated = request.repeat(2);
                mutated[position] = byte;
                check(&mutated);
            }
        }
    }
}
