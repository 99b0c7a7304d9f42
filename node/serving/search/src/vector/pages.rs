//! An array with a row of a fixed length for each vector. Clones share its pages.

use std::io;
use std::num::NonZero;
use std::sync::Arc;

use super::VectorId;
use crate::cache::{CacheReader, CacheWriter};

/// A change copies one page, and the list of its group.
/// With the counts of its `Arc`, a page fills a size class of the allocator.
const PAGE_BYTES: usize = (16 << 10) - 2 * size_of::<usize>();
const GROUP_PAGES: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct Pages<T> {
    row_len: usize,
    page_rows: NonZero<u32>,
    len: usize,
    groups: Vec<Arc<[Arc<[T]>]>>,
}

impl<T: Copy + Default> Pages<T> {
    pub fn new(row_len: usize) -> Self {
        let page_rows = NonZero::new((PAGE_BYTES / (row_len * size_of::<T>())) as u32);
        Pages {
            row_len,
            page_rows: page_rows.unwrap_or(NonZero::<u32>::MIN),
            len: 0,
            groups: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the page of a row, and its start there.
    #[inline]
    fn locate(&self, id: VectorId) -> (usize, usize) {
        ((id / self.page_rows) as usize, (id % self.page_rows) as usize * self.row_len)
    }

    #[inline]
    pub fn get(&self, id: VectorId) -> &[T] {
        let (page, start) = self.locate(id);
        &self.groups[page / GROUP_PAGES][page % GROUP_PAGES][start..start + self.row_len]
    }

    /// Returns a row, or a new one of zeros if `id` is the length.
    pub fn get_mut(&mut self, id: VectorId) -> &mut [T] {
        assert!(id as usize <= self.len, "rows are added in order");
        self.len = self.len.max(id as usize + 1);
        let (page, start) = self.locate(id);
        let (end, rows) = (start + self.row_len, self.page_rows.get() as usize);
        self.groups.resize_with(self.groups.len().max(page / GROUP_PAGES + 1), Arc::default);
        let group = &mut self.groups[page / GROUP_PAGES];
        let page = &mut extended(group, page % GROUP_PAGES + 1, 1)[page % GROUP_PAGES];
        let room = rows * self.row_len - start;
        &mut extended(page, end, start.clamp(self.row_len, room))[start..end]
    }

    pub fn memory_bytes(&self) -> usize {
        self.len * self.row_len * size_of::<T>()
    }

    pub fn write<const N: usize>(
        &self,
        encode: impl Fn(T) -> [u8; N] + Copy,
        out: &mut CacheWriter<'_>,
    ) -> io::Result<()> {
        out.integer(self.len)?;
        let mut pages = self.groups.iter().flat_map(|group| &**group);
        pages.try_for_each(|page| out.array(page.iter().copied().map(encode)))
    }

    /// Replaces the rows.
    pub fn read<const N: usize>(
        &mut self,
        decode: impl Fn([u8; N]) -> T + Copy,
        input: &mut CacheReader<'_>,
    ) -> io::Result<()> {
        self.len = input.integer()?;
        let pages =
            (0..self.len.div_ceil(self.page_rows.get() as usize)).map(|_| input.array(decode));
        let pages: Vec<Arc<[T]>> = pages.collect::<io::Result<_>>()?;
        self.groups = pages.chunks(GROUP_PAGES).map(Arc::from).collect();
        Ok(())
    }
}

/// Makes a slice unshared, and adds `more` default elements if it has fewer than `len`.
fn extended<T: Clone + Default>(slice: &mut Arc<[T]>, len: usize, more: usize) -> &mut [T] {
    if slice.len() < len {
        *slice = slice.iter().cloned().chain(std::iter::repeat_n(T::default(), more)).collect();
    }
    Arc::make_mut(slice)
}
