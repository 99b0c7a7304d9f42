//! `quoris-node --replay BACKUP ARCHIVE UNTIL DIRECTORY [shard=ID] [index=N] [commit=ID ...]`:
//! point-in-time recovery of one shard.
//!
//! Applies the [archived](quoris_storage::Archive) log to a backup file exactly as a replica would,
//! and writes the result as a snapshot. The replay stops at the first entry with a causal time after
//! `UNTIL` (the target time), at the end of the archive, or at the first missing or damaged entry.
//! It only reports where and why it stopped: `cluster-cli restore` combines the reports of all
//! shards and decides whether they cover every slot.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use quoris_commands::host_scripts;
use quoris_engine::effects::Effect;
use quoris_engine::snapshot::Loader;
use quoris_engine::transactions::{self, TransactionId};
use quoris_engine::{Engine, Interests, PayloadError, Stamp};
use quoris_shard::{ENGINE_VERSION, empty_engine};
use quoris_storage::{
    Archive, ArchiveWatermarks, Disk, LogItem, LogTail, Record, RecordKind, SkippedCommand,
    SnapshotFile, SnapshotMeta, Snapshots, Timeline, utc,
};
use quoris_types::{LogIndex, Term};
use serde::Serialize;

/// The size at which buffered snapshot data is written out.
const CHUNK_BYTES: usize = 1 << 20;

/// How much log after the target time is searched for migrations; bounds the tolerated clock skew.
const LOOKAHEAD_MS: u64 = 60_000;

/// The start of the entry that `CLUSTER RESETTIME` commits.
const RESET_TIME_PREFIX: &[u8] = b"*2\r\n$16\r\nquoris.resettime\r\n";

/// The arguments of `--replay`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The shard's snapshot file in the backup.
    pub backup: PathBuf,
    /// The directory of the archived log (`archive-dir`).
    pub archive: PathBuf,
    /// Later entries are not applied; milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// An empty directory for the result.
    pub output_dir: PathBuf,
    /// A shard that is not in the backup. It is replayed from its first entry, and `backup` only
    /// provides the hash seed of the cluster.
    pub new_shard: Option<String>,
    /// Entries after this index are not applied.
    pub last_index: Option<LogIndex>,
    /// The prepared parts to execute at the end, because their homes have decided them by then.
    pub commits: Vec<TransactionId>,
}

/// The report of a replay, printed as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReplayReport {
    /// The snapshot of the resulting state.
    pub file: PathBuf,
    /// The index of the last applied entry.
    pub index: LogIndex,
    /// The causal time of the last applied batch of writes. A `cluster-cli` that would ignore
    /// `prepared` expects another name, and so rejects the report.
    #[serde(rename = "causal_time_ms")]
    pub time_ms: u64,
    /// The time of the first batch after the target time, if the replay reached one.
    pub next_ms: Option<u64>,
    /// The time to which a later `CLUSTER RESETTIME` set the shard back, if that is before
    /// `next_ms`. That batch was then written earlier than its timestamp says.
    pub reset_ms: Option<u64>,
    /// The gap or corruption that stopped the replay.
    pub error: Option<String>,
    /// The applied entries that changed the migration state of slots.
    pub transitions: Vec<Transition>,
    /// Attempts of slot migrations (`<job> <number>`) whose slots this shard staged as the target,
    /// within `LOOKAHEAD_MS` after the target time.
    pub staged_later: Vec<String>,
    /// The last record of users and settings among the applied entries.
    pub config: Option<Vec<u8>>,
    /// The transactions across shards of which the result has a prepared part, and the decision.
    pub prepared: Vec<TransactionId>,
    pub decided: Vec<TransactionId>,
}

/// The slot states after an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Transition {
    /// The index of the entry.
    pub index: LogIndex,
    /// The time of the entry.
    pub time_ms: u64,
    /// In the format of [`Preamble::slot_states`](quoris_storage::Preamble::slot_states).
    pub slot_states: String,
}

