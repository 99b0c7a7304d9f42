//! The chunks of a long list, stored in a two-level deque.
//!
//! ```text
//! blocks   128 chunks │ 128 chunks │ … │ up to 128 chunks      either end may be partly filled
//! ```
//!
//! A single deque would double when full and move every entry. Here a push moves at most one
//! block's entries, or the much shorter deque of blocks. Whole blocks are removed without visiting
//! their chunks. Clones share the blocks and the chunks copy-on-write.

use alloc::collections::VecDeque;
use core::ops::{Index, IndexMut, Range};

use triomphe::Arc;

use super::chunk::Chunk;

/// Maximum number of chunks per block.
const BLOCK_LEN_MAX: usize = 128;

type Block = VecDeque<Arc<Chunk>>;

/// A sequence of chunks that supports insertion and removal at any index.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory {
    /// No block is empty.
    blocks: VecDeque<Arc<Block>>,
    len: usize,
}

impl Directory {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn front_mut(&mut self) -> Option<&mut Chunk> {
        Some(Arc::make_mut(Arc::make_mut(self.blocks.front_mut()?).front_mut()?))
    }

    pub fn back_mut(&mut self) -> Option<&mut Chunk> {
        Some(Arc::make_mut(Arc::make_mut(self.blocks.back_mut()?).back_mut()?))
    }

    pub fn get(&self, index: usize) -> Option<&Chunk> {
        (index < self.len).then(|| &self[index])
    }

    pub fn push_front(&mut self, chunk: Chunk) {
        self.len += 1;
        match self.blocks.front_mut() {
            Some(first) if first.len() < BLOCK_LEN_MAX => {
                Arc::make_mut(first).push_front(Arc::new(chunk))
            }
            _ => self.blocks.push_front(Arc::new(Block::from([Arc::new(chunk)]))),
        }
    }

    pub fn push_back(&mut self, chunk: impl Into<Arc<Chunk>>) {
        self.len += 1;
        match self.blocks.back_mut() {
            Some(last) if last.len() < BLOCK_LEN_MAX => Arc::make_mut(last).push_back(chunk.into()),
            _ => self.blocks.push_back(Arc::new(Block::from([chunk.into()]))),
        }
    }

    /// Inserts a chunk before `index`, or appends it if that is [`Directory::len`].
    pub fn insert(&mut self, index: usize, chunk: Chunk) {
        if index == self.len {
            return self.push_back(chunk);
        }
        let (mut block, mut offset) = self.locate(index);
        if self.blocks[block].len() == BLOCK_LEN_MAX {
            let upper = self.block_mut(block).split_off(BLOCK_LEN_MAX / 2);
            self.blocks.insert(block + 1, Arc::new(upper));
            (block, offset) = self.locate(index);
        }
        self.block_mut(block).insert(offset, Arc::new(chunk));
        self.len += 1;
    }

    pub fn remove(&mut self, index: usize) -> Chunk {
        let (block, offset) = self.locate(index);
        let chunk = self.block_mut(block).remove(offset).expect("the index is in bounds");
        self.len -= 1;
        if self.blocks[block].is_empty() {
            self.blocks.remove(block);
        } else {
            self.merge_with_next(block);
        }
        Arc::unwrap_or_clone(chunk)
    }

    /// Removes and returns a range of chunks.
    pub fn take(&mut self, range: Range<usize>) -> Directory {
        if range.is_empty() {
            return Directory::default();
        }
        let tail = self.split_off(range.end);
        let removed = self.split_off(range.start);
        self.append(tail);
        removed
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Chunk> {
        self.blocks.iter().flat_map(|block| block.iter()).map(|chunk| &**chunk)
    }

    pub fn into_chunks(self) -> impl Iterator<Item = Arc<Chunk>> {
        self.blocks.into_iter().flat_map(Arc::unwrap_or_clone)
    }

    /// Returns the bytes of the chunks that are shared with a clone.
    pub fn shared_bytes(&self) -> usize {
        let shared = self.blocks.iter().flat_map(|block| {
            block.iter().filter(|chunk| !block.is_unique() || !chunk.is_unique())
        });
        shared.map(|chunk| chunk.heap_bytes()).sum()
    }

    fn block_mut(&mut self, block: usize) -> &mut Block {
        Arc::make_mut(&mut self.blocks[block])
    }

    fn split_off(&mut self, index: usize) -> Directory {
        if index == self.len {
            return Directory::default();
        }
        let (block, offset) = self.locate(index);
        let mut blocks = self.blocks.split_off(block);
        if offset > 0 {
            let rest = Arc::new(Arc::make_mut(&mut blocks[0]).split_off(offset));
            self.blocks.push_back(core::mem::replace(&mut blocks[0], rest));
        }
        let removed = Directory { blocks, len: self.len - index };
        self.len = index;
        removed
    }

    fn append(&mut self, mut tail: Directory) {
        let boundary = self.blocks.len();
        self.blocks.append(&mut tail.blocks);
        self.len += tail.len;
        if boundary > 0 {
            self.merge_with_next(boundary - 1);
        }
    }

    /// Merges a block with the next if they are small together.
    fn merge_with_next(&mut self, block: usize) {
        let Some(next) = self.blocks.get(block + 1) else { return };
        if self.blocks[block].len() + next.len() <= BLOCK_LEN_MAX / 2 {
            let next = self.blocks.remove(block + 1).expect("the next block exists");
            self.block_mut(block).extend(Arc::unwrap_or_clone(next));
        }
    }

    /// Returns a chunk's block and its index in that block. Scans from the nearer end.
    fn locate(&self, index: usize) -> (usize, usize) {
        locate(index, self.len, self.blocks.len(), self.blocks.iter().map(|it| it.len()))
    }
}

/// Returns the part that holds item `index` of `len`, and the item's offset in that part. The
/// search starts at the nearer end.
pub(super) fn locate(
    index: usize,
    len: usize,
    part_count: usize,
    part_lens: impl DoubleEndedIterator<Item = usize>,
) -> (usize, usize) {
    if index < len / 2 {
        let mut start = 0;
        for (part, part_len) in part_lens.enumerate() {
            if index < start + part_len {
                return (part, index - start);
            }
            start += part_len;
        }
    } else {
        let mut start = len;
        for (part, part_len) in (0..part_count).rev().zip(part_lens.rev()) {
            start -= part_len;
            if index >= start {
                return (part, index - start);
            }
        }
    }
    unreachable!("the index is in bounds")
}

impl Index<usize> for Directory {
    type Output = Chunk;

