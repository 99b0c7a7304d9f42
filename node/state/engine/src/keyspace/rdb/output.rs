//! Encodes RDB lengths and strings.

use alloc::vec::Vec;
use core::cell::Cell;

use super::lzf::Compressor;
use crate::types::Element;

/// Shorter strings are not worth compressing.
const COMPRESS_LEN_MIN: usize = 21;

/// The output grows by the size of a string above this length, instead of doubling.
const LONG_STRING_BYTES: usize = 1 << 20;
/// The room for the data that follows a long string.
const SPARE_BYTES: usize = 64 << 10;

/// Appends a length in its shortest form.
#[inline]
pub(crate) fn save_length(length: u64, out: &mut Vec<u8>) {
    match length {
        0..64 => out.push(length as u8),
        64..16384 => out.extend_from_slice(&(0x4000 | length as u16).to_be_bytes()),
        _ => match u32::try_from(length) {
            Ok(length) => save_length_32(length, out),
            Err(_) => save_length_64(length, out),
        },
    }
}

pub(super) fn save_length_32(length: u32, out: &mut Vec<u8>) {
    out.push(0x80);
    out.extend_from_slice(&length.to_be_bytes());
}

pub(super) fn save_length_64(length: u64, out: &mut Vec<u8>) {
    out.push(0x81);
    out.extend_from_slice(&length.to_be_bytes());
}

/// Appends a string, integer-encoded if it is a small number.
pub(crate) fn save_string(bytes: &[u8], out: &mut Vec<u8>) {
    Output::new(out, None).string(bytes);
}

/// Which servers must be able to read the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Uses all types and loses no data.
    #[default]
    Newest,
    /// Redis 7.0 and later, and Valkey. Omits field and member TTLs, idempotent producer state, and
    /// pending entries without an owner.
    Redis7,
}

/// Limits the output of one step of a snapshot, digest or export.
///
/// A step cannot split a key name, an element or a stream node. Data that would exceed the limit is
/// left out before it is copied, and the caller must then discard the output.
#[derive(Debug)]
pub(crate) struct StepLimit {
    bytes_max: usize,
    is_exceeded: Cell<bool>,
}

impl StepLimit {
    pub(crate) fn new(bytes_max: usize) -> Self {
        StepLimit { bytes_max, is_exceeded: Cell::new(false) }
    }

    /// Returns whether the output may grow to `bytes`. After one refusal, it always returns false.
    #[inline]
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        self.is_exceeded.set(self.is_exceeded() || bytes > self.bytes_max);
        !self.is_exceeded()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }
}

#[derive(Debug, Default)]
pub(crate) struct SaveOptions<'a> {
    /// Compresses long strings if present.
    pub(crate) compressor: Option<&'a mut Compressor>,
    pub(crate) dialect: Dialect,
    /// Collects the field TTLs that the dialect omits: field and expiration time in milliseconds.
    pub(crate) field_ttls: Option<&'a mut Vec<(Vec<u8>, u64)>>,
    pub(crate) limit: Option<&'a StepLimit>,
}

/// An RDB output buffer with its options.
#[derive(Debug)]
pub(crate) struct Output<'a> {
    pub(crate) bytes: &'a mut Vec<u8>,
    compressor: Option<&'a mut Compressor>,
    pub(super) dialect: Dialect,
    field_ttls: Option<&'a mut Vec<(Vec<u8>, u64)>>,
    limit: Option<&'a StepLimit>,
}

impl<'a> Output<'a> {
    pub(super) fn new(bytes: &'a mut Vec<u8>, compressor: Option<&'a mut Compressor>) -> Self {
        Self::with_options(bytes, SaveOptions { compressor, ..SaveOptions::default() })
    }

    pub(super) fn with_options(bytes: &'a mut Vec<u8>, options: SaveOptions<'a>) -> Self {
        let SaveOptions { compressor, dialect, field_ttls, limit } = options;
        Output { bytes, compressor, dialect, field_ttls, limit }
    }

