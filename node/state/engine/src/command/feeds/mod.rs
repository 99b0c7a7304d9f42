//! The replicated state of change feeds. `docs/design/feeds.md` describes the protocol.
//!
//! ```text
//!  source shard                                     the stream's shard
//!  command ─▶ records ─▶ outbox ──── items ───────▶ inbox marks ─▶ stream
//!                          ▲                            │
//!                          └── release ◀──── mark ──────┘
//! ```
//!
//! An *outbox* holds the [items](item) that the stream may lack, with increasing sequence numbers. A
//! *mark* is the highest number that the stream has from one source shard, so that an item which
//! arrives again is ignored.
//!
//! A command's records wait in the entry's [`Effects`](crate::Effects), and reach the outboxes when
//! the entry is finished. An outbox therefore never holds an uncommitted change.

pub(crate) mod item;
mod outbox;
mod persist;
mod recorder;
mod value;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_types::colocation::Colocation;
use quoris_types::feed::{Feed, Feeds, WhenFull};
use quoris_types::{Slot, recovery_generation};
use serde::{Deserialize, Serialize};

pub use self::outbox::Outbox;
pub(crate) use self::persist::SNAPSHOT_FIELD;
pub(crate) use self::recorder::{Recorder, run};
use crate::command::spec::{Flags, Group, Traits};
use crate::command::{Args, Command};
use crate::error::{CommandError, Result};
use crate::keyspace::Placement;
use crate::keyspace::migration::SlotStates;

pub const PROTECTED: CommandError = CommandError::fixed(
    "ERR the stream of a feed can only be read, acknowledged and trimmed; drop the feed first",
);

/// Commands that only remove data are held back when the outbox is full this many times over.
const REMOVAL_OVERFILL: usize = 2;
/// A script that names none of a full feed's keys is not held back. Its writes to them fail if the
/// outbox is full this many times over.
const SCRIPT_OVERFILL: usize = 4;

/// Identifies the definitions that a shard has installed. A disaster recovery raises the generation,
/// and can lower the version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revision {
    pub generation: u64,
    pub version: u64,
}

/// The delivery progress of a feed's stream. It is current on the shard that serves the stream. All its
/// numbers only increase, so copies are merged by their maximum.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inbox {
    /// By the ID of the source shard.
    pub(crate) marks: BTreeMap<String, u64>,
    /// The number of records that were dropped because the stream was full.
    pub(crate) dropped: u64,
    /// How many of those were `gap` records of an outbox.
    pub(crate) dropped_gaps: u64,
    /// How many of the dropped records precede a `gap` record.
    pub(crate) reported: u64,
}

impl Inbox {
    pub fn mark(&self, source: &str) -> u64 {
        self.marks.get(source).copied().unwrap_or(0)
    }

    pub fn dropped(&self) -> u64 {
        self.dropped - self.dropped_gaps
    }

    /// Whether the stream lacks a `gap` record.
    pub fn has_unreported_gap(&self) -> bool {
        self.dropped > self.reported
    }

    fn merge(&mut self, other: Inbox) {
        for (source, mark) in other.marks {
            let own = self.marks.entry(source).or_default();
            *own = mark.max(*own);
        }
        self.dropped = self.dropped.max(other.dropped);
        self.dropped_gaps = self.dropped_gaps.max(other.dropped_gaps);
        self.reported = self.reported.max(other.reported);
    }
}

/// One feed on one shard.
#[derive(Debug, Default)]
pub struct FeedState {
    pub outbox: Outbox,
    pub inbox: Inbox,
}

/// The feed state that a shard needs before it serves keys from another shard.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Handover {
    revision: Revision,
    source: String,
    feeds: Vec<FeedHandover>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FeedHandover {
    id: u64,
    /// The last item in the source's outbox, unless that is empty.
    last_sequence: Option<u64>,
    inbox: Inbox,
}

/// The feeds of a shard.
#[derive(Debug, Default)]
pub struct FeedTable {
    generation: u64,
    feeds: Arc<Feeds>,
    /// In the order of the definitions. Empty in an engine that holds copies, which records nothing.
    states: Vec<FeedState>,
}

impl FeedTable {
    pub fn revision(&self) -> Revision {
        Revision { generation: self.generation, version: self.feeds.version }
    }

    pub fn definitions(&self) -> &Arc<Feeds> {
        &self.feeds
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Feed, &FeedState)> {
        self.feeds.definitions.iter().zip(&self.states)
    }

