//! Elements removed from a collection, for lazy freeing.

use core::fmt::Debug;

/// Elements removed from a collection. Dropping many is as slow as a slow command, so callers pass
/// them to [`WriteCx::discard`](crate::WriteCx::discard).
pub trait LazyFreeable: Debug + Send + 'static {
    /// Estimates the number of allocations to free.
    fn allocation_count(&self) -> usize;
}

/// Freeing this many bytes costs about as much as one more allocation, because pages are released.
pub(crate) const BYTES_PER_ALLOCATION: usize = 1 << 16;
