//! The memory layout of an entry: key, expiration time and value in one allocation.
//!
//! ```text
//! size  field                                                   present
//! 8     header word                                             always
//! 8     expiration time in Unix milliseconds, or u64::MAX       if the key has ever had one
//! 8     key length                                              if it is at least 256 bytes
//! ..    key                                                     always
//! ..    value, and padding to a multiple of eight bytes         always
//!
//! size  value
//! ..    an inline string
//! 8     an integer
//! 8     a pointer to a big string or a boxed type, aligned
//! 16    a list, set, sorted set or hash, aligned; it points to its elements
//!
//! header fields and their widths in bits, from the lowest bit:
//!   kind 3 │ blessed 1 │ has expiry 1 │ long key 1 │ raw 1 │ mark 1 │ access 24 │ key length 8
//!   │ length of the inline value 12 │ inline capacity 12
//! ```
//!
//! The flags: *blessed* exempts the key from eviction, *mark* tells whether the snapshot in
//! progress has saved the entry, and *access* is the LRU/LFU metadata.
//!
//! A table holds only the 8-byte pointer, so a lookup costs one cache miss for the entry. The
//! pointer's spare bits hold an approximate expiration time ([`super::expiry_hint`]). A small value
//! is overwritten in place by one of similar size. A string that was modified in place is *raw* in
//! `OBJECT ENCODING`. Once it grows beyond a few kilobytes it moves to a separate vector.
//!
//! The invariants of the `unsafe` code:
//!
//! - `Entry::ptr` owns an 8-byte-aligned allocation of `Header::size` bytes that starts with a
//!   valid header.
//! - The words that the header declares are initialized, and so are the key and value bytes.
//! - Unless it is an inline string, the value has the type that its kind names, or a box of it for
//!   `Boxed`. The inline capacity is the size of that type.
//! - No reference to the header word is ever created, so it may be written through a shared entry.
//!   An entry is therefore `Send` but not `Sync`.
#![allow(unsafe_code, reason = "this module implements the raw memory layout of entries")]

use alloc::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::ptr::{self, NonNull};
use core::{fmt, slice};

use quoris_types::size_class;

use super::expiry_hint::ExpiryHint;
use super::header::{Header, INLINE_MAX, Kind, WORD_BYTES};
use super::rank::EvictionRank;
use super::tagged_ptr::TaggedPtr;
use super::usage;
use super::value::{Collection, Content, StringRef, StringValue, Value, ValueMut, ValueRef};
use crate::keyspace::boxed::Boxed;
use crate::types::{Hash, List, Set, SortedSet};

/// Value of the expiry word for a key without a TTL.
const NO_EXPIRY: u64 = u64::MAX;

/// How much of an entry a lookup is expected to read.
const LOOKUP_BYTES: usize = 56;

/// Up to this length, a growing string stays inline with doubled capacity.
const GROW_INLINE_MAX: usize = INLINE_MAX / 2;

/// The capacity of a string that has grown to `len` bytes: one of four sizes per doubling. These
/// are the size classes of jemalloc, so the spare capacity takes no additional memory, and all
/// replicas can tell from the lengths alone what a write allocates.
pub(crate) fn string_capacity(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 8).max(1))
}

/// An `i64` that follows the key without padding.
type Integer = [u8; 8];

/// A string that is too long to be inline.
type HeapString = Box<Vec<u8>>;

// Every key of these types pays for their size.
const _: () = assert!(size_of::<(List, Set, SortedSet, Hash)>() == 4 * 2 * WORD_BYTES);

/// One key with its expiry and value.
pub struct Entry {
    ptr: TaggedPtr,
    /// The entry owns collections.
    owned: PhantomData<Value>,
}

// SAFETY: an entry owns everything that it points to, and all of that is `Send`.
unsafe impl Send for Entry where Value: Send {}

impl Entry {
    pub fn new(key: &[u8], content: Content<'_>, expire_at_ms: Option<u64>) -> Self {
        let mut entry = match content {
            Content::String(StringRef::Integer(value)) => {
                Self::with_typed(key, Kind::Integer, value.to_ne_bytes(), expire_at_ms.is_some())
            }
            Content::String(StringRef::Bytes(bytes)) => {
                Self::with_bytes(key, bytes, bytes.len(), expire_at_ms.is_some())
            }
            Content::Owned(value) => Self::with_value(key, value, expire_at_ms.is_some()),
        };
        entry.set_expiry(expire_at_ms);
        entry
    }

