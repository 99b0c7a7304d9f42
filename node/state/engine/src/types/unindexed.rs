//! The bounds of an *unindexed* collection.
//!
//! One long element gives a hash or set the `hashtable` encoding, and a sorted set `skiplist`. An
//! index would take more memory than a few elements, so they stay in one buffer that is searched
//! linearly. The bounds keep that a constant cost.
//!
//! Invariant: no reply, snapshot or digest shows whether a collection is indexed. Replicas may
//! differ in it, and the bounds can change without a new engine version.

pub(crate) const LEN_MAX: usize = 32;
pub(crate) const BYTES_MAX: usize = 16 << 10;

/// Whether `len` elements of `bytes` bytes in total need no index.
pub(super) fn fits(len: usize, bytes: usize) -> bool {
    len <= LEN_MAX && bytes <= BYTES_MAX
}