    pub(super) fn with_limit(bytes: &'a mut Vec<u8>, limit: &'a StepLimit) -> Self {
        Self::with_options(bytes, SaveOptions { limit: Some(limit), ..SaveOptions::default() })
    }

    /// Returns whether `bytes` more may be appended; see [`StepLimit`].
    #[inline]
    pub(super) fn admits(&self, bytes: usize) -> bool {
        self.limit.is_none_or(|limit| limit.admits(self.bytes.len() + bytes))
    }

    /// Records a field TTL that the dialect omits.
    pub(super) fn record_omitted_ttl(&mut self, field: Element<'_>, expire_at_ms: Option<u64>) {
        if self.admits(0)
            && let (Some(field_ttls), Some(at_ms)) = (&mut self.field_ttls, expire_at_ms)
        {
            field_ttls.push((field.to_vec(), at_ms));
        }
    }

    /// Appends a length in its shortest form.
    #[inline]
    pub(crate) fn length(&mut self, length: u64) {
        save_length(length, self.bytes);
    }

    /// Appends a string, integer-encoded if it is a small number.
    #[inline]
    pub(super) fn string(&mut self, bytes: &[u8]) {
        self.element(Element::from_bytes(bytes));
    }

    /// Appends the text of an element.
    #[inline]
    pub(super) fn element(&mut self, element: Element<'_>) {
        match element {
            Element::Integer(value) => self.integer(value),
            Element::Bytes(bytes) => self.plain(bytes),
        }
    }

    /// Appends the text of an integer.
    pub(super) fn integer(&mut self, value: i64) {
        let [a, b, c, d, ..] = value.to_le_bytes();
        match value {
            -0x80..0x80 => self.bytes.extend_from_slice(&[0xc0, a]),
            -0x8000..0x8000 => self.bytes.extend_from_slice(&[0xc1, a, b]),
            -0x8000_0000..0x8000_0000 => self.bytes.extend_from_slice(&[0xc2, a, b, c, d]),
            _ => self.plain(itoa::Buffer::new().format(value).as_bytes()),
        }
    }

    /// Appends a string that is not the text of a small integer.
    #[inline]
    pub(super) fn plain(&mut self, bytes: &[u8]) {
        if !self.admits(bytes.len()) {
            return;
        }
        if bytes.len() >= COMPRESS_LEN_MIN
            && let Some(compressor) = &mut self.compressor
            && let Some(compressed) = compressor.compress(bytes)
        {
            return save_compressed(compressed, bytes.len(), self.bytes);
        }
        // In a buffer that holds mostly this string, the next byte would double the capacity.
        if bytes.len() > LONG_STRING_BYTES.max(self.bytes.len() / 2) {
            self.bytes.reserve_exact(bytes.len() + SPARE_BYTES);
        }
        self.length(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends a string whose contents `write` produces in place.
    pub(super) fn string_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        // Most lengths take two bytes.
        let text_start = start + 2;
        self.bytes.extend_from_slice(&[0; 2]);
        write(self.bytes);
        let len = self.bytes.len() - text_start;
        if len >= COMPRESS_LEN_MIN
            && let Some(compressor) = &mut self.compressor
            && let Some(compressed) = compressor.compress(&self.bytes[text_start..])
        {
            self.bytes.truncate(start);
            return save_compressed(compressed, len, self.bytes);
        }
        match len {
            0..64 => {
                self.bytes.copy_within(text_start.., start + 1);
                self.bytes.pop();
                self.bytes[start] = len as u8;
            }
            64..16384 => {
                self.bytes[start..text_start].copy_from_slice(&(0x4000 | len as u16).to_be_bytes());
            }
            _ => {
                let mut length = Vec::with_capacity(9);
                save_length(len as u64, &mut length);
                self.bytes.splice(start..text_start, length);
            }
        }
    }
}

fn save_compressed(compressed: &[u8], len: usize, out: &mut Vec<u8>) {
    out.push(0xc3);
    save_length(compressed.len() as u64, out);
    save_length(len as u64, out);
    out.extend_from_slice(compressed);
}
