//! Batches in flight.
//!
//! A batch is in flight from its proposal until it is applied or fails. Its *tag* is a sequence
//! number that is proposed with it, and identifies it when the outcome is known.

use std::collections::{BTreeSet, VecDeque};

use quoris_shard_api::Client;

use super::Batch;

/// Batches that have been proposed, in the order of their tags.
pub(crate) struct PendingBatches<C, S> {
    batches: VecDeque<(u64, Batch<C, S>)>,
    /// The sum of [`Batch::request_bytes`] over `batches`.
    request_bytes: usize,
    last_tag: u64,
    /// Whether a batch has been removed from `batches` while its scripts run.
    is_executing: bool,
    /// Tags of timed-out batches. Their clients have been answered, but they may still be applied.
    in_doubt: BTreeSet<u64>,
    /// Emptied batches, kept for their allocations.
    spare: Vec<Batch<C, S>>,
}

impl<C, S> Default for PendingBatches<C, S> {
    fn default() -> Self {
        PendingBatches {
            batches: VecDeque::new(),
            request_bytes: 0,
            last_tag: 0,
            is_executing: false,
            in_doubt: BTreeSet::new(),
            spare: Vec::new(),
        }
    }
}

impl<C: Client, S> PendingBatches<C, S> {
    /// Registers a proposed batch and returns its tag.
    pub(crate) fn push(&mut self, batch: Batch<C, S>) -> u64 {
        self.last_tag += 1;
        self.request_bytes += batch.request_bytes();
        self.batches.push_back((self.last_tag, batch));
        self.last_tag
    }

    /// Removes and returns the batch with this tag.
    pub(crate) fn take(&mut self, tag: u64) -> Option<Batch<C, S>> {
        let (_, batch) = if self.batches.front().is_some_and(|(front, _)| *front == tag) {
            self.batches.pop_front()?
        } else {
            let index = self.batches.binary_search_by_key(&tag, |(tag, _)| *tag).ok()?;
            self.batches.remove(index)?
        };
        self.request_bytes -= batch.request_bytes();
        Some(batch)
    }

    /// Like [`PendingBatches::take`], but the batch still counts as in flight.
    pub(crate) fn begin_execution(&mut self, tag: u64) -> Option<Batch<C, S>> {
        self.take(tag).inspect(|_| self.is_executing = true)
    }

    /// Puts back the batch from [`PendingBatches::begin_execution`].
    pub(crate) fn end_execution(&mut self, tag: u64, batch: Batch<C, S>) {
        self.is_executing = false;
        self.put_back(tag, batch);
    }

    /// Puts back a batch from [`PendingBatches::take`].
    pub(crate) fn put_back(&mut self, tag: u64, batch: Batch<C, S>) {
        self.request_bytes += batch.request_bytes();
        let index = self.batches.partition_point(|(other, _)| *other < tag);
        self.batches.insert(index, (tag, batch));
    }

    /// Returns the batch with this tag.
    pub(crate) fn get(&self, tag: u64) -> Option<&Batch<C, S>> {
        self.batches.iter().find(|(other, _)| *other == tag).map(|(_, batch)| batch)
    }

    /// Returns the total size of the requests in flight.
    pub(crate) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Returns the total size of the writes in the batches in flight that have scripts.
    pub(crate) fn script_bytes(&self) -> usize {
        self.batches().filter(|batch| batch.has_scripts).map(|batch| batch.proposed.len()).sum()
    }

    /// Returns the batches in flight, in proposal order.
    pub(crate) fn batches(&self) -> impl Iterator<Item = &Batch<C, S>> {
        self.batches.iter().map(|(_, batch)| batch)
    }

    /// Records that a batch has timed out but may still be applied.
    pub(crate) fn mark_in_doubt(&mut self, tag: u64) {
        self.in_doubt.insert(tag);
    }

    /// Records that a timed-out batch has been applied or has failed.
    pub(crate) fn resolve_in_doubt(&mut self, tag: u64) {
        self.in_doubt.remove(&tag);
    }

    /// Whether a timed-out batch may still be applied. Its contents are no longer known.
    pub(crate) fn has_in_doubt(&self) -> bool {
        !self.in_doubt.is_empty()
    }

    /// The tag of the batch that was proposed last.
    pub(crate) fn newest_tag(&self) -> u64 {
        self.last_tag
    }

    /// Returns the tags of the batches in flight, up to and including `newest`.
    pub(crate) fn tags_up_to(&self, newest: u64) -> Vec<u64> {
        let tags = self.batches.iter().map(|(tag, _)| *tag);
        tags.take_while(|tag| *tag <= newest).collect()
    }

    /// Returns the number of batches in flight.
    pub(crate) fn len(&self) -> usize {
        self.batches.len() + usize::from(self.is_executing)
    }

    /// Returns an empty batch, reusing a finished one if possible.
    pub(crate) fn empty_batch(&mut self) -> Batch<C, S> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps a finished batch's allocations for reuse.
    pub(crate) fn reuse(&mut self, batch: Batch<C, S>) {
        if self.spare.len() < 8 {
            self.spare.push(batch.recycle());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::TestClient;
    use super::*;

    #[test]
    fn batches_are_found_by_tag_in_any_order() {
        let mut pending = PendingBatches::<TestClient, ()>::default();
        let tags: Vec<_> = (0..4).map(|_| pending.push(Batch::default())).collect();
        assert!(pending.take(tags[2]).is_some());
        assert!(pending.take(tags[2]).is_none());
        assert!(pending.take(tags[0]).is_some());
        assert!(pending.take(tags[3]).is_some());
        assert_eq!(pending.len(), 1);
        assert!(pending.take(0).is_none());
        pending.mark_in_doubt(tags[1]);
        pending.resolve_in_doubt(tags[0]);
        assert!(pending.has_in_doubt());
        pending.resolve_in_doubt(tags[1]);
        assert!(!pending.has_in_doubt());
    }
}
