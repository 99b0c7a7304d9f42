//! The header word of an entry. See [`super::layout`] for a diagram.

use super::usage;

/// Everything in an entry is aligned to and counted in words.
pub(super) const WORD: usize = 8;

/// Maximum length of an inline string: the 12-bit length limit, less the alignment padding.
pub(super) const INLINE_MAX: usize = (1 << 12) - 1 - WORD;

/// How an entry stores its value. The discriminants are never persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// A string stored after the key.
    Inline,
    /// An integer in the value word.
    Integer,
    /// A string in a separate allocation.
    Big,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// The header word of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header(pub(super) u64);

const KIND: u64 = 7;
const BLESSED: u64 = 1 << 3;
const EXPIRY: u64 = 1 << 4;
const LONG_KEY: u64 = 1 << 5;
const RAW: u64 = 1 << 6;
const MARK: u64 = 1 << 7;
const ACCESS: u32 = 8;
const KEY_LEN: u32 = 32;
const INLINE_LEN: u32 = 40;
const INLINE_CAPACITY: u32 = 52;
const INLINE_MASK: u64 = (1 << 12) - 1;

impl Header {
    /// Returns the header for an inline string with at least `capacity` bytes.
    pub(super) fn inline(key_len: usize, capacity: usize, expires: bool) -> Header {
        let bare = Self::common(Kind::Inline, key_len, expires);
        let used = bare.key_offset() + key_len + capacity;
        let capacity = capacity + used.next_multiple_of(WORD) - used;
        assert!(capacity as u64 <= INLINE_MASK, "inline capacity must fit in 12 bits");
        Header(bare.0 | (capacity as u64) << INLINE_CAPACITY)
    }

    /// The header of an entry with a value word.
    pub(super) fn word(kind: Kind, key_len: usize, expires: bool) -> Header {
        Self::common(kind, key_len, expires)
    }

    fn common(kind: Kind, key_len: usize, expires: bool) -> Header {
        let key = match u8::try_from(key_len) {
            Ok(len) => u64::from(len) << KEY_LEN,
            Err(_) => LONG_KEY,
        };
        Header(kind as u64 | key | if expires { EXPIRY } else { 0 })
    }

    #[inline]
    pub(super) const fn kind(self) -> Kind {
        match self.0 & KIND {
            0 => Kind::Inline,
            1 => Kind::Integer,
            2 => Kind::Big,
            3 => Kind::List,
            4 => Kind::Set,
            5 => Kind::SortedSet,
            6 => Kind::Hash,
            _ => Kind::Stream,
        }
    }

    /// Returns whether the key is exempt from eviction.
    #[inline]
    pub(super) const fn is_blessed(self) -> bool {
        self.0 & BLESSED != 0
    }

    pub(super) const fn with_blessed(self, blessed: bool) -> Header {
        Header(if blessed { self.0 | BLESSED } else { self.0 & !BLESSED })
    }

    #[inline]
    pub(super) const fn has_expiry(self) -> bool {
        self.0 & EXPIRY != 0
    }

    #[inline]
    pub(super) const fn has_long_key(self) -> bool {
        self.0 & LONG_KEY != 0
    }

    pub(super) const fn is_raw(self) -> bool {
        self.0 & RAW != 0
    }

    #[inline]
    pub(super) const fn access(self) -> u32 {
        (self.0 >> ACCESS) as u32 & usage::MASK
    }

    #[inline]
    pub(super) const fn short_key_len(self) -> usize {
        (self.0 >> KEY_LEN) as usize & 0xff
    }

    #[inline]
    pub(super) const fn inline_len(self) -> usize {
        ((self.0 >> INLINE_LEN) & INLINE_MASK) as usize
    }

    #[inline]
    pub(super) const fn inline_capacity(self) -> usize {
        (self.0 >> INLINE_CAPACITY) as usize
    }

    /// Returns whether a string of `len` bytes fits inline without wasting most of the capacity.
    #[inline]
    pub(super) const fn fits(self, len: usize) -> bool {
        len <= self.inline_capacity() && len * 2 + 40 >= self.inline_capacity()
    }

    /// Returns the snapshot mark; see [`super::saving`].
    #[inline]
    pub(super) const fn mark(self) -> bool {
        self.0 & MARK != 0
    }

    #[inline]
    pub(super) const fn with_mark(self, mark: bool) -> Header {
        Header(if mark { self.0 | MARK } else { self.0 & !MARK })
    }

    pub(super) const fn with_expiry(self) -> Header {
        Header(self.0 | EXPIRY)
    }

    pub(super) const fn with_raw(self, raw: bool) -> Header {
        Header(if raw { self.0 | RAW } else { self.0 & !RAW })
    }

    #[inline]
    pub(super) const fn with_access(self, record: u32) -> Header {
        Header(self.0 & !((usage::MASK as u64) << ACCESS) | (record as u64) << ACCESS)
    }

    #[inline]
    pub(super) const fn with_inline_len(self, len: usize) -> Header {
        Header(self.0 & !(INLINE_MASK << INLINE_LEN) | (len as u64) << INLINE_LEN)
    }

    /// Returns the byte offset of the value word, for kinds that have one.
    #[inline]
    pub(super) const fn value_word_offset(self) -> usize {
        WORD * (1 + self.has_expiry() as usize + self.has_long_key() as usize)
    }

    #[inline]
    pub(super) const fn key_offset(self) -> usize {
        let has_word = self.0 & KIND != Kind::Inline as u64;
        self.value_word_offset() + WORD * has_word as usize
    }

    /// The size of the allocation in bytes.
    #[inline]
    pub(super) const fn size(self, key_len: usize) -> usize {
        (self.key_offset() + key_len + self.inline_capacity()).next_multiple_of(WORD)
    }
}