impl Replay {
    /// Parses the arguments after `--replay`.
    pub(crate) fn parse(args: &[String]) -> Option<Replay> {
        let [backup, archive, until_ms, output_dir, options @ ..] = args else { return None };
        let [backup, archive, output_dir] = [backup, archive, output_dir].map(PathBuf::from);
        let (mut new_shard, mut last_index, mut commits) = (None, None, Vec::new());
        for option in options {
            match option.split_once('=')? {
                ("shard", id) => new_shard = Some(id.to_owned()),
                ("commit", id) => commits.push(id.parse().ok()?),
                ("index", index) => last_index = Some(index.parse().ok()?),
                _ => return None,
            }
        }
        let until_ms = until_ms.parse().ok()?;
        Some(Replay { backup, archive, until_ms, output_dir, new_shard, last_index, commits })
    }

    /// Runs the replay, with the whole state of the shard in memory.
    ///
    /// # Errors
    /// Returns an error if the backup is unreadable or newer than the target time, or if the result
    /// cannot be written. Gaps and corruption in the archive are recorded in the [`ReplayReport`]
    /// instead.
    pub fn run(&self, disk: &Arc<dyn Disk>) -> anyhow::Result<ReplayReport> {
        let backup = SnapshotFile::open(&**disk, &self.backup)?;
        let mut state = match &self.new_shard {
            Some(shard) => ReplayState::empty(shard, &backup)?,
            None => ReplayState::load(&backup)?,
        };
        ensure!(
            state.time_ms() <= self.until_ms,
            "{}: contains writes up to {}, after the requested time: take an older backup",
            self.backup.display(),
            utc::format(state.time_ms())
        );
        let timeline = Timeline::of(&state.meta.group, state.meta.term);
        let archive = Archive::new(Arc::clone(disk), &self.archive, &timeline);
        state.skipped = archive.watermarks().into_iter().flat_map(|file| file.skipped).collect();
        let mut report = ReplayReport::default();
        let result = self.apply_archive(&mut state, &archive, disk, &mut report);
        // An error after the target time only cuts the lookahead short. Slots whose handover it
        // would have proved count as uncovered, and the state itself is complete.
        if report.next_ms.is_none() {
            report.error = result.err().map(|error| format!("{error:#}"));
        }
        self.commits.iter().for_each(|id| state.commit(*id));
        report.prepared = state.engine.transactions().prepared().keys().copied().collect();
        report.decided = state.engine.transactions().decisions().keys().copied().collect();
        let snapshots = Snapshots::open(Arc::clone(disk), &self.output_dir, &state.meta.group)?;
        let file = state.save(&snapshots)?.path().to_owned();
        Ok(ReplayReport { file, index: state.meta.index, time_ms: state.time_ms(), ..report })
    }

    /// Applies the archived entries up to the target time, then scans the next `LOOKAHEAD_MS` of
    /// log for staged migrations, and the rest of it for a reset of shard time.
    fn apply_archive(
        &self,
        state: &mut ReplayState,
        archive: &Archive,
        disk: &Arc<dyn Disk>,
        report: &mut ReplayReport,
    ) -> anyhow::Result<()> {
        ensure!(
            ArchiveWatermarks::are_of_one_history(&archive.watermarks()),
            "two parts of the cluster were recovered separately, and both have written here"
        );
        let end = archive.segments()?.iter().map(|segment| segment.last).max();
        let archived_end = end.map(|end| end.min(self.last_index.unwrap_or(LogIndex::MAX)));
        let Some(end) = archived_end.filter(|end| *end >= state.next_index) else { return Ok(()) };
        let (mut result, mut is_in_lookahead) = (Ok(()), true);
        let mut log = LogTail::starting_at(Arc::clone(disk), archive.dir(), state.next_index);
        log.read_while(|item| {
            let LogItem::Record(record) = item else { return true };
            if let Some(next_ms) = report.next_ms {
                if is_in_lookahead {
                    report.staged_later.extend(staged_attempt(&record.payload));
                }
                is_in_lookahead &= record.stamp.now_ms <= next_ms.saturating_add(LOOKAHEAD_MS);
                let is_reset = record.payload.starts_with(RESET_TIME_PREFIX);
                report.reset_ms = Some(record.stamp.now_ms).filter(|ms| is_reset && *ms < next_ms);
                return report.reset_ms.is_none();
            }
            if self.last_index.is_some_and(|last| record.index > last) {
                return false;
            }
            result = self.replay_record(state, &record, report);
            result.is_ok()
        })?;
        result?;
        ensure!(
            report.next_ms.is_some() || state.next_index > end,
            "the last segment is truncated before entry {}",
            state.next_index
        );
        Ok(())
    }

