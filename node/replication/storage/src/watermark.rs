//! The group watermark: a file that records how far a Raft group's log and vote had advanced. It is
//! stored separately from both, so that a log or metadata file that is missing, truncated or
//! restored from an older backup can be detected.
//!
//! The file holds three copies of this record, at bytes 0, 4096 and 8192. The valid copy with the
//! highest sequence number is current. Integers are little-endian.
//!
//! ```text
//! offset size
//!  0     8   "QUORWMK\n"
//!  8     8   sequence number
//! 16     8   flags, see `WatermarkContents`
//!              bit 0: has a vote           bit 4: fsync is disabled
//!              bit 1: vote is committed    bit 5: the node is recovering lost state
//!              bit 2: has `durable`        bit 6: an operator has accepted a loss
//!              bit 3: has `committed`
//! 24    16   last synced vote: term, node
//! 40    16   `durable`, the last synced log position: term, index
//! 56    16   `committed`, a position known to be committed: term, index
//! 72     4   CRC32C of bytes 0..72
//! ```
//!
//! The watermark never claims more than is durable: it is raised after the log or vote has been
//! synced, and lowered, durably, before the log is truncated. Raising it is one write to copy 0
//! without a sync, so it is exact after a process crash and may lag after a power failure. Synced
//! writes alternate between the other two copies, so a torn write never destroys the last of them.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Buf as _;
use quoris_types::{LogIndex, LogPosition, Term};

use crate::disk::{Disk, DiskFile, OpenMode, parent, rewrite_in_place};

const MAGIC: [u8; 8] = *b"QUORWMK\n";
const BODY_BYTES: usize = 72;
const COPY_BYTES: usize = BODY_BYTES + 4;
const COPY_STRIDE_BYTES: u64 = 4096;
const FILE_BYTES: u64 = 2 * COPY_STRIDE_BYTES + COPY_BYTES as u64;
const UNSYNCED_COPY: u64 = 0;

/// A Raft vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedVote {
    pub term: Term,
    /// The candidate or leader.
    pub node: u64,
    /// Whether that node is known to have been elected.
    pub is_committed: bool,
}

/// The contents of a watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatermarkContents {
    /// Grows with every write. The metadata store keeps a copy, which reveals an outdated file.
    pub sequence: u64,
    /// The last vote that was synced.
    pub vote: Option<SavedVote>,
    /// The last log position that was synced.
    pub durable: Option<LogPosition>,
    /// A position that was known to be committed.
    pub committed: Option<LogPosition>,
    /// Entries are acknowledged before they are synced, so `durable` does not cover all of them.
    pub fsync_disabled: bool,
    /// State was lost, and the node has not caught up since.
    pub is_recovering: bool,
    /// An operator has allowed the next start to continue with the remaining data.
    pub accepts_loss: bool,
}

/// Counts truncations, so that a sync which began before one cannot raise the watermark after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation(u64);

/// An open watermark file. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug)]
pub struct GroupWatermark(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: Box<dyn DiskFile>,
    state: Mutex<State>,
    /// Held during a sync, which must not delay callers that only raise the watermark.
    synced: Mutex<LastSync>,
}

#[derive(Debug)]
struct State {
    marks: WatermarkContents,
    generation: Generation,
    is_closed: bool,
}

/// The copy and sequence number of the last synced write.
#[derive(Debug)]
struct LastSync {
    copy: u64,
    sequence: u64,
}

impl GroupWatermark {
    /// The file name, in the data directory, for the shard group.
    pub const SHARD: &str = "shard.watermark";
    /// The file name for the topology group.
    pub const TOPOLOGY: &str = "topology.watermark";

