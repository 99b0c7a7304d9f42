//! Appends to the streams that the shard serves, and trims them.

use std::rc::Rc;
use std::time::Duration;

use quoris_env::next_tick;
use quoris_proto::migration::feed_reply::Status;
use quoris_proto::migration::{FeedAppend, FeedReply};
use quoris_types::feed::{Feed, WhenFull};
use tokio::sync::oneshot;

use super::{ShardFeeds, reply};
use crate::proposals::ProposalOutcome;
use crate::sequencer::command_payload;

/// How often a stream is checked for acknowledged entries. An append trims it too.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

impl ShardFeeds {
    /// Whether clients can access this key here.
    pub(super) fn serves(&self, db: u16, key: &[u8]) -> bool {
        let engine = self.engine.metadata();
        let slot = engine.colocation().slot_of(db, key);
        db < engine.settings().databases
            && engine.slots().serves(slot)
            && !engine.placement().is_blocked(db, key)
            && self.cluster.owns_all([slot].into_iter())
    }

    pub(super) fn stream_bytes(&self, feed: &Feed) -> u64 {
        self.engine.metadata().key_sizes(feed.db, &feed.stream).memory as u64
    }

    /// A transaction across shards that has locked the stream may be working on a copy of it.
    fn may_write(&self, feed: &Feed) -> bool {
        let mut keys = vec![(feed.db, feed.stream.clone())];
        self.writes.retain_unlocked(&mut keys);
        !keys.is_empty()
            && self.serves(feed.db, &feed.stream)
            && self.writes.clients.get().knows_locks()
            && self.writes.host.get().allows_background_writes()
    }

    /// `maxmemory` does not apply, because the feed has a limit of its own.
    pub(super) async fn append(&self, FeedAppend { feed, source, batch }: FeedAppend) -> FeedReply {
        let definition = self.engine.metadata().feeds().definitions().by_id(feed).cloned();
        let Some(feed) = definition.filter(|feed| self.may_write(feed)) else {
            return reply(Status::NotReady);
        };
        let (accountant, bytes) = (&self.admission.accountant, batch.len() as u64);
        let is_full = self.stream_bytes(&feed) >= feed.stream_bytes_max
            || bytes > accountant.write_bytes_max();
        if is_full && feed.when_full == WhenFull::Refuse && bytes > 0 {
            return reply(Status::Full);
        }
        if accountant.must_wait_for_disk(bytes) {
            return reply(Status::NotReady);
        }
        let mode: &[u8] = if is_full { b"drop" } else { b"keep" };
        let outcome =
            self.write("quoris.feed-append", &feed, &[source.as_bytes(), mode, &batch]).await;
        self.admission.eviction.record_growth(bytes);
        let engine = self.engine.borrow_committed().await;
        match engine.feeds().get(feed.id) {
            Some((_, state)) if outcome == ProposalOutcome::Applied => {
                FeedReply { mark: state.inbox.mark(&source), ..reply(Status::Done) }
            }
            _ if engine.has_acknowledged_entries(feed.db, &feed.stream).is_err() => {
                reply(Status::WrongType)
            }
            _ => reply(Status::NotReady),
        }
    }

    /// Runs until dropped.
    pub(super) async fn maintain_stream(&self, feed: &Feed) {
        loop {
            next_tick(MAINTENANCE_INTERVAL).await;
            while self.is_trimmable(feed).await
                && self.write("quoris.feed-trim", feed, &[]).await == ProposalOutcome::Applied
            {
            }
            let has_gap = |(_, state): (_, &quoris_engine::feeds::FeedState)| {
                state.inbox.has_unreported_gap()
            };
            if self.engine.metadata().feeds().get(feed.id).is_some_and(has_gap)
                && self.stream_bytes(feed) < feed.stream_bytes_max
            {
                let source = self.source();
                self.append(FeedAppend { feed: feed.id, source, ..FeedAppend::default() }).await;
            }
        }
    }

    async fn is_trimmable(&self, feed: &Feed) -> bool {
        if !self.serves(feed.db, &feed.stream) {
            return false;
        }
        let engine = self.engine.borrow_committed().await;
        engine.has_acknowledged_entries(feed.db, &feed.stream) == Ok(true) && self.may_write(feed)
    }

    /// Commits a command that changes the stream of `feed`.
    async fn write(&self, name: &str, feed: &Feed, args: &[&[u8]]) -> ProposalOutcome {
        let version = self.engine.metadata().colocation().version;
        let (id, version) = (feed.id.to_string(), version.to_string());
        let command = [&[name.as_bytes(), id.as_bytes(), version.as_bytes()], args].concat();
        // The entry stays in flight even if the caller is dropped.
        let (in_flight, (sender, outcome)) =
            (Rc::clone(&self.state.stream_writes), oneshot::channel());
        self.proposals.propose_with_callback(command_payload(&command), move |outcome| {
            drop(in_flight);
            let _ = sender.send(outcome);
        });
        outcome.await.unwrap_or(ProposalOutcome::Unknown)
    }
}