    /// Checks that `record` continues the log, and applies it unless it is a duplicate or later
    /// than the target time.
    fn replay_record(
        &self,
        state: &mut ReplayState,
        record: &Record,
        report: &mut ReplayReport,
    ) -> anyhow::Result<()> {
        let Record { index, term, stamp, .. } = *record;
        let next = state.next_index;
        let is_consistent = match (index + 1).cmp(&next) {
            std::cmp::Ordering::Less => term <= state.meta.term,
            std::cmp::Ordering::Equal => term == state.meta.term,
            std::cmp::Ordering::Greater => term >= state.meta.term,
        };
        ensure!(
            is_consistent,
            "entry {index} (term {term}) belongs to another history of the shard"
        );
        // Segments overlap if two replicas archived at the same time.
        if index < next {
            return Ok(());
        }
        // Continuity comes first: an entry after a gap says nothing about the target time.
        ensure!(index == next, "entries {next} to {} are missing", index - 1);
        if record.kind == RecordKind::Batch {
            let causal_time_ms = stamp.now_ms.max(transactions::Record::time_of(&record.payload));
            if causal_time_ms > self.until_ms {
                report.next_ms = Some(causal_time_ms);
                report.staged_later.extend(staged_attempt(&record.payload));
                return Ok(());
            }
            if state.apply_batch(record)? {
                let slot_states = state.engine.keyspace().slots().to_text();
                report.transitions.push(Transition { index, time_ms: stamp.now_ms, slot_states });
            }
            if let Some(config) = logged_config(&record.payload) {
                report.config = Some(config.to_vec());
            }
        }
        (state.meta.index, state.meta.term, state.next_index) = (index, term, index + 1);
        Ok(())
    }
}

/// `<job> <number>` if the payload is `quoris.slots stage <job> <number> ...`.
fn staged_attempt(payload: &[u8]) -> Option<String> {
    let count_end = payload.iter().position(|byte| *byte == b'\n')?;
    let rest = payload[count_end..].strip_prefix(b"\n$12\r\nquoris.slots\r\n$5\r\nstage\r\n")?;
    let mut args = str::from_utf8(rest).ok()?.lines().skip(1).step_by(2);
    Some(format!("{} {}", args.next()?, args.next()?))
}

/// The argument if the payload is `quoris.config <text>`.
fn logged_config(payload: &[u8]) -> Option<&[u8]> {
    let rest = payload.strip_prefix(b"*2\r\n$13\r\nquoris.config\r\n")?;
    rest.splitn(2, |byte| *byte == b'\n').nth(1)?.strip_suffix(b"\r\n")
}

/// The shard state being rebuilt, without Raft or networking.
struct ReplayState {
    engine: Engine,
    /// The shard ID, and the index and term of the last applied entry.
    meta: SnapshotMeta,
    next_index: LogIndex,
    skipped: Vec<SkippedCommand>,
}

impl ReplayState {
    fn load(file: &SnapshotFile) -> anyhow::Result<ReplayState> {
        let mut loader = Loader::headerless();
        file.read_state(|chunk| loader.push(chunk))?;
        let path = file.path().display().to_string();
        let mut engine = loader.finish().context(path)?;
        host_scripts(&mut engine);
        let meta = file.meta().clone();
        Ok(ReplayState { engine, next_index: meta.index + 1, meta, skipped: Vec::new() })
    }

