//! Constant-time estimates of the memory of a value.
//!
//! The keyspace measures a value before and after each write. An estimate must therefore take
//! constant time, and depend only on the value's current state, so that errors do not accumulate.

/// Average bytes per element in a large hash index of 32-bit numbers.
pub(super) const INDEX_BYTES_PER_ELEMENT: usize = 10;

/// Adds what the allocator's size classes waste on average to the length of many buffers.
pub(super) fn with_allocation_slack(bytes: usize) -> usize {
    bytes + bytes / 16
}
