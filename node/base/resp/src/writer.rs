//! Appends replies to a byte vector, in RESP2 or RESP3.

use alloc::vec::Vec;

use crate::number::DoubleText;

/// A buffer that has reached its limit grows by this much for elements that cannot be dropped.
const STEP_BEYOND_LIMIT_BYTES: usize = 4096;

/// The protocol version that a connection chose with `HELLO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, the default until a connection sends `HELLO 3`.
    #[default]
    Resp2,
    /// RESP3: maps, sets, doubles, booleans, nulls and pushes have types of their own.
    Resp3,
}

/// Writes replies; the caller decides when and where the bytes go.
#[derive(Debug)]
pub struct Writer<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// The size in bytes that `out` may not grow beyond.
    limit: usize,
    is_truncated: bool,
}

/// An aggregate whose length is not known yet. Pass it to [`Writer::close_array`],
/// [`Writer::close_map`] or [`Writer::close_set`].
#[derive(Clone, Copy, Debug)]
#[must_use = "an aggregate that is never closed leaves the reply without its header"]
pub struct Deferred {
    offset: usize,
}

impl<'a> Writer<'a> {
    /// A writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Writer { out, protocol, limit: usize::MAX, is_truncated: false }
    }

    /// Keeps the vector from growing beyond `limit` bytes. Elements that do not fit are dropped, so
    /// the caller must check [`Writer::is_truncated`] before it sends the reply.
    #[must_use]
    pub fn with_limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Lifts the limit, for a caller that reads the reply back and bounds its size itself.
    pub fn remove_limit(&mut self) {
        self.limit = usize::MAX;
    }

    /// Whether an element was dropped because of the limit. [`Writer::rewind`] resets it.
    #[inline]
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Bytes left before the limit.
    pub fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.out.len())
    }

    /// Ensures capacity for `bytes` more; false if that would exceed the limit.
    #[inline]
    fn reserve(&mut self, bytes: usize) -> bool {
        bytes <= self.out.capacity() - self.out.len() || self.grow(bytes)
    }

    #[cold]
    fn grow(&mut self, bytes: usize) -> bool {
        // A failed allocation is slow, so it is not repeated for every further element.
        if self.is_truncated || bytes > self.remaining() {
            self.is_truncated = true;
            return false;
        }
        let doubled = self.out.capacity().max(64).min(self.remaining());
        if self.out.try_reserve_exact(bytes.max(doubled)).is_ok() {
            return true;
        }
        // Without a limit the caller does not expect truncation.
        if self.limit == usize::MAX {
            self.out.reserve_exact(bytes);
            return true;
        }
        self.is_truncated = true;
        false
    }

    /// Ensures capacity for `bytes` more that are never dropped, such as the error that replaces a
    /// truncated reply. `Vec` itself would double a buffer that is at the limit, and abort the
    /// process if that fails.
    #[inline]
    fn reserve_beyond_limit(&mut self, bytes: usize) {
        if bytes > self.out.capacity() - self.out.len() {
            self.grow_beyond_limit(bytes);
        }
    }

    #[cold]
    fn grow_beyond_limit(&mut self, bytes: usize) {
        let step = self.out.capacity().max(64).min(self.remaining().max(STEP_BEYOND_LIMIT_BYTES));
        if self.out.try_reserve_exact(bytes.max(step)).is_err() {
            self.out.reserve_exact(bytes);
        }
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Switches the protocol version for the following replies, as `HELLO` does.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// True if the client speaks RESP3.
    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// Returns the current output length, for [`Writer::rewind`].
    pub fn mark(&self) -> usize {
        self.out.len()
    }

    /// Returns the bytes written since `mark`.
    pub fn written(&self, mark: usize) -> &[u8] {
        &self.out[mark..]
    }

    /// Discards everything written since `mark`, so that a partial reply can be replaced by an
    /// error.
    pub fn rewind(&mut self, mark: usize) {
        self.out.truncate(mark);
        if core::mem::take(&mut self.is_truncated) {
            // The buffer has grown to the limit for nothing.
            self.out.shrink_to_fit();
        }
    }

    /// Appends bytes that are RESP already.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.reserve_beyond_limit(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// A status reply; `text` has no line break.
    pub fn simple(&mut self, text: &str) {
        self.write_line(b'+', text.as_bytes());
    }

    /// An error reply: `text` begins with its code (`ERR …`). Line breaks become blanks, since
    /// client input may be quoted in it.
    pub fn error(&mut self, text: &str) {
        self.reserve_beyond_limit(text.len() + 3);
        self.out.push(b'-');
        self.out.extend(text.bytes().map(|b| if matches!(b, b'\r' | b'\n') { b' ' } else { b }));
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn integer(&mut self, value: i64) {
        self.write_header(b':', value);
    }

    /// A count as an integer reply.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.integer(value as i64);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if !self.reserve(bytes.len() + 16) {
            return;
        }
        append_header(self.out, b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer printed into a bulk string.
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// The null bulk string, or RESP3's null.
    pub fn null(&mut self) {
        if self.reserve(5) {
            self.out.extend_from_slice(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
        }
    }

    /// The null array, or RESP3's null.
    pub fn null_array(&mut self) {
        self.raw(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// `value`, or null.
    pub fn bulk_or_null(&mut self, value: Option<&[u8]>) {
        match value {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// A double: its own type in RESP3, a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        let text = DoubleText::new(value);
        if self.is_resp3() {
            self.write_line(b',', text.as_bytes());
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// A boolean: its own type in RESP3, 1 or 0 in RESP2.
    pub fn boolean(&mut self, value: bool) {
        if self.is_resp3() {
            self.raw(if value { b"#t\r\n" } else { b"#f\r\n" });
        } else {
            self.integer(i64::from(value));
        }
    }

    /// A text with a three-letter format (`txt`, `mkd`): its own type in RESP3, a bulk in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        debug_assert_eq!(format.len(), 3, "a verbatim format has three letters");
        if !self.reserve(text.len() + 20) {
            return;
        }
        if self.is_resp3() {
            self.write_header(b'=', text.len() as i64 + 4);
            self.out.extend_from_slice(format.as_bytes());
            self.out.push(b':');
            self.out.extend_from_slice(text);
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    /// The header of an array of `len` replies.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.write_header(b'*', len as i64);
    }

    /// The header of a map of `pairs` keys and values; twice as long an array in RESP2.
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3() {
            self.write_header(b'%', pairs as i64);
        } else {
            self.write_header(b'*', pairs as i64 * 2);
        }
    }

    /// The header of a set; an array in RESP2.
    pub fn set(&mut self, len: usize) {
        self.write_header(if self.is_resp3() { b'~' } else { b'*' }, len as i64);
    }

    /// The header of an out-of-band message; an array in RESP2.
    pub fn push(&mut self, len: usize) {
        self.write_header(if self.is_resp3() { b'>' } else { b'*' }, len as i64);
    }

    /// Starts an aggregate whose header is inserted when it is closed.
    pub fn open(&mut self) -> Deferred {
        Deferred { offset: self.out.len() }
    }

    /// Ends an array of `len` replies that was started with [`Writer::open`].
    pub fn close_array(&mut self, aggregate: Deferred, len: usize) {
        self.insert_header(aggregate, b'*', len);
    }

    /// Ends a map of `pairs` pairs that was started with [`Writer::open`].
    pub fn close_map(&mut self, aggregate: Deferred, pairs: usize) {
        if self.is_resp3() {
            self.insert_header(aggregate, b'%', pairs);
        } else {
            self.insert_header(aggregate, b'*', pairs * 2);
        }
    }

    /// Ends a set that was started with [`Writer::open`].
    pub fn close_set(&mut self, aggregate: Deferred, len: usize) {
        self.insert_header(aggregate, if self.is_resp3() { b'~' } else { b'*' }, len);
    }

    fn insert_header(&mut self, aggregate: Deferred, kind: u8, len: usize) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(len).as_bytes();
        let header = [&[kind], digits, b"\r\n"];
        if self.reserve(digits.len() + 3) {
            self.out.splice(aggregate.offset..aggregate.offset, header.concat());
        }
    }

    #[inline]
    fn write_header(&mut self, kind: u8, value: i64) {
        if !(0..100).contains(&value) {
            self.write_line(kind, itoa::Buffer::new().format(value).as_bytes());
        } else if self.reserve(4 + usize::from(value > 9)) {
            append_header(self.out, kind, value);
        }
    }

    #[inline]
    fn write_line(&mut self, kind: u8, text: &[u8]) {
        if self.reserve(text.len() + 3) {
            append_line(self.out, kind, text);
        }
    }
}

/// Appends a line with a number, which is usually a short length.
#[inline]
pub(crate) fn append_header(out: &mut Vec<u8>, kind: u8, number: i64) {
    let digit = |value: i64| b'0' + value as u8;
    match number {
        0..10 => out.extend_from_slice(&[kind, digit(number), b'\r', b'\n']),
        10..100 => {
            out.extend_from_slice(&[kind, digit(number / 10), digit(number % 10), b'\r', b'\n']);
        }
        _ => append_long_header(out, kind, number),
    }
}

#[inline(never)]
fn append_long_header(out: &mut Vec<u8>, kind: u8, number: i64) {
    append_line(out, kind, itoa::Buffer::new().format(number).as_bytes());
}

#[inline]
fn append_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_that_are_never_dropped_do_not_double_a_full_buffer() {
        const LIMIT: usize = 1 << 20;
        let elements: [fn(&mut Writer<'_>); 5] = [
            |reply| reply.error("OOM"),
            |reply| reply.ok(),
            |reply| reply.null_array(),
            |reply| reply.boolean(true),
            |reply| reply.raw(b":1\r\n"),
        ];
        for write in elements {
            let mut out = alloc::vec![0; LIMIT];
            let mut reply = Writer::new(&mut out, Protocol::Resp3).with_limit(LIMIT);
            reply.bulk(b"dropped");
            assert!(reply.is_truncated());
            reply.rewind(LIMIT);
            write(&mut reply);
            assert!(out.len() > LIMIT);
            assert!(out.capacity() < LIMIT + LIMIT / 16, "{}", out.capacity());
        }
    }
}