    pub fn get(&self, id: u64) -> Option<(&Feed, &FeedState)> {
        self.iter().find(|(feed, _)| feed.id == id)
    }

    pub(crate) fn state_mut(&mut self, id: u64) -> Option<&mut FeedState> {
        self.states.get_mut(self.feeds.definitions.iter().position(|feed| feed.id == id)?)
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        !self.states.is_empty()
    }

    /// Returns a table that protects the same streams, and records nothing.
    pub(crate) fn without_state(&self) -> FeedTable {
        FeedTable { feeds: Arc::clone(&self.feeds), ..FeedTable::default() }
    }

    pub(crate) fn is_stream(&self, db: u16, key: &[u8]) -> bool {
        self.feeds.by_stream(db, key).is_some()
    }

    /// Returns the feeds that record the changes of a key, each with its position.
    fn covering<'a>(&'a self, db: u16, key: &'a [u8]) -> impl Iterator<Item = (usize, &'a Feed)> {
        let feeds = self.feeds.definitions[..self.states.len()].iter().enumerate();
        feeds.filter(move |(_, feed)| feed.covers(db, key) && !self.is_stream(db, key))
    }

    /// Whether the writers of some keys must wait.
    #[inline]
    pub fn has_full_outbox(&self) -> bool {
        self.iter().any(|(feed, state)| holds_writers(feed, state, 1))
    }

    /// Whether [`FeedTable::has_room_for_removal`] can be false for some key.
    pub(crate) fn may_hold_keys(&self, placement: &Placement) -> bool {
        self.has_full_outbox() || self.is_recording() && placement.has_blocked_keys()
    }

    /// Whether the leader should propose to expire or evict a key. The keys of a full feed wait, because
    /// their records would take their place in memory.
    pub fn has_room_for_removal(&self, placement: &Placement, db: u16, key: &[u8]) -> bool {
        self.overfilled_feed(db, key, 1).is_none() && !self.defers_removal(placement, db, key)
    }

    /// Whether a key must not expire or be evicted now. While its colocation rule changes, it can be
    /// on two shards, and each would record that.
    pub(crate) fn defers_removal(&self, placement: &Placement, db: u16, key: &[u8]) -> bool {
        self.covering(db, key).next().is_some() && placement.is_blocked(db, key)
    }

    /// Returns a feed whose outbox is full, and for which the command could make records.
    pub fn full_feed_of(&self, db: u16, command: &Command, args: &Args<'_>) -> Option<&Feed> {
        // A write that only reads its keys exists in order to record them.
        let only_records = command.find_key(args, |_, access| access.writes()).is_none();
        let spec = &command.spec;
        let adds_data =
            only_records || spec.flags.has(Flags::DENYOOM) || spec.script_role.is_some();
        let factor = if adds_data { 1 } else { REMOVAL_OVERFILL };
        find_key(db, command, args, |db, key, writes| {
            self.overfilled_feed(db, key, factor).filter(|_| writes || only_records)
        })
    }

    /// Whether a disaster recovery is loading the slot from a backup. Feeds ignore that, and report a
    /// `reset` afterward.
    pub(crate) fn is_restoring(&self, slots: &SlotStates, slot: Slot) -> bool {
        slots.attempt(slot).and_then(|it| recovery_generation(&it.job)) > Some(self.generation)
    }

    /// Whether a command belongs to such a recovery.
    pub fn is_restore(
        &self,
        (slots, colocation): (&SlotStates, &Colocation),
        db: u16,
        command: &Command,
        args: &Args<'_>,
    ) -> bool {
        let key = command.find_key(args, |index, _| {
            self.is_restoring(slots, colocation.slot_of(db, args.get(index)))
        });
        key.is_some()
    }

    /// Whether a script may call the write `command`.
    #[inline]
    pub(crate) fn admits_script_write(&self, db: u16, command: &Command, args: &Args<'_>) -> bool {
        let overfilled = |db, key: &[u8], _| self.overfilled_feed(db, key, SCRIPT_OVERFILL);
        !self.has_full_outbox() || find_key(db, command, args, overfilled).is_none()
    }

    fn overfilled_feed(&self, db: u16, key: &[u8], factor: usize) -> Option<&Feed> {
        let is_full =
            |(index, feed): &(usize, &Feed)| holds_writers(feed, &self.states[*index], factor);
        let (index, _) = self.covering(db, key).find(is_full)?;
        Some(&self.feeds.definitions[index])
    }

    /// Refuses a client's write that could remove, replace or forge the entries of a feed's stream.
    pub(crate) fn check_write(&self, db: u16, command: &Command, args: &Args<'_>) -> Result {
        let spec = &command.spec;
        let is_consumer = spec.group == Group::Stream && !spec.traits.has(Traits::APPENDS_ENTRY);
        if is_consumer || spec.flags.has(Flags::INTERNAL) {
            return Ok(());
        }
        let stream = find_key(db, command, args, |db, key, writes| {
            (writes && self.is_stream(db, key)).then_some(())
        });
        stream.map_or(Ok(()), |()| Err(PROTECTED))
    }

    /// Replaces the definitions, unless these are older. Consumers of the remaining feeds learn of a new
    /// generation through a `reset` record.
    pub(crate) fn install(&mut self, generation: u64, feeds: Feeds, now_ms: u64) {
        if (Revision { generation, version: feeds.version }) <= self.revision() {
            return;
        }
        if generation > self.generation {
            self.report_loss(now_ms);
        }
        let ids = self.feeds.definitions.iter().map(|feed| feed.id);
        let mut kept: BTreeMap<_, _> = ids.zip(self.states.drain(..)).collect();
        let states = feeds.definitions.iter().map(|feed| kept.remove(&feed.id).unwrap_or_default());
        self.states = states.collect();
        (self.generation, self.feeds) = (generation, Arc::new(feeds));
    }

    /// Adds a `reset` record to every feed, because keys or records may have been lost.
    pub(crate) fn report_loss(&mut self, now_ms: u64) {
        for state in &mut self.states {
            state.outbox.push(item::marker(item::RESET, now_ms), now_ms);
        }
    }

    /// Moves the records of a finished entry into the outboxes.
    pub(crate) fn enqueue(&mut self, recorder: &mut Recorder, now_ms: u64) {
        for (id, record) in recorder.take_records() {
            let Some(index) = self.feeds.definitions.iter().position(|feed| feed.id == id) else {
                continue;
            };
            let (feed, outbox) = (&self.feeds.definitions[index], &mut self.states[index].outbox);
            if feed.when_full == WhenFull::Drop && outbox.bytes() >= Outbox::capacity_for(feed) {
                outbox.push_gap(now_ms);
            } else {
                outbox.push(record, now_ms);
            }
        }
    }

    /// Encodes the argument of `quoris.feed-handover`. `source` is the ID of this shard.
    pub fn handover(&self, source: String) -> Vec<u8> {
        let describe = |(feed, state): (&Feed, &FeedState)| FeedHandover {
            id: feed.id,
            last_sequence: state.outbox.last_pending(),
            inbox: state.inbox.clone(),
        };
        let feeds = self.iter().map(describe).collect();
        persist::to_json(&Handover { revision: self.revision(), source, feeds })
    }

    /// Makes all later records wait for those that are still in the source's outboxes. Returns `None`
    /// if the handover is malformed, or if this shard lacks its definitions.
    pub(crate) fn accept_handover(&mut self, encoded: &[u8], now_ms: u64) -> Option<()> {
        let handover: Handover = serde_json::from_slice(encoded).ok()?;
        if handover.revision > self.revision() {
            return None;
        }
        for FeedHandover { id, last_sequence, inbox } in handover.feeds {
            let Some(state) = self.state_mut(id) else { continue };
            state.inbox.merge(inbox);
            if let Some(sequence) = last_sequence {
                state.outbox.push(item::barrier(&handover.source, sequence), now_ms);
            }
        }
        Some(())
    }
}

#[inline]
fn holds_writers(feed: &Feed, state: &FeedState, factor: usize) -> bool {
    feed.when_full == WhenFull::Refuse
        && state.outbox.bytes() >= factor * Outbox::capacity_for(feed)
}

/// Calls `visit` with each key of a command, in each database that it may concern, and with whether
/// the command writes it. Returns the first result.
fn find_key<T>(
    db: u16,
    command: &Command,
    args: &Args<'_>,
    visit: impl Fn(u16, &[u8], bool) -> Option<T>,
) -> Option<T> {
    let (target_db, mut found) = (command.target_database(args), None);
    command.find_key(args, |index, access| {
        let mut databases = [db].into_iter().chain(target_db);
        found = databases.find_map(|db| visit(db, args.get(index), access.writes()));
        found.is_some()
    });
    found
}
