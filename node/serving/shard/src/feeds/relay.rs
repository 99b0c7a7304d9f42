//! Sends the items of an outbox to the feed's stream, and releases them once it has them.
//!
//! An outbox holds only committed items, and the stream ignores those that it already has. A leader
//! that has been deposed can therefore do no harm, and a new one simply starts at the first item.

use std::time::Duration;

use quoris_proto::migration::FeedAppend;
use quoris_proto::migration::feed_reply::Status;
use quoris_proto::migration::feed_request::Action;
use quoris_topology::ShardId;
use quoris_types::feed::Feed;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{RETRY_INTERVAL, ShardFeeds};

/// Applying a batch occupies the stream's node for about a millisecond.
const BATCH_BYTES: usize = 256 << 10;

/// How long a release waits for further deliveries. It costs a log entry, and delays no record.
const RELEASE_DELAY: Duration = Duration::from_millis(20);

/// The first pause after a batch that has made no progress, as at a barrier.
const STALL_DELAY_MIN: Duration = Duration::from_millis(2);

impl ShardFeeds {
    /// Runs until dropped.
    pub(super) async fn relay(&self, feed: &Feed) {
        let (delivered, marks) = watch::channel(0);
        tokio::join!(self.deliver(feed, &delivered), self.release(feed, marks));
    }

    async fn deliver(&self, feed: &Feed, delivered: &watch::Sender<u64>) {
        let (mut changes, mut delay) = (self.state.changes.subscribe(), STALL_DELAY_MIN);
        // A stream's shard that has lost data has a new term, and needs this shard's mark again.
        let (mut topology, mut informed) = (self.cluster.view.changes(), None);
        loop {
            changes.mark_unchanged();
            topology.mark_unchanged();
            let (mark, owner) = (*delivered.borrow(), self.owner_of(feed.db, &feed.stream));
            let term = owner.and_then(|id| Some(self.cluster.view.topology().shard(id)?.term));
            let reminder = || self.empty_batch(feed).filter(|_| informed != Some((owner, term)));
            let items = self.next_batch(feed, mark);
            let has_items = items.is_some();
            let Some(batch) = items.or_else(reminder) else {
                // The senders outlive `self`.
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = topology.changed() => {}
                }
                continue;
            };
            let append = FeedAppend { feed: feed.id, source: self.source(), batch: batch.into() };
            let answer = self.call(owner, Action::Append(append)).await;
            if answer.status() == Status::Done {
                informed = Some((owner, term));
            }
            if has_items && matches!(answer.status(), Status::Full | Status::WrongType) {
                self.state.blocked.borrow_mut().insert(feed.id);
            } else {
                self.state.blocked.borrow_mut().remove(&feed.id);
            }
            if answer.mark > mark {
                delivered.send_replace(answer.mark);
                delay = STALL_DELAY_MIN;
            } else {
                sleep(delay).await;
                delay = RETRY_INTERVAL.min(2 * delay);
            }
        }
    }

    /// A shard leaves the topology with empty outboxes, or is lost with them. Either way, no barrier
    /// waits for it any longer.
    fn next_batch(&self, feed: &Feed, mark: u64) -> Option<Vec<u8>> {
        let (engine, topology) = (self.engine.metadata(), self.cluster.view.topology());
        let is_member = |id: &str| id.parse().is_ok_and(|id: ShardId| topology.shard(id).is_some());
        // A stream can exceed its limit by one batch of each shard.
        let bytes_max = BATCH_BYTES.min(feed.stream_bytes_max as usize / 8);
        Some(engine.feeds().get(feed.id)?.1.outbox.batch(mark, bytes_max, is_member)?.0)
    }

    fn empty_batch(&self, feed: &Feed) -> Option<Vec<u8>> {
        self.engine.metadata().feeds().get(feed.id)?.1.outbox.empty_batch()
    }

    async fn release(&self, feed: &Feed, mut marks: watch::Receiver<u64>) {
        let first_pending =
            || self.engine.metadata().feeds().get(feed.id)?.1.outbox.first_pending();
        while marks
            .wait_for(|mark| first_pending().is_some_and(|first| first <= *mark))
            .await
            .is_ok()
        {
            sleep(RELEASE_DELAY).await;
            let (id, mark) = (feed.id.to_string(), marks.borrow().to_string());
            self.commit(&[b"quoris.feed-release", id.as_bytes(), mark.as_bytes()]).await;
        }
    }
}