    fn index(&self, index: usize) -> &Chunk {
        let (block, offset) = self.locate(index);
        &self.blocks[block][offset]
    }
}

impl IndexMut<usize> for Directory {
    fn index_mut(&mut self, index: usize) -> &mut Chunk {
        let (block, offset) = self.locate(index);
        Arc::make_mut(&mut self.block_mut(block)[offset])
    }
}

impl FromIterator<Chunk> for Directory {
    fn from_iter<I: IntoIterator<Item = Chunk>>(chunks: I) -> Self {
        let mut directory = Directory::default();
        chunks.into_iter().for_each(|chunk| directory.push_back(chunk));
        directory
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::types::packed::Encoded;

    /// Returns a chunk that is identified by `number`.
    fn chunk(number: usize) -> Chunk {
        let mut chunk = Chunk::default();
        chunk.push_back(&Encoded::from_bytes(alloc::format!("{number}").as_bytes()));
        chunk
    }

    fn numbers(directory: &Directory) -> Vec<usize> {
        let texts = directory.iter().map(|chunk| chunk.read(chunk.start_offset()).to_vec());
        texts.map(|text| core::str::from_utf8(&text).unwrap().parse().unwrap()).collect()
    }

    fn assert_matches_model(directory: &Directory, model: &[usize]) {
        assert_eq!(directory.len(), model.len());
        assert_eq!(numbers(directory), model);
        assert!(directory.blocks.iter().all(|block| (1..=BLOCK_LEN_MAX).contains(&block.len())));
    }

    /// Returns the addresses of all chunk pointers.
    fn addresses(directory: &Directory) -> Vec<*const Arc<Chunk>> {
        directory.blocks.iter().flat_map(|block| block.iter()).map(core::ptr::from_ref).collect()
    }

    #[test]
    fn push_moves_at_most_one_block() {
        let mut total_moved = 0;
        for at_front in [false, true] {
            let (mut directory, mut previous) = (Directory::default(), Vec::new());
            for number in 0..5 * BLOCK_LEN_MAX {
                if at_front {
                    directory.push_front(chunk(number));
                } else {
                    directory.push_back(chunk(number));
                }
                let mut after = addresses(&directory);
                let pushed_index = if at_front { 0 } else { number };
                let pushed = after.remove(pushed_index);
                let moved = previous.iter().zip(&after).filter(|(old, new)| old != new).count();
                assert!(moved <= BLOCK_LEN_MAX, "{moved} moved for number {number}");
                total_moved += moved;
                after.insert(pushed_index, pushed);
                previous = after;
            }
        }
        // Pushing at the back moves nothing if the allocator grows the block in place.
        assert!(total_moved > BLOCK_LEN_MAX, "the test observes moves");
    }

    #[test]
    fn matches_vec_model() {
        let (mut directory, mut model) = (Directory::default(), Vec::new());
        let mut rng = crate::rng::Rng::new(7);
        for number in 0..6000 {
            let index = rng.below(model.len() + 1);
            match rng.below(5) {
                0 => directory.push_front(chunk(number)),
                1 => directory.push_back(chunk(number)),
                _ => directory.insert(index, chunk(number)),
            }
            let found = numbers(&directory).iter().position(|&found| found == number);
            model.insert(found.expect("the chunk was added"), number);
            if rng.below(200) == 0 {
                let end = (index + rng.below(900)).min(model.len());
                let removed = directory.take(index.min(end)..end);
                assert_eq!(numbers(&removed), model.drain(index.min(end)..end).collect::<Vec<_>>());
                assert_matches_model(&directory, &model);
            }
        }
        assert_matches_model(&directory, &model);
        assert!(directory.blocks.len() < 4 * model.len().div_ceil(BLOCK_LEN_MAX) + 4);
        while !model.is_empty() {
            let index = rng.below(model.len());
            assert!(directory.get(index).is_some());
            directory.remove(index);
            model.remove(index);
        }
        assert_matches_model(&directory, &model);
        assert!(directory.get(0).is_none() && directory.blocks.is_empty());
    }
}
