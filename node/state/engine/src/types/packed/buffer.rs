//! A byte vector for collections of which there may be millions.
//!
//! It grows and shrinks by the allocator's size classes instead of doubling. It takes 11 bytes
//! without alignment, so that a collection with its element count and enum tag takes two words.
//!
//! The invariants of the `unsafe` code:
//!
//! - The address is a nonzero multiple of [`ALIGNMENT`] with exposed provenance.
//! - Unless the capacity is 0, the buffer owns an allocation of that size at the address.
//! - The first `len` bytes are initialized, and `len` does not exceed the capacity.
#![allow(unsafe_code, reason = "a `Vec` takes 24 bytes")]

use alloc::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use core::num::NonZeroU8;
use core::ops::{Deref, DerefMut, Range};
use core::{fmt, ptr, slice};

use quoris_types::size_class;

const ALIGNMENT: usize = 8;

/// A vector of less than 4 GiB.
#[repr(C, packed)]
pub(in crate::types) struct Buffer {
    /// Addresses have 48 bits, like those of keyspace entries.
    address_low: u32,
    address_high: u16,
    capacity: Capacity,
    len: u32,
}

/// An element count that needs no padding next to a [`Buffer`].
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed)]
pub(in crate::types) struct Count(pub u32);

/// A size class in one byte: six bits of exponent, and the two bits that follow the leading one.
#[derive(Clone, Copy)]
struct Capacity(NonZeroU8);

impl Capacity {
    /// Stands for 5 bytes, which round down to none.
    const ZERO: Capacity = Capacity(NonZeroU8::MIN);

    /// The smallest size class that holds `bytes`, which must not be 0.
    fn at_least(bytes: usize) -> Capacity {
        let class = size_class(bytes);
        let exponent = class.ilog2() - 2;
        let code = (exponent as u8) << 2 | (class >> exponent) as u8 & 3;
        let capacity = Capacity(NonZeroU8::new(code).expect("a size class has at least 8 bytes"));
        assert!(capacity.bytes() == class, "there are four size classes per power of two");
        capacity
    }

    #[inline]
    fn bytes(self) -> usize {
        let code = self.0.get();
        usize::from(4 | code & 3) << (code >> 2) & !(ALIGNMENT - 1)
    }

    fn layout(self) -> Layout {
        Layout::from_size_align(self.bytes(), ALIGNMENT).expect("the capacity fits in isize")
    }
}

impl Buffer {
    #[inline]
    pub fn capacity(&self) -> usize {
        self.capacity.bytes()
    }

    /// Reserves `extra` more bytes.
    #[inline]
    pub fn reserve(&mut self, extra: usize) {
        let needed = self.len() + extra;
        if needed > self.capacity() {
            self.reallocate(needed);
        }
    }