    /// A shard before its first entry. `sibling` is a snapshot of any shard of the same cluster.
    fn empty(shard: &str, sibling: &SnapshotFile) -> anyhow::Result<ReplayState> {
        let mut engine = empty_engine(sibling.preamble()?.hash_seed);
        host_scripts(&mut engine);
        let meta = SnapshotMeta {
            group: shard.to_owned(),
            index: LogIndex::FIRST,
            term: Term(0),
            ..sibling.meta().clone()
        };
        Ok(ReplayState { engine, meta, next_index: LogIndex::FIRST, skipped: Vec::new() })
    }

    fn time_ms(&self) -> u64 {
        self.engine.causal_time_ms()
    }

    fn commit(&mut self, id: TransactionId) {
        let (mut payload, stamp) = (Vec::new(), self.engine.last_stamp());
        transactions::Record::Commit(id).encode(&mut payload);
        let mut entry = self.engine.begin_entry(stamp, Interests::default());
        entry.run_payload(&payload).expect("the engine has encoded it");
        entry.finish();
    }

    /// Applies a batch, and returns whether it changed the state of slots.
    fn apply_batch(&mut self, record: &Record) -> anyhow::Result<bool> {
        let Record { index, term, stamp, .. } = *record;
        let is_supported = stamp.engine_version <= ENGINE_VERSION;
        ensure!(
            is_supported,
            "entry {index} was written by a newer release: use the quoris-node and cluster-cli of that release"
        );
        let quoris_storage::Stamp { now_ms, seed, engine_version } = stamp;
        let stamp = Stamp { now_ms, seed, engine_version };
        self.engine.set_term(term);
        let mut applier = self.engine.begin_entry(stamp, Interests::default());
        let is_skipped = |offset| self.skipped.contains(&SkippedCommand { index, term, offset });
        let result = applier.run_payload_filtered(&record.payload, |offset, _| !is_skipped(offset));
        if let Err(PayloadError { name, .. }) = result {
            bail!("entry {index} has a command {name:?} that this release cannot apply");
        }
        let effects = applier.finish();
        if self.skipped.iter().any(|skipped| (skipped.index, skipped.term) == (index, term)) {
            self.engine.clear_sessions();
        }
        Ok(effects.list.iter().any(|effect| matches!(effect, Effect::Slots)))
    }

    fn save(&mut self, snapshots: &Snapshots) -> anyhow::Result<SnapshotFile> {
        let mut writer = snapshots.begin_write(&self.meta)?;
        self.engine.begin_snapshot(false);
        let (mut chunk, mut has_more) = (Vec::new(), true);
        while has_more {
            has_more = self.engine.write_snapshot(&mut chunk);
            if chunk.len() >= CHUNK_BYTES || !has_more {
                writer.write(&chunk)?;
                chunk.clear();
            }
        }
        Ok(writer.finish()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_command_clears_the_session_table_as_on_a_replica() {
        let (group, term) = ("shard".to_owned(), Term(1));
        let mut state = ReplayState {
            engine: empty_engine([0; 16]),
            meta: SnapshotMeta { group, index: LogIndex(0), term, membership: Vec::new().into() },
            next_index: LogIndex(1),
            skipped: vec![SkippedCommand { index: LogIndex(2), term, offset: 0 }],
        };
        let stamp = quoris_storage::Stamp { now_ms: 1, seed: 1, engine_version: ENGINE_VERSION };
        for (index, command, sessions) in [(1, "quoris.session open 5 1 0", 1), (2, "INCR a", 0)] {
            let (words, mut payload) = (command.split(' ').collect::<Vec<_>>(), Vec::new());
            quoris_resp::encode_command(&mut payload, words.into_iter().map(str::as_bytes));
            let (index, kind, payload) = (LogIndex(index), RecordKind::Batch, payload.into());
            state.apply_batch(&Record { index, term, kind, stamp, payload }).unwrap();
            assert_eq!(state.engine.sessions().epochs().count(), sessions);
        }
    }
}
