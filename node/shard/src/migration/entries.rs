//! What leaders put into their shard's log to move slots, and what becomes of it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_engine::SlotSet;
use quoris_resp::encode_command;
use quoris_topology::JobId;
use tokio::sync::oneshot;

use crate::Shard;
use crate::tags::MIGRATION;

/// What has become of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It has been applied, and did what it says.
    Done,
    /// It has been applied, and the engine has refused it.
    Refused,
    /// It may or may not be applied.
    Unknown,
}

/// Is told what has become of an entry.
type Tell = Box<dyn FnOnce(Fate)>;

/// Entries under way.
#[derive(Default)]
pub(crate) struct Entries {
    last: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Tell>>,
}

impl Entries {
    /// True if somebody has waited for it.
    fn settle(&self, tag: Option<u64>, fate: Fate) -> bool {
        let Some(tag) = tag.filter(|tag| MIGRATION.contains(tag)) else { return false };
        let waiting = self.waiting.borrow_mut().remove(&tag);
        let is_known = waiting.is_some();
        waiting.into_iter().for_each(|tell| tell(fate));
        is_known
    }
}

/// What a shard's log can say about slots.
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

/// The entry that changes what a shard does with slots.
fn change(say: Say, (job, attempt): (JobId, u32), slots: &SlotSet) -> Bytes {
    let (job, attempt, slots) = (job.to_string(), attempt.to_string(), slots.to_string());
    let mut words = vec![&b"quoris.slots"[..], say.word(), job.as_bytes(), attempt.as_bytes()];
    words.extend(slots.split(' ').map(str::as_bytes));
    encoded(words.into_iter())
}

/// The entry that takes a parcel in.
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
    /// Puts an entry into the shard's log, behind all that clients have written so far, and calls
    /// `tell` when it is known what has become of it.
    pub(crate) fn put_and(&self, payload: Bytes, tell: impl FnOnce(Fate) + 'static) {
        let entries = &self.migrating.entries;
        let tag = entries.last.get().max(MIGRATION.start) + 1;
        entries.last.set(tag);
        entries.waiting.borrow_mut().insert(tag, Box::new(tell));
        self.propose(tag, payload);
    }

    /// Has the shard's log say something about slots, and waits until it does.
    pub(super) async fn say(&self, say: Say, attempt: (JobId, u32), slots: &SlotSet) -> Fate {
        self.put(change(say, attempt, slots)).await
    }

    /// Records the users and settings of the cluster in the log, for point-in-time recovery. Returns
    /// whether the entry is known to be committed.
    pub async fn log_cluster_config(&self, text: &[u8]) -> bool {
        self.engine_version() >= quoris_engine::version::BACKUP_COMMANDS
            && self.put(encoded([b"quoris.config", text].into_iter())).await == Fate::Done
    }

    /// Puts an entry into the shard's log, and waits until it is known what has become of it.
    pub(crate) async fn put(&self, payload: Bytes) -> Fate {
        let (sender, fate) = oneshot::channel();
        self.put_and(payload, |fate| {
            let _ = sender.send(fate);
        });
        fate.await.unwrap_or(Fate::Unknown)
    }
}

/// An entry with this tag has been applied, and so many of its commands have failed.
pub(crate) fn applied(shard: &Shard, tag: Option<u64>, failed: usize) {
    let fate = if failed == 0 { Fate::Done } else { Fate::Refused };
    if shard.migrating.entries.settle(tag, fate) {
        shard.migrating.ring();
    }
}

/// An entry with this tag has not been applied under it.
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
