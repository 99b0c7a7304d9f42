//! A bit array in copy-on-write pages.

use alloc::sync::Arc;

use crate::types::segments::Segments;

/// The reference counts of a page.
const PAGE_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// With its header, a page fills an allocation of 4 KiB.
pub(crate) const PAGE_BYTES: usize = 4096 - PAGE_HEADER_BYTES;

/// Bit `n` is bit `n % 8` of byte `n / 8`, counted from the least significant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bits {
    /// All but the last have [`PAGE_BYTES`].
    pages: Segments<Arc<[u8]>>,
    byte_len: usize,
}

impl Bits {
    pub(super) fn zeroed(byte_len: usize) -> Bits {
        let mut bits = Bits::default();
        while bits.byte_len < byte_len {
            bits.push_page(&[0; PAGE_BYTES][..PAGE_BYTES.min(byte_len - bits.byte_len)]);
        }
        bits
    }

    /// Appends at most [`PAGE_BYTES`]. A shorter page must be the last.
    pub(crate) fn push_page(&mut self, page: &[u8]) {
        debug_assert!(self.byte_len.is_multiple_of(PAGE_BYTES) && page.len() <= PAGE_BYTES);
        self.pages.push(page.into());
        self.byte_len += page.len();
    }

    pub(crate) fn byte_len(&self) -> usize {
        self.byte_len
    }

    pub(crate) fn page_count(&self) -> usize {
        self.pages.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.byte_len + self.pages.len() * PAGE_HEADER_BYTES + self.pages.heap_bytes()
    }

    #[inline]
    pub(super) fn get(&self, bit: u64) -> bool {
        let byte = (bit / 8) as usize;
        self.pages.get(byte / PAGE_BYTES)[byte % PAGE_BYTES] >> (bit % 8) & 1 == 1
    }

    #[inline]
    pub(super) fn set(&mut self, bit: u64) {
        // A bit that is already set must not unshare its page.
        if !self.get(bit) {
            let byte = (bit / 8) as usize;
            self.page_mut(byte / PAGE_BYTES)[byte % PAGE_BYTES] |= 1 << (bit % 8);
        }
    }

    /// Returns the bytes from `offset` to the end of its page; none at the end of the array.
    pub(crate) fn slice_at(&self, offset: usize) -> &[u8] {
        if offset < self.byte_len {
            &self.pages.get(offset / PAGE_BYTES)[offset % PAGE_BYTES..]
        } else {
            &[]
        }
    }

    /// Overwrites bytes, which must lie within the array.
    pub(super) fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let target = &mut self.page_mut(offset / PAGE_BYTES)[offset % PAGE_BYTES..];
            let (head, rest) = bytes.split_at(bytes.len().min(target.len()));
            target[..head.len()].copy_from_slice(head);
            (offset, bytes) = (offset + head.len(), rest);
        }
    }

    /// Returns a copy that shares no storage.
    pub(super) fn reallocated(&self) -> Bits {
        let mut copy = Bits::default();
        self.pages.iter().for_each(|page| copy.push_page(page));
        copy
    }

    fn page_mut(&mut self, index: usize) -> &mut [u8] {
        Arc::make_mut(self.pages.get_mut(index))
    }
}
