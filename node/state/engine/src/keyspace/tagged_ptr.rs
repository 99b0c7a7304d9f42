//! A tagged pointer to an entry. Its spare bits hold metadata that can be read without a cache miss
//! on the entry.
//!
//! ```text
//! bits 48-63   expiry hint
//! bits 3-47    address of the entry, a multiple of eight
//! bits 0-2     eviction rank
//! ```
//!
//! User-space addresses on 64-bit CPUs have 47 or 48 bits. Larger addresses are handed out only on
//! explicit request, which allocators do not make. Entries are 8-byte aligned, so the lowest three
//! bits are free too.

use core::cell::Cell;
use core::ptr::NonNull;

use super::expiry_hint::ExpiryHint;
use super::rank::EvictionRank;

const ADDRESS_BITS: u32 = 48;
const RANK_MASK: usize = 7;
const ADDRESS_MASK: usize = ((1 << ADDRESS_BITS) - 1) & !RANK_MASK;

/// A pointer to an entry, with its expiry hint and eviction rank.
pub(super) struct TaggedPtr(Cell<NonNull<u64>>);

impl TaggedPtr {
    /// Creates a pointer with no expiry hint and the rank of a just-accessed entry.
    #[inline]
    pub(super) fn new(ptr: NonNull<u64>) -> Self {
        assert!(
            ptr.addr().get() & !ADDRESS_MASK == 0,
            "entry addresses must be 8-byte aligned and fit in 48 bits"
        );
        TaggedPtr(Cell::new(ptr))
    }

    /// Returns the pointer without its tags.
    #[inline]
    pub(super) fn get(&self) -> *mut u64 {
        self.0.get().as_ptr().map_addr(|bits| bits & ADDRESS_MASK)
    }

    #[inline]
    pub(super) fn expiry_hint(&self) -> ExpiryHint {
        ExpiryHint((self.0.get().addr().get() >> ADDRESS_BITS) as u16)
    }

    #[inline]
    pub(super) fn set_expiry_hint(&self, hint: ExpiryHint) {
        self.set_tags(usize::from(hint.0) << ADDRESS_BITS | usize::from(self.rank().0));
    }

    #[inline]
    pub(super) fn rank(&self) -> EvictionRank {
        EvictionRank((self.0.get().addr().get() & RANK_MASK) as u8)
    }

    /// Takes `&self` because it changes neither the address nor the entry.
    #[inline]
    pub(super) fn set_rank(&self, rank: EvictionRank) {
        if rank != self.rank() {
            self.set_tags(usize::from(self.expiry_hint().0) << ADDRESS_BITS | usize::from(rank.0));
        }
    }

    #[inline]
    fn set_tags(&self, tags: usize) {
        let ptr = self.get().map_addr(|address| address | tags);
        self.0.set(NonNull::new(ptr).expect("allocations are non-null"));
    }
}