    fn with_value(key: &[u8], value: Value, has_expiry: bool) -> Self {
        match value {
            Value::String(StringValue::Integer(value)) => {
                Self::with_typed(key, Kind::Integer, value.to_ne_bytes(), has_expiry)
            }
            Value::String(StringValue::Bytes(bytes)) if bytes.len() <= INLINE_MAX => {
                Self::with_bytes(key, &bytes, bytes.len(), has_expiry)
            }
            Value::String(StringValue::Bytes(bytes)) => {
                Self::with_typed(key, Kind::HeapString, Box::new(bytes), has_expiry)
            }
            Value::List(list) => Self::with_typed(key, Kind::List, list, has_expiry),
            Value::Set(set) => Self::with_typed(key, Kind::Set, set, has_expiry),
            Value::SortedSet(set) => Self::with_typed(key, Kind::SortedSet, set, has_expiry),
            Value::Hash(hash) => Self::with_typed(key, Kind::Hash, hash, has_expiry),
            Value::Boxed(boxed) => Self::with_typed(key, Kind::Boxed, boxed, has_expiry),
        }
    }

    /// Creates an entry with an inline string of the given capacity, or with a vector if `bytes` is
    /// too long.
    fn with_bytes(key: &[u8], bytes: &[u8], capacity: usize, has_expiry: bool) -> Self {
        if bytes.len() > INLINE_MAX {
            let bytes = Box::new(bytes.to_vec());
            return Self::with_typed(key, Kind::HeapString, bytes, has_expiry);
        }
        let mut entry = Self::allocate(Header::for_inline(key.len(), capacity, has_expiry), key);
        entry.write_inline(bytes);
        entry
    }

    /// Creates an entry with a value of the type that `kind` names.
    fn with_typed<T>(key: &[u8], kind: Kind, value: T, has_expiry: bool) -> Self {
        const { assert!(size_of::<T>().is_multiple_of(WORD_BYTES)) };
        const { assert!(align_of::<T>() <= WORD_BYTES) };
        let entry = Self::allocate(Header::new(kind, key.len(), size_of::<T>(), has_expiry), key);
        // SAFETY: the entry ends at a multiple of eight bytes, so an aligned `T` fits after the key.
        unsafe { entry.value_ptr::<T>().write(value) };
        entry
    }

    /// Allocates an entry and initializes everything except its value, which the caller must write
    /// before the entry is read or dropped.
    fn allocate(header: Header, key: &[u8]) -> Self {
        let layout = layout_of(header, key.len());
        // SAFETY: the size is at least that of the header.
        let Some(allocation) = NonNull::new(unsafe { alloc(layout) }) else {
            handle_alloc_error(layout)
        };
        let entry = Entry { ptr: TaggedPtr::new(allocation.cast()), owned: PhantomData };
        // SAFETY: the allocation is as large as the header says, for this key and these words.
        unsafe {
            entry.ptr.get().write(header.0);
            if header.has_expiry() {
                entry.ptr.get().add(1).write(NO_EXPIRY);
            }
            if header.has_long_key() {
                let word = 1 + usize::from(header.has_expiry());
                entry.ptr.get().add(word).write(key.len() as u64);
            }
            ptr::copy_nonoverlapping(key.as_ptr(), entry.byte_ptr(header.key_offset()), key.len());
        }
        entry
    }

    #[inline]
    fn header(&self) -> Header {
        // SAFETY: an entry begins with its header.
        Header(unsafe { self.ptr.get().read() })
    }

    #[inline]
    fn set_header(&self, header: Header) {
        // SAFETY: an entry begins with its header, and no reference to that word exists (module
        // invariant).
        unsafe { self.ptr.get().write(header.0) }
    }

    /// The address of a byte of the entry, for prefetching or for access within bounds.
    #[inline]
    pub(super) fn byte_ptr(&self, offset: usize) -> *mut u8 {
        self.ptr.get().cast::<u8>().wrapping_add(offset)
    }

    /// The address of a value that is not an inline string.
    #[inline]
    fn value_ptr<T>(&self) -> *mut T {
        let mask = align_of::<T>() - 1;
        self.byte_ptr((self.inline_offset() + mask) & !mask).cast()
    }