    /// Opens or creates the file. Without a valid copy, the contents are the default, with sequence
    /// 0. All copies are allocated, so that later writes need no space, except on a copy-on-write
    /// file system.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let mode = if disk.exists(path)? { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let file = disk.open(path, mode)?;
        let len = file.len()?;
        let mut copies = Vec::new();
        for copy in (0..3).filter(|copy| copy * COPY_STRIDE_BYTES + COPY_BYTES as u64 <= len) {
            let mut bytes = [0; COPY_BYTES];
            file.read_exact_at(&mut bytes, copy * COPY_STRIDE_BYTES)?;
            copies.extend(decode(&bytes).map(|marks| (copy, marks)));
        }
        if len > 0 {
            rewrite_in_place(file.as_ref(), 0..len)?;
        }
        if len < FILE_BYTES {
            file.write_all_at(&vec![0; (FILE_BYTES - len) as usize], len)?;
        }
        file.sync_data()?;
        disk.sync_dir(parent(path))?;
        copies.sort_by_key(|(_, marks)| marks.sequence);
        let marks = copies.last().map(|(_, marks)| *marks).unwrap_or_default();
        let copy = copies.iter().map(|(copy, _)| *copy).rfind(|copy| *copy != UNSYNCED_COPY);
        Ok(Self(Arc::new(Inner {
            file,
            state: Mutex::new(State { marks, generation: Generation(0), is_closed: false }),
            synced: Mutex::new(LastSync { copy: copy.unwrap_or(1), sequence: 0 }),
        })))
    }

    /// The current contents.
    pub fn marks(&self) -> WatermarkContents {
        self.state().marks
    }

    /// Changes the contents without waiting for the disk. A failed write is ignored: the file then
    /// lags, which is safe, and the next [`GroupWatermark::sync`] writes everything again.
    pub fn update(&self, change: impl FnOnce(&mut WatermarkContents)) {
        self.update_locked(&mut self.state(), change);
    }

    /// Raises the durable position, which the caller has synced.
    pub fn raise(&self, durable: LogPosition) {
        self.update(|marks| marks.durable = marks.durable.max(Some(durable)));
    }

    /// Lowers the durable position to at most `limit`, durably. Call it before truncating the log.
    ///
    /// # Errors
    /// Returns the I/O error. The log must not be truncated then.
    pub fn lower(&self, limit: Option<LogPosition>) -> io::Result<()> {
        let mut state = self.state();
        state.generation.0 += 1;
        if state.marks.durable <= limit {
            return Ok(());
        }
        self.update_locked(&mut state, |marks| marks.durable = limit);
        drop(state);
        self.sync(|_| Ok(()))
    }

    /// Makes the contents durable if they have changed, and then passes their sequence number to
    /// `on_synced`.
    ///
    /// # Errors
    /// Returns the I/O error, or the error of `on_synced`.
    pub fn sync(&self, on_synced: impl FnOnce(u64) -> io::Result<()>) -> io::Result<()> {
        let mut synced = self.synced();
        let state = self.state();
        let marks = state.marks;
        if state.is_closed || marks.sequence == synced.sequence {
            return Ok(());
        }
        drop(state);
        self.write_synced(&mut synced, &marks)?;
        on_synced(marks.sequence)
    }

    /// Makes the contents durable even if they are unchanged, to test that the file is writable.
    ///
    /// # Errors
    /// Returns the I/O error. The last synced copy remains valid.
    pub fn rewrite(&self) -> io::Result<()> {
        let mut synced = self.synced();
        let State { marks, is_closed, .. } = *self.state();
        if is_closed { Ok(()) } else { self.write_synced(&mut synced, &marks) }
    }

    /// Whether [`GroupWatermark::sync`] is known to have nothing to do. Never waits for the disk.
    pub fn is_synced(&self) -> bool {
        self.0.synced.try_lock().is_ok_and(|synced| synced.sequence == self.marks().sequence)
    }

    /// Waits for a running sync, and ignores all later changes: the directory may be reused at
    /// once.
    pub fn close(&self) {
        let _synced = self.synced();
        self.state().is_closed = true;
    }

    pub(crate) fn generation(&self) -> Generation {
        self.state().generation
    }

    /// [`GroupWatermark::raise`], unless the log has been truncated since `generation`.
    pub(crate) fn raise_if_current(&self, generation: Generation, durable: LogPosition) {
        let mut state = self.state();
        if state.generation == generation {
            self.update_locked(&mut state, |marks| {
                marks.durable = marks.durable.max(Some(durable))
            });
        }
    }

    fn write_synced(&self, synced: &mut LastSync, marks: &WatermarkContents) -> io::Result<()> {
        // Alternates between copies 1 and 2.
        let copy = 3 - synced.copy;
        self.0.file.write_all_at(&encode(marks), copy * COPY_STRIDE_BYTES)?;
        self.0.file.sync_data()?;
        *synced = LastSync { copy, sequence: marks.sequence };
        Ok(())
    }

    fn update_locked(&self, state: &mut State, change: impl FnOnce(&mut WatermarkContents)) {
        let before = state.marks;
        change(&mut state.marks);
        if state.marks != before && !state.is_closed {
            state.marks.sequence += 1;
            let _ =
                self.0.file.write_all_at(&encode(&state.marks), UNSYNCED_COPY * COPY_STRIDE_BYTES);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn synced(&self) -> MutexGuard<'_, LastSync> {
        self.0.synced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn encode(marks: &WatermarkContents) -> [u8; COPY_BYTES] {
    let flags = [
        marks.vote.is_some(),
        marks.vote.is_some_and(|vote| vote.is_committed),
        marks.durable.is_some(),
        marks.committed.is_some(),
        marks.fsync_disabled,
        marks.is_recovering,
        marks.accepts_loss,
    ];
    let flags = flags.iter().rev().fold(0, |bits, flag| bits << 1 | u64::from(*flag));
    let pair =
        |position: Option<LogPosition>| position.map_or([0; 2], |at| [at.term.0, at.index.0]);
    let words = [
        [marks.sequence, flags],
        marks.vote.map_or([0; 2], |vote| [vote.term.0, vote.node]),
        pair(marks.durable),
        pair(marks.committed),
    ];
    let mut copy = [0; COPY_BYTES];
    copy[..8].copy_from_slice(&MAGIC);
    for (bytes, word) in copy[8..].chunks_exact_mut(8).zip(words.as_flattened()) {
        bytes.copy_from_slice(&word.to_le_bytes());
    }
    let checksum = crc32c::crc32c(&copy[..BODY_BYTES]);
    copy[BODY_BYTES..].copy_from_slice(&checksum.to_le_bytes());
    copy
}

fn decode(copy: &[u8; COPY_BYTES]) -> Option<WatermarkContents> {
    let checksum = crc32c::crc32c(&copy[..BODY_BYTES]).to_le_bytes();
    let word = |offset: usize| (&copy[offset..]).get_u64_le();
    let flag = |bit: u64| word(16) & bit != 0;
    let position =
        |offset: usize| LogPosition { term: Term(word(offset)), index: LogIndex(word(offset + 8)) };
    (copy[..8] == MAGIC && copy[BODY_BYTES..] == checksum).then(|| WatermarkContents {
        sequence: word(8),
        vote: flag(1).then(|| SavedVote {
            term: Term(word(24)),
            node: word(32),
            is_committed: flag(2),
        }),
        durable: flag(4).then(|| position(40)),
        committed: flag(8).then(|| position(56)),
        fsync_disabled: flag(16),
        is_recovering: flag(32),
        accepts_loss: flag(64),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    fn position_at(index: u64) -> LogPosition {
        LogPosition { term: Term(2), index: LogIndex(index) }
    }

    #[test]
    fn a_power_failure_never_undoes_a_lowering() {
        let path = Path::new("/data/shard.watermark");
        for seed in 0..100 {
            let disk = MemoryDisk::new();
            disk.create_dir_all(parent(path)).unwrap();
            let watermark = GroupWatermark::open(&disk, path).unwrap();
            watermark.raise(position_at(9));
            let before_truncation = watermark.generation();
            watermark.lower(Some(position_at(4))).unwrap();
            watermark.raise_if_current(before_truncation, position_at(10));
            watermark.raise(position_at(5));
            disk.crash(seed);
            let durable = GroupWatermark::open(&disk, path).unwrap().marks().durable;
            assert!(
                [Some(position_at(4)), Some(position_at(5))].contains(&durable),
                "seed {seed}: {durable:?}"
            );
        }
    }

    #[test]
    fn a_new_watermark_needs_no_further_space() {
        let (disk, path) = (MemoryDisk::new(), Path::new("/data/shard.watermark"));
        disk.create_dir_all(parent(path)).unwrap();
        let watermark = GroupWatermark::open(&disk, path).unwrap();
        disk.set_full(true);
        for index in 1..=3 {
            watermark.raise(position_at(index));
            watermark.sync(|_| Ok(())).unwrap();
        }
    }

    #[test]
    fn marks_survive_encoding() {
        let marks = WatermarkContents {
            sequence: 7,
            vote: Some(SavedVote { term: Term(3), node: u64::MAX, is_committed: false }),
            durable: Some(position_at(0)),
            is_recovering: true,
            ..WatermarkContents::default()
        };
        assert_eq!(decode(&encode(&marks)), Some(marks));
    }
}
