//! Verifies a backup and plans which slots are restored from which file.
//!
//! `backup`, `backup verify`, `restore` and `log prune` all validate a backup with this code.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quoris_storage::{Preamble, RealDisk, SnapshotFile};
use tempfile::TempDir;

use crate::{
    cluster_config::ClusterConfig,
    failure::{CliResult, Failure},
    manifest::{CONFIG_NAME, Manifest, ShardFile, checksum_error, crc64_hex, verify_checksum},
    ownership::{SlotHistory, Source, best_effort_source, resolve_sources},
    progress::Progress,
    view::{SLOT_COUNT, SlotRange, format_slots, to_ranges},
};

/// An RDB file whose checksum has been verified, and the part of it to restore.
#[derive(Clone, Debug)]
pub struct Part {
    pub path: PathBuf,
    /// Keys of other slots are skipped.
    pub slots: Vec<SlotRange>,
    /// Empty for a file of Redis or Valkey.
    pub preamble: Preamble,
}

/// The data that a restore writes.
#[derive(Debug, Default)]
pub struct Plan {
    /// No slot is in two parts.
    pub parts: Vec<Part>,
    /// `None` for a single file and for a backup of format 1.
    pub config: Option<ClusterConfig>,
    /// Which slots are not provably current, and why.
    pub missing: Option<String>,
    /// Holds the files of a point-in-time recovery.
    #[expect(dead_code, reason = "it deletes the files when it is dropped")]
    pub scratch: Option<TempDir>,
}

impl Plan {
    /// The plan for a single RDB file of any server.
    pub fn from_file(path: &Path) -> CliResult<Plan> {
        verify_checksum(path)?;
        let snapshot = SnapshotFile::open(&RealDisk, path);
        let preamble = snapshot.and_then(|file| file.preamble()).unwrap_or_default();
        let slots = vec![(0, SLOT_COUNT as u16 - 1)];
        Ok(Plan { parts: vec![Part { path: path.to_owned(), slots, preamble }], ..Plan::default() })
    }

    /// Fails unless every slot is covered.
    pub fn require_complete(&self) -> CliResult {
        self.missing.as_ref().map_or(Ok(()), |missing| Err(Failure::refused(missing)))
    }
}

/// A backup whose files all match its manifest.
pub struct VerifiedBackup {
    pub dir: PathBuf,
    pub manifest: Manifest,
    /// For each file of the manifest.
    pub histories: Vec<SlotHistory>,
    /// Its users and settings.
    pub config: Option<ClusterConfig>,
    preambles: Vec<Preamble>,
}

impl VerifiedBackup {
    /// Reads every file of the backup once.
    pub fn open(dir: &Path, progress: &mut Progress) -> CliResult<Self> {
        let manifest = Manifest::read(dir)?;
        let (mut histories, mut preambles) = (Vec::new(), Vec::new());
        for shard in &manifest.shards {
            let path = dir.join(&shard.file);
            progress.step(format!("verifying {}", path.display()));
            let (len, crc64) = verify_checksum(&path)?;
            if len != shard.bytes || format!("{crc64:016x}") != shard.crc64 || crc64 == 0 {
                return Err(checksum_error(&path));
            }
            let (history, preamble) = inspect(dir, shard)?;
            histories.push(history);
            preambles.push(preamble);
        }
        let config = manifest.config_crc64.as_ref().map(|crc64| {
            let path = dir.join(CONFIG_NAME);
            let text = fs::read(&path)
                .map_err(|error| Failure::refused(format!("{}: {error}", path.display())))?;
            let config = ClusterConfig::parse(&text).filter(|_| crc64_hex(&text) == *crc64);
            config.ok_or_else(|| checksum_error(&path))
        });
        let config = config.transpose()?;
        Ok(VerifiedBackup { dir: dir.to_owned(), manifest, histories, config, preambles })
    }

    /// The plan that restores the backup as it is.
    pub fn plan(&self) -> Plan {
        let mut sources = resolve_sources(&self.histories);
        let uncovered = fill_uncovered(&mut sources, &self.histories);
        let part = |(position, shard): (usize, &ShardFile)| Part {
            path: self.dir.join(&shard.file),
            slots: slots_from(&sources, Source { shard: position, index: shard.index }),
            preamble: self.preambles[position].clone(),
        };
        let parts = self.manifest.shards.iter().enumerate().map(part);
        let missing = (!uncovered.is_empty()).then(|| {
            let (dir, slots) = (self.dir.display(), format_slots(&uncovered));
            format!("{dir}: incomplete backup: no file has the current data of slots {slots}")
        });
        let parts = parts.filter(|part| !part.slots.is_empty()).collect();
        Plan { parts, config: self.config.clone(), missing, scratch: None }
    }
}

/// Reads the slot ownership that a file of a backup records about itself.
pub fn inspect(dir: &Path, shard: &ShardFile) -> CliResult<(SlotHistory, Preamble)> {
    let path = dir.join(&shard.file);
    let refused = |error: quoris_storage::SnapshotError| Failure::refused(error.to_string());
    let file = SnapshotFile::open(&RealDisk, &path).map_err(refused)?;
    if (&file.meta().group, file.meta().index) != (&shard.shard, shard.index) {
        let path = path.display();
        return Err(Failure::refused(format!("{path}: not the snapshot that the manifest lists")));
    }
    let preamble = file.preamble().map_err(refused)?;
    let mut history = SlotHistory::new(&shard.slots, shard.index);
    history.update(shard.index, 0, &preamble.slot_states).ok_or_else(|| checksum_error(&path))?;
    Ok((history, preamble))
}

/// Returns the slots without a source, and gives them the best copy there is, for
/// `--allow-partial`.
pub fn fill_uncovered(sources: &mut [Option<Source>], histories: &[SlotHistory]) -> Vec<SlotRange> {
    let uncovered: Vec<usize> = (0..SLOT_COUNT).filter(|slot| sources[*slot].is_none()).collect();
    for slot in &uncovered {
        sources[*slot] = best_effort_source(histories, *slot);
    }
    to_ranges(uncovered.into_iter().map(|slot| slot as u16))
}

/// The slots that are restored from `source`.
pub fn slots_from(sources: &[Option<Source>], source: Source) -> Vec<SlotRange> {
    to_ranges((0..SLOT_COUNT).filter(|slot| sources[*slot] == Some(source)).map(|slot| slot as u16))
}