    #[inline]
    fn key_len(&self) -> usize {
        let header = self.header();
        if !header.has_long_key() {
            return header.short_key_len();
        }
        // SAFETY: the long-key flag guarantees that this word exists.
        unsafe { self.ptr.get().add(1 + usize::from(header.has_expiry())).read() as usize }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        // SAFETY: the key's bytes are initialized and never written while the entry lives.
        unsafe { slice::from_raw_parts(self.byte_ptr(self.header().key_offset()), self.key_len()) }
    }

    /// Compares a short key in words. `memcmp` loads a whole vector, and would wait for the next cache
    /// line even if the entry ends before it.
    #[inline]
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        fn has_same_ends<const N: usize>(first: &[u8], second: &[u8]) -> bool {
            first.first_chunk::<N>() == second.first_chunk()
                && first.last_chunk::<N>() == second.last_chunk()
        }
        let own = self.key();
        match key.len() {
            len if len != own.len() => false,
            4..8 => has_same_ends::<4>(own, key),
            8..16 => has_same_ends::<8>(own, key),
            16..=32 => has_same_ends::<16>(own, key),
            _ => own == key,
        }
    }

    /// Returns the expiration time in milliseconds since the Unix epoch.
    #[inline]
    pub fn expire_at_ms(&self) -> Option<u64> {
        if !self.header().has_expiry() {
            return None;
        }
        // SAFETY: the expiry flag guarantees that this word exists.
        Some(unsafe { self.ptr.get().add(1).read() }).filter(|&at_ms| at_ms != NO_EXPIRY)
    }

    /// Sets or clears the expiry.
    #[inline]
    pub(super) fn set_expiry(&mut self, expire_at_ms: Option<u64>) {
        if expire_at_ms.is_some() && !self.header().has_expiry() {
            self.reallocate_with_header(self.header().with_expiry());
        }
        if self.header().has_expiry() {
            // SAFETY: the expiry flag guarantees that this word exists.
            unsafe { self.ptr.get().add(1).write(expire_at_ms.unwrap_or(NO_EXPIRY)) }
        }
        self.refresh_expiry_hint();
    }

    /// Recomputes the expiry hint and returns [`Entry::earliest_expiry_ms`].
    #[inline]
    pub(super) fn refresh_expiry_hint(&mut self) -> Option<u64> {
        let earliest_expiry_ms = self.earliest_expiry_ms();
        self.set_expiry_hint(ExpiryHint::at(earliest_expiry_ms));
        earliest_expiry_ms
    }

    /// Returns the earliest expiration time of the key or any of its elements.
    #[inline]
    pub(super) fn earliest_expiry_ms(&self) -> Option<u64> {
        match (self.expire_at_ms(), self.earliest_element_expiry_ms()) {
            (Some(key), Some(field)) => Some(key.min(field)),
            (key, field) => key.or(field),
        }
    }

    /// Returns the expiry hint without reading the entry's memory.
    #[inline]
    pub(super) fn expiry_hint(&self) -> ExpiryHint {
        self.ptr.expiry_hint()
    }

    /// Returns whether the key or an element has a TTL, without reading the entry's memory.
    #[inline]
    pub(super) fn has_expiry_hint(&self) -> bool {
        self.expiry_hint() != ExpiryHint::at(None)
    }

    /// Prefetches the entry's first cache line.
    #[inline]
    pub(crate) fn prefetch(&self) {
        super::prefetch(self.ptr.get());
    }

    /// Prefetches the header, a key of typical length and the start of the value.
    #[inline]
    pub(super) fn prefetch_for_lookup(&self) {
        self.prefetch();
        super::prefetch(self.byte_ptr(LOOKUP_BYTES - 1));
    }

    #[inline]
    pub(super) fn set_expiry_hint(&mut self, hint: ExpiryHint) {
        self.ptr.set_expiry_hint(hint);
    }

    /// Moves the entry, and optionally its collection, to new allocations without changing its
    /// contents.
    pub(super) fn reallocate(&mut self, with_collection: bool) {
        let (expire_at_ms, rank) = (self.expire_at_ms(), self.rank());
        self.reallocate_with_header(self.header());
        self.set_expiry(expire_at_ms);
        self.set_rank(rank);
        // SAFETY: the kind says what the value is.
        unsafe {
            match self.header().kind() {
                Kind::List if with_collection => self.reallocate_collection::<List>(),
                Kind::Set if with_collection => self.reallocate_collection::<Set>(),
                Kind::SortedSet if with_collection => self.reallocate_collection::<SortedSet>(),
                Kind::Hash if with_collection => self.reallocate_collection::<Hash>(),
                Kind::Boxed if with_collection => (*self.value_ptr::<Box<Boxed>>()).0.defragment(),
                _ => {}
            }
        }
    }

    /// # Safety
    /// The value must be a `T`.
    unsafe fn reallocate_collection<T: Clone>(&mut self) {
        // SAFETY: the caller guarantees the type.
        let collection = unsafe { &mut *self.value_ptr::<T>() };
        *collection = T::clone(collection);
    }

    /// Moves the key and value to a new allocation. `header` may differ only in the expiry flag.
    fn reallocate_with_header(&mut self, header: Header) {
        let new = Self::allocate(header, self.key());
        let (from, to) = (self.inline_offset(), new.inline_offset());
        let len = self.header().size(self.key_len()) - from;
        // SAFETY: the offsets differ by whole words, so both entries have the same padding and as
        // many bytes after the key. The new one owns the value from now on.
        unsafe { ptr::copy_nonoverlapping(self.byte_ptr(from), new.byte_ptr(to), len) };
        let old = core::mem::replace(self, new);
        old.free();
    }

    /// Deallocates the entry without dropping its value.
    fn free(self) {
        let layout = layout_of(self.header(), self.key_len());
        let allocation = self.ptr.get().cast();
        core::mem::forget(self);
        // SAFETY: this is how it was allocated, and it is not used again.
        unsafe { dealloc(allocation, layout) }
    }

    /// Returns the LRU/LFU metadata; see [`super::usage`].
    #[inline]
    pub fn access(&self) -> u32 {
        self.header().access()
    }

    /// Initializes the LRU/LFU metadata of a new entry.
    #[inline]
    pub fn init_access(&self, clock: usage::AccessClock) {
        let access = clock.initial();
        self.set_access(access);
        self.set_rank(clock.rank(access));
    }

    /// Records an access in the LRU/LFU metadata. Under LFU it calls `sequence`, which must return
    /// another number for each access.
    #[inline]
    pub fn record_access(&self, clock: usage::AccessClock, sequence: impl FnOnce() -> u64) {
        if clock.track_frequency {
            self.count_access(clock, sequence());
        } else if self.access() != usage::lru_clock(clock.now_ms)
            || self.rank() != EvictionRank::default()
        {
            self.set_last_use(clock.now_ms);
        }
    }

    #[inline(never)]
    fn set_last_use(&self, now_ms: u64) {
        self.set_access(usage::lru_clock(now_ms));
        self.set_rank(EvictionRank::default());
    }

    #[inline(never)]
    fn count_access(&self, clock: usage::AccessClock, sequence: u64) {
        let access = clock.count(self.access(), sequence);
        self.set_access(access);
        self.set_rank(clock.rank(access));
    }

    /// Returns the eviction rank; see [`super::rank`].
    #[inline]
    pub(crate) fn rank(&self) -> EvictionRank {
        self.ptr.rank()
    }

    #[inline]
    pub(crate) fn set_rank(&self, rank: EvictionRank) {
        self.ptr.set_rank(rank);
    }

    /// Sets the LRU/LFU metadata.
    #[inline]
    pub fn set_access(&self, access: u32) {
        let header = self.header();
        if header.access() != access & usage::ACCESS_MASK {
            self.set_header(header.with_access(access & usage::ACCESS_MASK));
        }
    }

    /// Returns the memory used by the entry and its value, in constant time. That of a large
    /// collection is an estimate. It can differ between replicas.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.allocation_bytes() + if self.is_inline() { 0 } else { self.heap_bytes() }
    }

    /// The entry's own allocation, which holds the key, the expiry and an inline value.
    #[inline]
    pub(super) fn allocation_bytes(&self) -> usize {
        size_class(self.header().size(self.key_len()))
    }

    #[inline]
    pub(super) fn is_inline(&self) -> bool {
        matches!(self.header().kind(), Kind::Inline | Kind::Integer)
    }

    /// The part of [`Entry::memory_bytes`] that is outside the entry's allocation.
    pub(super) fn heap_bytes(&self) -> usize {
        match self.value() {
            ValueRef::String(_) if self.header().kind() == Kind::HeapString => {
                // SAFETY: the kind says that the value is a `HeapString`.
                let capacity = unsafe { (**self.value_ptr::<HeapString>()).capacity() };
                size_of::<Vec<u8>>() + size_class(capacity)
            }
            ValueRef::String(_) => 0,
            ValueRef::List(list) => list.memory_bytes(),
            ValueRef::Set(set) => set.memory_bytes(),
            ValueRef::SortedSet(set) => set.memory_bytes(),
            ValueRef::Hash(hash) => hash.memory_bytes(),
            ValueRef::Boxed(boxed) => boxed.struct_bytes() + boxed.0.memory_bytes(),
        }
    }

    /// Returns the `OBJECT ENCODING` name.
    pub fn encoding(&self) -> &'static str {
        self.value().encoding(self.is_raw())
    }

    /// Whether this is a string that was changed in place.
    pub fn is_raw(&self) -> bool {
        self.header().is_raw()
    }

    /// Marks a string as changed in place or not.
    pub(crate) fn set_raw(&mut self, raw: bool) {
        self.set_header(self.header().with_raw(raw));
    }

    /// Returns whether the key is exempt from eviction.
    #[inline]
    pub fn is_blessed(&self) -> bool {
        self.header().is_blessed()
    }

    /// Sets the eviction exemption. For an entry in a database, use [`super::Database::bless`],
    /// which keeps the count.
    pub(crate) fn set_blessed(&mut self, blessed: bool) {
        self.set_header(self.header().with_blessed(blessed));
    }

    /// Returns the snapshot mark; see [`super::saving`].
    #[inline]
    pub(super) fn snapshot_mark(&self) -> bool {
        self.header().snapshot_mark()
    }

    /// Sets the snapshot mark. Takes `&self` because the mark is not observable state.
    #[inline]
    pub(super) fn set_snapshot_mark(&self, mark: bool) {
        let header = self.header();
        if header.snapshot_mark() != mark {
            self.set_header(header.with_snapshot_mark(mark));
        }
    }

    #[inline]
    fn inline_offset(&self) -> usize {
        self.header().key_offset() + self.key_len()
    }

    /// Writes an inline string. Panics if it exceeds the capacity.
    #[inline]
    fn write_inline(&mut self, bytes: &[u8]) {
        let header = self.header();
        assert!(
            header.kind() == Kind::Inline && bytes.len() <= header.inline_capacity(),
            "the string must fit inline"
        );
        // SAFETY: the inline area starts here and is large enough. `bytes` cannot overlap it,
        // because the entry is borrowed exclusively.
        unsafe {
            let to = self.byte_ptr(self.inline_offset());
            ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
        }
        self.set_header(header.with_inline_len(bytes.len()).with_raw(false));
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: most callers expect one kind")]
    pub fn value(&self) -> ValueRef<'_> {
        let header = self.header();
        // SAFETY: the kind says what the value is, and the header how many bytes are inline. The
        // value lives as long as the entry and is borrowed with it.
        unsafe {
            match header.kind() {
                Kind::Inline => {
                    let from = self.byte_ptr(self.inline_offset());
                    let bytes = slice::from_raw_parts(from, header.inline_len());
                    ValueRef::String(StringRef::Bytes(bytes))
                }
                Kind::Integer => {
                    ValueRef::String(StringRef::Integer(i64::from_ne_bytes(*self.value_ptr())))
                }
                Kind::HeapString => {
                    let bytes: &Vec<u8> = &*self.value_ptr::<HeapString>();
                    ValueRef::String(StringRef::Bytes(bytes))
                }
                Kind::List => ValueRef::List(&*self.value_ptr()),
                Kind::Set => ValueRef::Set(&*self.value_ptr()),
                Kind::SortedSet => ValueRef::SortedSet(&*self.value_ptr()),
                Kind::Hash => ValueRef::Hash(&*self.value_ptr()),
                Kind::Boxed => ValueRef::Boxed(&*self.value_ptr::<Box<Boxed>>()),
            }
        }
    }

    /// Returns the collection for modification. Strings are modified with [`Entry::grow_string`].
    #[inline]
    pub(crate) fn value_mut(&mut self) -> Option<ValueMut<'_>> {
        // SAFETY: as in `value`, with the entry borrowed exclusively.
        unsafe {
            Some(match self.header().kind() {
                Kind::Inline | Kind::Integer | Kind::HeapString => return None,
                Kind::List => ValueMut::List(&mut *self.value_ptr()),
                Kind::Set => ValueMut::Set(&mut *self.value_ptr()),
                Kind::SortedSet => ValueMut::SortedSet(&mut *self.value_ptr()),
                Kind::Hash => ValueMut::Hash(&mut *self.value_ptr()),
                Kind::Boxed => ValueMut::Boxed(&mut *self.value_ptr::<Box<Boxed>>()),
            })
        }
    }

    /// Returns the earliest expiration time of any hash field or set member.
    #[inline]
    pub fn earliest_element_expiry_ms(&self) -> Option<u64> {
        if !matches!(self.header().kind(), Kind::Hash | Kind::Set) {
            return None;
        }
        match self.value() {
            ValueRef::Hash(hash) => hash.earliest_ms(),
            ValueRef::Set(set) => set.earliest_ms(),
            _ => None,
        }
    }

    /// Returns the collection if it has type `T`.
    #[inline]
    pub fn collection_mut<T: Collection>(&mut self) -> Option<&mut T> {
        T::in_value_mut(self.value_mut()?)
    }

    /// Replaces the value in place if it fits. Otherwise reallocates and returns the old entry.
    #[inline]
    pub(super) fn overwrite(&mut self, content: Content<'_>) -> Option<Entry> {
        (!self.overwrite_in_place(&content)).then(|| self.replace_value(content))
    }

    /// Replaces the value and returns true if that leaves the size of the entry unchanged.
    #[inline]
    pub(super) fn overwrite_in_place(&mut self, content: &Content<'_>) -> bool {
        let header = self.header();
        match (content, header.kind()) {
            (Content::String(StringRef::Bytes(bytes)), Kind::Inline)
                if header.fits_inline(bytes.len()) =>
            {
                self.write_inline(bytes);
            }
            (Content::String(StringRef::Integer(value)), Kind::Integer) => {
                // SAFETY: the kind says that the value is an integer.
                unsafe { self.value_ptr::<Integer>().write(value.to_ne_bytes()) }
            }
            _ => return false,
        }
        true
    }

    /// Replaces the value in a new allocation and returns the old entry.
    pub(super) fn replace_value(&mut self, content: Content<'_>) -> Entry {
        let mut new = Entry::new(self.key(), content, self.expire_at_ms());
        new.set_blessed(self.is_blessed());
        new.set_access(self.access());
        new.set_snapshot_mark(self.snapshot_mark());
        core::mem::replace(self, new)
    }

    /// Returns the string for modification, zero-padded to at least `len` bytes, and marks it as
    /// raw.
    pub(super) fn grow_string(&mut self, len: usize) -> &mut [u8] {
        self.reserve_string(len);
        self.set_raw(true);
        let header = self.header();
        if header.kind() == Kind::HeapString {
            // SAFETY: the kind says that the value is a `HeapString`.
            let bytes = unsafe { &mut **self.value_ptr::<HeapString>() };
            if len > bytes.capacity() {
                bytes.reserve_exact(string_capacity(len) - bytes.len());
            }
            bytes.resize(bytes.len().max(len), 0);
            return bytes;
        }
        let (old_len, new_len) = (header.inline_len(), header.inline_len().max(len));
        self.set_header(header.with_inline_len(new_len));
        // SAFETY: the capacity was reserved above, and the new bytes are zeroed before the slice is
        // created.
        unsafe {
            let from = self.byte_ptr(self.inline_offset());
            ptr::write_bytes(from.add(old_len), 0, new_len - old_len);
            slice::from_raw_parts_mut(from, new_len)
        }
    }

    /// Converts the string to a byte representation that can grow to `len`.
    fn reserve_string(&mut self, len: usize) {
        let header = self.header();
        if header.kind() == Kind::HeapString
            || header.kind() == Kind::Inline && header.inline_capacity() >= len
        {
            return;
        }
        let ValueRef::String(string) = self.value() else {
            panic!("the value must be a string");
        };
        let needed = len.max(string.len());
        let has_expiry = self.expire_at_ms().is_some();
        let mut new = if needed <= GROW_INLINE_MAX {
            string.with_bytes(|bytes| Self::with_bytes(self.key(), bytes, needed * 2, has_expiry))
        } else {
            let mut bytes = Vec::with_capacity(needed);
            string.with_bytes(|old| bytes.extend_from_slice(old));
            let bytes = Box::new(bytes);
            Self::with_typed(self.key(), Kind::HeapString, bytes, has_expiry)
        };
        new.set_expiry(self.expire_at_ms());
        new.set_blessed(self.is_blessed());
        new.set_access(self.access());
        new.set_snapshot_mark(self.snapshot_mark());
        *self = new;
    }

    /// Consumes the entry and returns its value.
    pub fn into_value(self) -> Value {
        // SAFETY: the kind says what the value is; the entry is freed without dropping it.
        let value = unsafe {
            match self.header().kind() {
                Kind::Inline => match self.value() {
                    ValueRef::String(string) => Value::String(StringValue::Bytes(string.to_vec())),
                    _ => unreachable!("inline values are strings"),
                },
                Kind::Integer => {
                    Value::String(StringValue::Integer(i64::from_ne_bytes(*self.value_ptr())))
                }
                Kind::HeapString => {
                    let bytes = self.value_ptr::<HeapString>().read();
                    Value::String(StringValue::Bytes(*bytes))
                }
                Kind::List => Value::List(self.value_ptr::<List>().read()),
                Kind::Set => Value::Set(self.value_ptr::<Set>().read()),
                Kind::SortedSet => Value::SortedSet(self.value_ptr::<SortedSet>().read()),
                Kind::Hash => Value::Hash(self.value_ptr::<Hash>().read()),
                Kind::Boxed => Value::Boxed(self.value_ptr::<Box<Boxed>>().read()),
            }
        };
        self.free();
        value
    }
}

