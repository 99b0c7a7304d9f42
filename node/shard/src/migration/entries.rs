//! Builds and proposes the log entries of a slot migration, and tracks their outcomes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_engine::SlotSet;
use quoris_resp::encode_command;
use quoris_topology::JobId;
use tokio::sync::oneshot;

use crate::Shard;
use crate::tags::MIGRATION;

/// The outcome of an internal proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The entry was applied successfully.
    Done,
    /// The entry was applied, but the engine rejected one of its commands.
    Refused,
    /// The entry may or may not be committed.
    Unknown,
}

type Tell = Box<dyn FnOnce(Fate)>;

/// Callbacks of the proposals in flight, by tag.
#[derive(Default)]
pub(crate) struct Entries {
    last: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Tell>>,
}

impl Entries {
    /// Runs the callback for `tag`. Returns whether there was one.
    fn settle(&self, tag: Option<u64>, fate: Fate) -> bool {
        let Some(tag) = tag.filter(|tag| MIGRATION.contains(tag)) else { return false };
        let waiting = self.waiting.borrow_mut().remove(&tag);
        let is_known = waiting.is_some();
        waiting.into_iter().for_each(|tell| tell(fate));
        is_known
    }
}

/// A change of the state of slots in a shard's log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Say {
    Stage,
    Seal,
    Serve,
    Drop,
}

impl Say {
    fn word(self) -> &'static [u8] {
        match self {
            Say::Stage => b"stage",
            Say::Seal => b"seal",
            Say::Serve => b"serve",
            Say::Drop => b"drop",
        }
    }
}

/// Builds the entry for a slot transition.
fn change(say: Say, (job, attempt): (JobId, u32), slots: &SlotSet) -> Bytes {
    let (job, attempt, slots) = (job.to_string(), attempt.to_string(), slots.to_string());
    let mut words = vec![&b"quoris.slots"[..], say.word(), job.as_bytes(), attempt.as_bytes()];
    words.extend(slots.split(' ').map(str::as_bytes));
    encoded(words.into_iter())
}

/// Builds the entry that imports one chunk.
pub(super) fn import((job, attempt): (JobId, u32), records: &[u8]) -> Bytes {
    let (job, attempt) = (job.to_string(), attempt.to_string());
    let words = [b"quoris.import", job.as_bytes(), attempt.as_bytes(), records];
    encoded(words.into_iter())
}

fn encoded<'a>(words: impl ExactSizeIterator<Item = &'a [u8]> + Clone) -> Bytes {
    let mut payload = Vec::with_capacity(words.clone().map(|word| word.len() + 16).sum());
    encode_command(&mut payload, words);
    payload.into()
}

impl Shard {
    /// Proposes an entry after the client batches proposed so far, and calls `callback` with its
    /// outcome.
    pub(crate) fn put_and(&self, payload: Bytes, tell: impl FnOnce(Fate) + 'static) {
        let entries = &self.migrating.entries;
        let tag = entries.last.get().max(MIGRATION.start) + 1;
        entries.last.set(tag);
        entries.waiting.borrow_mut().insert(tag, Box::new(tell));
        self.propose(tag, payload);
    }

    /// Proposes a slot transition and waits for its outcome.
    pub(super) async fn say(&self, say: Say, attempt: (JobId, u32), slots: &SlotSet) -> Fate {
        self.put(change(say, attempt, slots)).await
    }

    /// Records the users and settings of the cluster in the log, for point-in-time recovery. Returns
    /// whether the entry is known to be committed.
    pub async fn log_cluster_config(&self, text: &[u8]) -> bool {
        self.engine_version() >= quoris_engine::version::BACKUP_COMMANDS
            && self.put(encoded([b"quoris.config", text].into_iter())).await == Fate::Done
    }

    /// Proposes an entry and waits for its outcome.
    pub(crate) async fn put(&self, payload: Bytes) -> Fate {
        let (sender, fate) = oneshot::channel();
        self.put_and(payload, |fate| {
            let _ = sender.send(fate);
        });
        fate.await.unwrap_or(Fate::Unknown)
    }
}

/// Completes the proposal with `tag`, which was applied with `failed` failing commands.
pub(crate) fn applied(shard: &Shard, tag: Option<u64>, failed: usize) {
    let fate = if failed == 0 { Fate::Done } else { Fate::Refused };
    if shard.migrating.entries.settle(tag, fate) {
        shard.migrating.ring();
    }
}

/// Completes the proposal with `tag`, which was rejected or whose outcome is unknown.
pub(crate) fn lost(shard: &Shard, tag: u64) {
    if shard.migrating.entries.settle(Some(tag), Fate::Unknown) {
        shard.migrating.ring();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_job_attempt_and_slots() {
        let mut slots = SlotSet::default();
        ["0-9", "12"].iter().for_each(|word| slots.add_range(word).expect("a range"));
        let entry = change(Say::Seal, (JobId::new([7; 20]), 3), &slots);
        let expected = format!(
            "*6\r\n$12\r\nquoris.slots\r\n$4\r\nseal\r\n$40\r\n{}\r\n$1\r\n3\r\n$3\r\n0-9\r\n$2\r\n12\r\n",
            "07".repeat(20)
        );
        assert_eq!(String::from_utf8_lossy(&entry), expected);
    }
}
