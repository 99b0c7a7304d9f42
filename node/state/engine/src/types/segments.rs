//! A segmented vector with bounded growth pauses and copy-on-write clones.
//!
//! ```text
//! full   → 64 items │ → 64 items │ …      each is copy-on-write
//! tail   up to 64 items
//! ```
//!
//! A `Vec` grows by doubling, so one push can copy everything and briefly need three times the
//! memory. Here only the tail grows that way, and otherwise only the list of segments moves. A
//! clone copies the tail and that list, and a full segment is copied when it is first modified.
//! This lets a snapshot keep a large collection that continues to change.

use alloc::vec::Vec;

use triomphe::Arc;

use crate::types::prefetch;

/// Items per segment.
const SEGMENT_LEN: usize = 64;

/// A vector that supports indexing, `push` and `pop`.
#[derive(Clone, Debug)]
pub(super) struct Segments<T> {
    full: Vec<Arc<[T; SEGMENT_LEN]>>,
    /// The last items. Empty only if the whole vector is.
    tail: Vec<T>,
}

impl<T> Default for Segments<T> {
    fn default() -> Self {
        Segments { full: Vec::new(), tail: Vec::new() }
    }
}

impl<T: Clone> Segments<T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.full.len() * SEGMENT_LEN + self.tail.len()
    }

    #[inline]
    pub fn get(&self, index: usize) -> &T {
        match self.full.get(index / SEGMENT_LEN) {
            Some(segment) => &segment[index % SEGMENT_LEN],
            None => &self.tail[index - self.full.len() * SEGMENT_LEN],
        }
    }

    #[inline]
    pub fn get_mut(&mut self, index: usize) -> &mut T {
        let tail_start = self.full.len() * SEGMENT_LEN;
        match self.full.get_mut(index / SEGMENT_LEN) {
            Some(segment) => &mut Arc::make_mut(segment)[index % SEGMENT_LEN],
            None => &mut self.tail[index - tail_start],
        }
    }

    /// Like [`Segments::get_mut`], but returns `None` instead of copying a shared segment.
    pub fn get_unshared(&mut self, index: usize) -> Option<&mut T> {
        let tail_start = self.full.len() * SEGMENT_LEN;
        match self.full.get_mut(index / SEGMENT_LEN) {
            Some(segment) => Some(&mut Arc::get_mut(segment)?[index % SEGMENT_LEN]),
            None => Some(&mut self.tail[index - tail_start]),
        }
    }

    pub fn push(&mut self, item: T) {
        let len = self.tail.len();
        if len == SEGMENT_LEN {
            let tail = core::mem::replace(&mut self.tail, Vec::with_capacity(SEGMENT_LEN));
            let segment = <[T; SEGMENT_LEN]>::try_from(tail).ok();
            self.full.push(Arc::new(segment.expect("the tail is exactly one segment long")));
        } else if len == self.tail.capacity() {
            let additional = if len == 0 { 1 } else { len / 2 + 4 };
            self.tail.reserve_exact(additional.min(SEGMENT_LEN - len));
        }
        self.tail.push(item);
    }

    /// Removes the last item.
    pub fn pop(&mut self) -> Option<T> {
        let item = self.tail.pop();
        if !self.tail.is_empty() {
            if self.tail.capacity() > 4 * self.tail.len() + 4 {
                self.tail.shrink_to(2 * self.tail.len());
            }
        } else if let Some(last) = self.full.pop() {
            self.tail = Vec::from(Arc::unwrap_or_clone(last));
        } else {
            self.tail = Vec::new();
        }
        item
    }

    /// Prefetches the segment list.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.full.as_ptr());
    }

    /// Prefetches the pointer to the segment of item `index`.
    #[inline]
    pub fn prefetch_segment(&self, index: usize) {
        prefetch(self.full.as_ptr().wrapping_add(index / SEGMENT_LEN));
    }

    /// Prefetches item `index`, or the address where it would be.
    #[inline]
    pub fn prefetch_item(&self, index: usize) {
        let items = match self.full.get(index / SEGMENT_LEN) {
            Some(segment) => (**segment).as_ptr(),
            None => self.tail.as_ptr(),
        };
        prefetch(items.wrapping_add(index % SEGMENT_LEN));
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.full.iter().flat_map(|segment| segment.iter()).chain(&self.tail)
    }

    /// Returns the heap memory used, excluding what the items own.
    pub fn heap_bytes(&self) -> usize {
        let full = self.full.len() * (size_of::<[T; SEGMENT_LEN]>() + size_of::<usize>());
        self.full.capacity() * size_of::<usize>() + full + self.tail.capacity() * size_of::<T>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(segments: &Segments<usize>) -> Vec<*const usize> {
        segments.iter().map(core::ptr::from_ref).collect()
    }

    #[test]
    fn push_moves_at_most_one_segment() {
        let mut segments = Segments::default();
        let mut before = Vec::new();
        for n in 0..5 * SEGMENT_LEN + 7 {
            segments.push(n);
            assert_eq!((segments.len(), *segments.get(n)), (n + 1, n));
            let after = addresses(&segments);
            let moved = before.iter().zip(&after).filter(|(old, new)| old != new).count();
            assert!(moved <= SEGMENT_LEN, "{moved} moved for number {n}");
            before = after;
        }
        assert!(segments.iter().copied().eq(0..segments.len()));
        *segments.get_mut(SEGMENT_LEN) = 9;
        for n in (0..segments.len()).rev() {
            assert_eq!(segments.pop(), Some(if n == SEGMENT_LEN { 9 } else { n }));
        }
        assert_eq!((segments.pop(), segments.len()), (None, 0));
        assert!(segments.heap_bytes() < 1024, "memory is released");
    }

    #[test]
    fn clone_is_copy_on_write() {
        let mut segments = Segments::default();
        (0..10 * SEGMENT_LEN).for_each(|n| segments.push(n));
        let copy = segments.clone();
        let shared = |segments: &Segments<usize>| {
            let pairs = addresses(&copy).into_iter().zip(addresses(segments));
            pairs.filter(|(original, current)| original == current).count()
        };
        assert_eq!(shared(&segments), 9 * SEGMENT_LEN, "all but the tail");
        *segments.get_mut(3 * SEGMENT_LEN + 1) = 0;
        assert_eq!(shared(&segments), 8 * SEGMENT_LEN, "one segment was copied");
        while segments.pop().is_some() {}
        (0..20 * SEGMENT_LEN).for_each(|_| segments.push(7));
        assert!(copy.iter().copied().eq(0..10 * SEGMENT_LEN));
        assert_eq!(
            (copy.len(), *copy.get(3 * SEGMENT_LEN + 1)),
            (10 * SEGMENT_LEN, 3 * SEGMENT_LEN + 1)
        );
    }
}