    #[inline]
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let end = self.len();
        let len = checked_len(end + bytes.len());
        self.reserve(bytes.len());
        // SAFETY: the bytes were reserved. `bytes` is elsewhere, because `self` is borrowed mutably.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), self.start().add(end), bytes.len()) };
        self.len = len;
    }

    /// Resizes `range` to `len` bytes, shifting the following bytes, and returns it for writing.
    pub fn resize_range(&mut self, range: Range<usize>, len: usize) -> &mut [u8] {
        let end = self.len();
        if len > range.len() {
            let extra = len - range.len();
            let new_len = checked_len(end + extra);
            self.reserve(extra);
            // SAFETY: the bytes were reserved.
            unsafe { self.start().add(end).write_bytes(0, extra) };
            self.len = new_len;
            self.copy_within(range.end..end, range.end + extra);
        } else if len < range.len() {
            self.copy_within(range.end..end, range.start + len);
            self.truncate(end - (range.len() - len));
            self.shrink();
        }
        &mut self[range.start..range.start + len]
    }

    /// Keeps at most `len` bytes, and the capacity.
    pub fn truncate(&mut self, len: usize) {
        self.len = len.min(self.len()) as u32;
    }

    /// Releases memory if well over half of the capacity is unused.
    pub fn shrink(&mut self) {
        if self.capacity() > 2 * self.len() + 64 {
            self.reallocate(self.len() + self.len() / 8);
        }
    }

    pub fn shrink_to_fit(&mut self) {
        if self.capacity() > size_class(self.len()) {
            self.reallocate(self.len());
        }
    }

    #[inline]
    fn start(&self) -> *mut u8 {
        let address = usize::from(self.address_high) << 32 | self.address_low as usize;
        ptr::with_exposed_provenance_mut(address)
    }

    /// Changes the capacity to the size class of `bytes`, which must hold the contents.
    fn reallocate(&mut self, bytes: usize) {
        assert!(bytes >= self.len(), "the contents must fit");
        if bytes == 0 {
            *self = Buffer::default();
            return;
        }
        let capacity = Capacity::at_least(bytes);
        let layout = capacity.layout();
        // SAFETY: the new size is not 0, and a buffer with a capacity was allocated with its layout.
        let start = unsafe {
            match self.capacity() {
                0 => alloc(layout),
                _ => realloc(self.start(), self.capacity.layout(), layout.size()),
            }
        };
        let address = start.expose_provenance();
        let (false, Ok(address_high)) = (start.is_null(), u16::try_from(address >> 32)) else {
            handle_alloc_error(layout)
        };
        self.address_low = address as u32;
        self.address_high = address_high;
        self.capacity = capacity;
    }
}

#[inline]
fn checked_len(len: usize) -> u32 {
    u32::try_from(len).expect("a buffer is shorter than 4 GiB")
}

impl Default for Buffer {
    fn default() -> Self {
        Buffer { address_low: ALIGNMENT as u32, address_high: 0, capacity: Capacity::ZERO, len: 0 }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the address is not null, and `len` bytes are initialized.
        unsafe { slice::from_raw_parts(self.start(), self.len as usize) }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, with the buffer borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(self.start(), self.len as usize) }
    }
}

impl From<&[u8]> for Buffer {
    fn from(bytes: &[u8]) -> Self {
        let mut buffer = Buffer::default();
        buffer.extend_from_slice(bytes);
        buffer
    }
}

impl Clone for Buffer {
    fn clone(&self) -> Self {
        Buffer::from(&**self)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.capacity() > 0 {
            // SAFETY: this is how it was allocated, and it is not used again.
            unsafe { dealloc(self.start(), self.capacity.layout()) }
        }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn buffer_grows_by_size_class() {
        let (mut bytes, mut moves) = (Buffer::default(), 0);
        assert_eq!(bytes.capacity(), 0);
        for len in 1..=100_000 {
            let before = bytes.capacity();
            bytes.extend_from_slice(&[0]);
            moves += usize::from(bytes.capacity() != before);
            assert_eq!(bytes.capacity(), size_class(len), "{len} bytes");
        }
        assert!(moves < 60, "moved {moves} times");
        assert_eq!(Capacity::at_least(u32::MAX as usize).bytes(), 1 << 32);
    }

    proptest! {
        #[test]
        fn matches_vec_model(
            steps in prop::collection::vec((0..4u8, 0..999usize, 0..999usize, 0..300usize), 0..40),
        ) {
            let (mut buffer, mut model) = (Buffer::default(), Vec::new());
            for (fill, (kind, first, second, len)) in (1u8..).zip(steps) {
                let [first, second] = [first, second].map(|offset| offset % (model.len() + 1));
                let range = first.min(second)..first.max(second);
                let bytes = alloc::vec![fill; len];
                match kind {
                    0 => {
                        buffer.extend_from_slice(&bytes);
                        model.extend_from_slice(&bytes);
                    }
                    1 => {
                        buffer.resize_range(range.clone(), len).fill(fill);
                        model.splice(range, bytes);
                    }
                    2 => {
                        buffer.truncate(first);
                        buffer.shrink_to_fit();
                        model.truncate(first);
                    }
                    _ => buffer = buffer.clone(),
                }
                prop_assert_eq!(&buffer[..], &model[..]);
            }
        }
    }
}
