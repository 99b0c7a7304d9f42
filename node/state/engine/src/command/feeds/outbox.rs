//! The items of one feed that its stream may not have yet.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quoris_types::feed::Feed;

use super::item;

/// An outbox absorbs bursts and failovers. Retention is the job of the stream.
const CAPACITY_BYTES_MAX: u64 = 4 << 20;

/// A sequence number is at least the time in milliseconds, shifted by this many bits. A shard that
/// has lost its latest entries thus continues above the mark that they have left.
const TIME_SHIFT: u32 = 16;

/// An outbox that has had more items returns their memory once it is empty.
const KEPT_CAPACITY: usize = 4096;

#[derive(Debug, Default)]
pub struct Outbox {
    /// With increasing sequence numbers.
    items: VecDeque<(u64, Box<[u8]>)>,
    /// The size of the items as a batch.
    bytes: usize,
    pub(super) last_sequence: u64,
    pub(super) dropped: u64,
}

impl Outbox {
    /// The size at which the feed's outbox is full. Writes that are under way can exceed it.
    #[inline]
    pub(super) fn capacity_for(feed: &Feed) -> usize {
        feed.stream_bytes_max.min(CAPACITY_BYTES_MAX) as usize
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of records that were dropped because it was full.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    pub fn first_pending(&self) -> Option<u64> {
        self.items.front().map(|(sequence, _)| *sequence)
    }

    pub(super) fn last_pending(&self) -> Option<u64> {
        self.items.back().map(|(sequence, _)| *sequence)
    }

    /// Returns the items that follow `mark`, up to the one that brings the batch to `bytes_max`, and
    /// the last one's sequence number. A barrier applies only if `is_member` holds for its shard.
    pub fn batch(
        &self,
        mark: u64,
        bytes_max: usize,
        is_member: impl Fn(&str) -> bool,
    ) -> Option<(Vec<u8>, u64)> {
        let first = self.items.partition_point(|(sequence, _)| *sequence <= mark);
        let (mut batch, mut last) = (Vec::new(), None);
        for (sequence, item) in self.items.range(first..) {
            let applies = item::awaited_shard(item).is_none_or(&is_member);
            item::append_to_batch(
                *sequence,
                if applies { item } else { item::NOTHING },
                &mut batch,
            );
            last = Some(*sequence);
            if batch.len() >= bytes_max {
                break;
            }
        }
        Some((batch, last?))
    }

    /// Returns a batch that only raises the mark to the last sequence number, if there has been one.
    /// All items must have been delivered.
    pub fn empty_batch(&self) -> Option<Vec<u8>> {
        let mut batch = Vec::new();
        item::append_to_batch(self.last_sequence, item::NOTHING, &mut batch);
        (self.last_sequence > 0).then_some(batch)
    }

    pub(super) fn push(&mut self, item: Box<[u8]>, now_ms: u64) {
        self.last_sequence = (self.last_sequence + 1).max(now_ms << TIME_SHIFT);
        self.restore(self.last_sequence, item);
    }

    /// Stands in for a dropped record. A `gap` at the end is renewed, because a consumer may have
    /// seen it already.
    pub(super) fn push_gap(&mut self, now_ms: u64) {
        self.dropped += 1;
        if let Some((_, gap)) = self.items.pop_back_if(|(_, item)| item::is_gap(item)) {
            self.bytes -= item::HEADER_BYTES + gap.len();
        }
        self.push(item::marker(item::GAP, now_ms), now_ms);
    }

    pub(super) fn restore(&mut self, sequence: u64, item: Box<[u8]>) {
        self.bytes += item::HEADER_BYTES + item.len();
        self.items.push_back((sequence, item));
    }

    /// Removes the items up to `mark`.
    pub(crate) fn release(&mut self, mark: u64) {
        while let Some((_, item)) = self.items.pop_front_if(|(sequence, _)| *sequence <= mark) {
            self.bytes -= item::HEADER_BYTES + item.len();
        }
        if self.items.is_empty() {
            self.items.shrink_to(KEPT_CAPACITY);
        }
    }
}
