//! The allocation sizes of jemalloc.

/// Rounds `bytes` up to the size that the allocator reserves. There are four classes per power of
/// two, at least eight bytes apart.
///
/// ```
/// use quoris_types::size_class;
///
/// assert_eq!([1, 8, 63, 65, 129, 8190].map(size_class), [8, 8, 64, 80, 160, 8192]);
/// ```
pub const fn size_class(bytes: usize) -> usize {
    let step = bytes.next_power_of_two() / 8;
    bytes.next_multiple_of(if step < 8 { 8 } else { step })
}
