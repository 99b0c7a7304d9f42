//! The feeds in a snapshot: one auxiliary field with JSON, followed by the outboxes.
//!
//! ```text
//! quoris-feeds          the definitions, sequence numbers and inboxes
//! quoris-feeds-outbox   feed ID (u64, little-endian) | batch      repeated
//! ```

use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_types::feed::Feeds;
use serde::{Deserialize, Serialize};

use super::{FeedState, FeedTable, Inbox, Outbox, item};

pub(crate) const SNAPSHOT_FIELD: &str = "quoris-feeds";
const OUTBOX_FIELD: &str = "quoris-feeds-outbox";

const BATCH_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    generation: u64,
    feeds: Feeds,
    /// For each feed: the outbox's last sequence number and dropped records, and the inbox.
    states: Vec<(u64, u64, Inbox)>,
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the keys of its maps are strings")
}

impl FeedTable {
    /// Calls `write` with the name and the value of each field. There are none before the first feed.
    pub(crate) fn save(&self, mut write: impl FnMut(&str, &[u8])) {
        if self.revision() == super::Revision::default() {
            return;
        }
        let states = self
            .states
            .iter()
            .map(|it| (it.outbox.last_sequence, it.outbox.dropped, it.inbox.clone()));
        let (generation, feeds) = (self.generation, Feeds::clone(&self.feeds));
        write(SNAPSHOT_FIELD, &to_json(&Header { generation, feeds, states: states.collect() }));
        for (feed, state) in self.iter() {
            let mut mark = 0;
            while let Some((batch, last)) = state.outbox.batch(mark, BATCH_BYTES, |_| true) {
                write(OUTBOX_FIELD, &[&feed.id.to_le_bytes()[..], &batch].concat());
                mark = last;
            }
        }
    }

    /// Reads a field whose name starts with [`SNAPSHOT_FIELD`]. Returns `None` if it is malformed.
    pub(crate) fn load(&mut self, name: &str, value: &[u8]) -> Option<()> {
        if name == OUTBOX_FIELD {
            let (id, mut batch) = value.split_first_chunk()?;
            let outbox = &mut self.state_mut(u64::from_le_bytes(*id))?.outbox;
            while !batch.is_empty() {
                let (sequence, item, rest) = item::split_batch(batch)?;
                outbox.restore(sequence, item.into());
                batch = rest;
            }
            return Some(());
        }
        let Header { generation, feeds, states } = serde_json::from_slice(value).ok()?;
        let restore = |(last_sequence, dropped, inbox)| {
            let mut outbox = Outbox::default();
            (outbox.last_sequence, outbox.dropped) = (last_sequence, dropped);
            FeedState { outbox, inbox }
        };
        let states: Vec<_> = states.into_iter().map(restore).collect();
        (name == SNAPSHOT_FIELD && states.len() == feeds.definitions.len())
            .then(|| *self = FeedTable { generation, feeds: Arc::new(feeds), states })
    }
}