impl Entry {
    /// Returns a copy that can take the place of this entry. A large collection shares its storage
    /// with the original.
    pub(super) fn copy(&self) -> Self {
        // SAFETY: the kind says what the value is.
        let mut copy = unsafe {
            match self.header().kind() {
                Kind::Inline => {
                    let copy = Self::allocate(self.header(), self.key());
                    let (offset, len) = (self.inline_offset(), self.header().inline_len());
                    ptr::copy_nonoverlapping(self.byte_ptr(offset), copy.byte_ptr(offset), len);
                    copy
                }
                Kind::Integer => self.copy_with(Integer::clone),
                Kind::HeapString => self.copy_with(HeapString::clone),
                Kind::List => self.copy_with(List::clone),
                Kind::Set => self.copy_with(Set::clone),
                Kind::SortedSet => self.copy_with(SortedSet::clone),
                Kind::Hash => self.copy_with(Hash::clone),
                Kind::Boxed => self.copy_with::<Box<Boxed>>(|boxed| Box::new(boxed.0.copy())),
            }
        };
        copy.set_expiry(self.expire_at_ms());
        copy
    }

    /// Returns an entry with the same header and key, and a copy of the value.
    ///
    /// # Safety
    /// The value must be a `T`.
    unsafe fn copy_with<T>(&self, copy_value: fn(&T) -> T) -> Self {
        // Copy the value first, so that a panic cannot drop an entry without one.
        // SAFETY: the caller guarantees the type.
        let value = copy_value(unsafe { &*self.value_ptr() });
        let copy = Self::allocate(self.header(), self.key());
        // SAFETY: both entries have the same header, hence room for the same type.
        unsafe { copy.value_ptr::<T>().write(value) };
        copy
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // SAFETY: the kind says what the value is, and neither it nor the entry is used again.
        unsafe {
            match self.header().kind() {
                Kind::Inline | Kind::Integer => {}
                Kind::HeapString => self.value_ptr::<HeapString>().drop_in_place(),
                Kind::List => self.value_ptr::<List>().drop_in_place(),
                Kind::Set => self.value_ptr::<Set>().drop_in_place(),
                Kind::SortedSet => self.value_ptr::<SortedSet>().drop_in_place(),
                Kind::Hash => self.value_ptr::<Hash>().drop_in_place(),
                Kind::Boxed => self.value_ptr::<Box<Boxed>>().drop_in_place(),
            }
            dealloc(self.ptr.get().cast(), layout_of(self.header(), self.key_len()));
        }
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", &self.key())
            .field("expire_at_ms", &self.expire_at_ms())
            .field("value", &self.value())
            .finish()
    }
}

fn layout_of(header: Header, key_len: usize) -> Layout {
    Layout::from_size_align(header.size(key_len), WORD_BYTES).expect("the entry size fits in isize")
}

#[cfg(test)]
#[path = "layout_tests.rs"]
mod tests;
