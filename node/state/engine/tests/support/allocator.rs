//! The allocator of the test binary, which measures what a thread allocates.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use quoris_types::size_class;

/// The allocations of one measured call, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allocations {
    /// Allocated minus freed. Negative if the call has freed memory from before it.
    live: isize,
    /// The bytes that remain allocated, rounded up to the size classes of the server's allocator.
    pub retained: isize,
    pub peak: usize,
    pub largest: usize,
}

thread_local! {
    static CURRENT: Cell<Allocations> =
        const { Cell::new(Allocations { live: 0, retained: 0, peak: 0, largest: 0 }) };
}

/// Calls `function` and returns its result with what it has allocated.
pub fn measure<T>(function: impl FnOnce() -> T) -> (T, Allocations) {
    CURRENT.take();
    (function(), CURRENT.get())
}

struct MeasuringAllocator;

#[global_allocator]
static ALLOCATOR: MeasuringAllocator = MeasuringAllocator;

#[expect(unsafe_code, reason = "allocations can only be observed inside an allocator")]
// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for MeasuringAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let mut current = CURRENT.get();
        current.live += layout.size() as isize;
        current.retained += size_class(layout.size()) as isize;
        current.peak = current.peak.max(current.live.max(0) as usize);
        current.largest = current.largest.max(layout.size());
        CURRENT.set(current);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let current = CURRENT.get();
        let live = current.live - layout.size() as isize;
        let retained = current.retained - size_class(layout.size()) as isize;
        CURRENT.set(Allocations { live, retained, ..current });
        // SAFETY: `pointer` came from `System.alloc` with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
