//! A tagged pointer to an entry. Its spare bits hold metadata that can be read without a cache miss
//! on the entry.
//!
//! ```text
//! expiry hint 16 │ address, a multiple of eight: 45 │ eviction rank 3
//! ```
//!
//! User-space addresses on 64-bit CPUs have 47 or 48 bits. Larger addresses are handed out only on
//! explicit request, which allocators do not make. Entries are 8-byte aligned, so the lowest three
//! bits are free too.

use core::cell::Cell;
use core::ptr::NonNull;

use super::alarm::Alarm;
use super::rank::Rank;

const ADDRESS_BITS: u32 = 48;
const RANK: usize = 7;
const ADDRESS: usize = ((1 << ADDRESS_BITS) - 1) & !RANK;

/// A pointer to an entry, with its expiry hint and eviction rank.
pub(super) struct Address(Cell<NonNull<u64>>);

impl Address {
    /// Creates a pointer with no expiry hint and the rank of a just-accessed entry.
    #[inline]
    pub(super) fn new(at: NonNull<u64>) -> Self {
        assert!(
            at.addr().get() & !ADDRESS == 0,
            "entry addresses must be 8-byte aligned and fit in 48 bits"
        );
        Address(Cell::new(at))
    }

    /// Returns the pointer without its tags.
    #[inline]
    pub(super) fn get(&self) -> *mut u64 {
        self.0.get().as_ptr().map_addr(|bits| bits & ADDRESS)
    }

    #[inline]
    pub(super) fn alarm(&self) -> Alarm {
        Alarm((self.0.get().addr().get() >> ADDRESS_BITS) as u16)
    }

    #[inline]
    pub(super) fn set_alarm(&self, alarm: Alarm) {
        self.set(usize::from(alarm.0) << ADDRESS_BITS | usize::from(self.rank().0));
    }

    #[inline]
    pub(super) fn rank(&self) -> Rank {
        Rank((self.0.get().addr().get() & RANK) as u8)
    }

    /// Takes `&self` because it changes neither the address nor the entry.
    #[inline]
    pub(super) fn set_rank(&self, rank: Rank) {
        if rank != self.rank() {
            self.set(usize::from(self.alarm().0) << ADDRESS_BITS | usize::from(rank.0));
        }
    }

    #[inline]
    fn set(&self, others: usize) {
        let at = self.get().map_addr(|address| address | others);
        self.0.set(NonNull::new(at).expect("allocations are non-null"));
    }
}
