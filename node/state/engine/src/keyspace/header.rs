//! The 64-bit header word of a keyspace entry. See [`super::layout`] for a diagram.

use super::usage;

/// Everything in an entry is aligned to and counted in words.
pub(super) const WORD_BYTES: usize = 8;

/// Maximum length of an inline string: the 12-bit length limit, less the alignment padding.
pub(super) const INLINE_MAX: usize = (1 << 12) - 1 - WORD_BYTES;

/// How an entry stores its value. The discriminants are never persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// A string stored after the key.
    Inline,
    /// An `i64`.
    Integer,
    /// A string in a separate allocation.
    HeapString,
    List,
    Set,
    SortedSet,
    Hash,
    /// Any type of [`crate::keyspace::boxed`].
    Boxed,
}

/// The header word of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header(pub(super) u64);

const KIND_MASK: u64 = 7;
/// The key is exempt from eviction.
const BLESSED_FLAG: u64 = 1 << 3;
/// The entry has a word for the expiration time.
const EXPIRY_FLAG: u64 = 1 << 4;
/// The key length exceeds 8 bits and has a word of its own.
const LONG_KEY_FLAG: u64 = 1 << 5;
/// The string was modified in place, so `OBJECT ENCODING` reports `raw`.
const RAW_FLAG: u64 = 1 << 6;
/// The snapshot mark, which tells whether the snapshot in progress has saved the entry; see
/// [`super::saving`].
const SNAPSHOT_MARK_FLAG: u64 = 1 << 7;
/// Position of the 24 bits of LRU/LFU metadata.
const ACCESS_SHIFT: u32 = 8;
const KEY_LEN_SHIFT: u32 = 32;
const INLINE_LEN_SHIFT: u32 = 40;
const INLINE_CAPACITY_SHIFT: u32 = 52;
/// Covers the inline length or the inline capacity, after shifting.
const INLINE_MASK: u64 = (1 << 12) - 1;

impl Header {
    /// Returns the header for an inline string with at least `capacity` bytes.
    pub(super) fn for_inline(key_len: usize, capacity: usize, has_expiry: bool) -> Header {
        let base = Self::new(Kind::Inline, key_len, 0, has_expiry);
        let used_bytes = base.key_offset() + key_len + capacity;
        let capacity = capacity + used_bytes.next_multiple_of(WORD_BYTES) - used_bytes;
        assert!(capacity as u64 <= INLINE_MASK, "inline capacity must fit in 12 bits");
        Header(base.0 | (capacity as u64) << INLINE_CAPACITY_SHIFT)
    }

    /// Returns the header for a value of `capacity` bytes, which must fit in 12 bits.
    pub(super) fn new(kind: Kind, key_len: usize, capacity: usize, has_expiry: bool) -> Header {
        let key_bits = match u8::try_from(key_len) {
            Ok(len) => u64::from(len) << KEY_LEN_SHIFT,
            Err(_) => LONG_KEY_FLAG,
        };
        let capacity_bits = (capacity as u64) << INLINE_CAPACITY_SHIFT;
        Header(kind as u64 | key_bits | capacity_bits | if has_expiry { EXPIRY_FLAG } else { 0 })
    }

    #[inline]
    pub(super) const fn kind(self) -> Kind {
        match self.0 & KIND_MASK {
            0 => Kind::Inline,
            1 => Kind::Integer,
            2 => Kind::HeapString,
            3 => Kind::List,
            4 => Kind::Set,
            5 => Kind::SortedSet,
            6 => Kind::Hash,
            _ => Kind::Boxed,
        }
    }

    /// Returns whether the key is exempt from eviction.
    #[inline]
    pub(super) const fn is_blessed(self) -> bool {
        self.0 & BLESSED_FLAG != 0
    }

    pub(super) const fn with_blessed(self, blessed: bool) -> Header {
        Header(if blessed { self.0 | BLESSED_FLAG } else { self.0 & !BLESSED_FLAG })
    }

    #[inline]
    pub(super) const fn has_expiry(self) -> bool {
        self.0 & EXPIRY_FLAG != 0
    }

    #[inline]
    pub(super) const fn has_long_key(self) -> bool {
        self.0 & LONG_KEY_FLAG != 0
    }

    pub(super) const fn is_raw(self) -> bool {
        self.0 & RAW_FLAG != 0
    }

    #[inline]
    pub(super) const fn access(self) -> u32 {
        (self.0 >> ACCESS_SHIFT) as u32 & usage::ACCESS_MASK
    }

    #[inline]
    pub(super) const fn short_key_len(self) -> usize {
        (self.0 >> KEY_LEN_SHIFT) as usize & 0xff
    }

    #[inline]
    pub(super) const fn inline_len(self) -> usize {
        ((self.0 >> INLINE_LEN_SHIFT) & INLINE_MASK) as usize
    }

    #[inline]
    pub(super) const fn inline_capacity(self) -> usize {
        (self.0 >> INLINE_CAPACITY_SHIFT) as usize
    }

    /// Returns whether a string of `len` bytes fits inline without wasting most of the capacity.
    #[inline]
    pub(super) const fn fits_inline(self, len: usize) -> bool {
        len <= self.inline_capacity() && len * 2 + 40 >= self.inline_capacity()
    }

    /// Returns the snapshot mark; see [`super::saving`].
    #[inline]
    pub(super) const fn snapshot_mark(self) -> bool {
        self.0 & SNAPSHOT_MARK_FLAG != 0
    }

    #[inline]
    pub(super) const fn with_snapshot_mark(self, mark: bool) -> Header {
        Header(if mark { self.0 | SNAPSHOT_MARK_FLAG } else { self.0 & !SNAPSHOT_MARK_FLAG })
    }

    pub(super) const fn with_expiry(self) -> Header {
        Header(self.0 | EXPIRY_FLAG)
    }

    pub(super) const fn with_raw(self, raw: bool) -> Header {
        Header(if raw { self.0 | RAW_FLAG } else { self.0 & !RAW_FLAG })
    }

    #[inline]
    pub(super) const fn with_access(self, access: u32) -> Header {
        Header(
            self.0 & !((usage::ACCESS_MASK as u64) << ACCESS_SHIFT)
                | (access as u64) << ACCESS_SHIFT,
        )
    }

    #[inline]
    pub(super) const fn with_inline_len(self, len: usize) -> Header {
        Header(self.0 & !(INLINE_MASK << INLINE_LEN_SHIFT) | (len as u64) << INLINE_LEN_SHIFT)
    }

    #[inline]
    pub(super) const fn key_offset(self) -> usize {
        WORD_BYTES * (1 + self.has_expiry() as usize + self.has_long_key() as usize)
    }

    /// The size of the allocation in bytes.
    #[inline]
    pub(super) const fn size(self, key_len: usize) -> usize {
        (self.key_offset() + key_len + self.inline_capacity()).next_multiple_of(WORD_BYTES)
    }
}
