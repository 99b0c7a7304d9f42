//! Verifies a backup and plans which slots are restored from which file.
//!
//! `backup`, `backup verify`, `restore` and `log prune` all validate a backup with this code.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use quoris_storage::{Preamble, RealDisk, SnapshotFile};
use tempfile::TempDir;

use crate::{
    backup::{
        cluster_config::ClusterConfig,
        envelope,
        manifest::{CONFIG_NAME, Manifest, ShardFile, checksum_error, crc64_hex, verify_checksum},
        ownership::{SlotHistory, SlotSource, best_effort_source, resolve_sources},
    },
    error::{CliError, CliResult},
    terminal::Progress,
    view::{Slot, SlotRange, format_slots, to_ranges},
};

/// An RDB file whose checksum has been verified, and the part of it to restore.
#[derive(Clone, Debug)]
pub struct RestoreFile {
    pub path: PathBuf,
    /// Keys of other slots are skipped.
    pub slots: Vec<SlotRange>,
    /// The metadata at the start of a Quoris snapshot. Empty for a file of Redis or Valkey.
    pub preamble: Preamble,
}

/// The data that a restore writes.
#[derive(Debug, Default)]
pub struct RestorePlan {
    /// No slot is in two parts.
    pub parts: Vec<RestoreFile>,
    /// `None` if the source has no users and settings.
    pub config: Option<ClusterConfig>,
    /// The error message if the backup does not provably have the current data of some slots.
    pub incomplete_reason: Option<String>,
    /// Whether a replay lacks more than the writes after the end of an intact archive.
    pub has_damaged_archive: bool,
    /// Holds the files that were derived from the source.
    #[expect(dead_code, reason = "it deletes the files when it is dropped")]
    pub scratch_dir: Option<TempDir>,
}

impl RestorePlan {
    /// The plan for a single RDB file of any server.
    pub fn from_file(path: &Path) -> CliResult<RestorePlan> {
        let unwrapped = envelope::unwrap(path).map_err(|error| CliError::file(path, error))?;
        let (scratch_dir, rdb_path) = unwrapped.unzip();
        match &rdb_path {
            Some(rdb_path) => verify_checksum(rdb_path).map_err(|_| checksum_error(path))?,
            None => read_header(path).and_then(|_| verify_checksum(path))?,
        };
        let path = rdb_path.unwrap_or_else(|| path.to_owned());
        let snapshot = SnapshotFile::open(&RealDisk, &path);
        let preamble = snapshot.and_then(|file| file.preamble()).unwrap_or_default();
        let parts = vec![RestoreFile { path, slots: vec![SlotRange::ALL], preamble }];
        Ok(RestorePlan { parts, scratch_dir, ..RestorePlan::default() })
    }

    /// Fails unless every slot is covered.
    pub fn require_complete(&self) -> CliResult {
        self.incomplete_reason.as_ref().map_or(Ok(()), |reason| Err(CliError::aborted(reason)))
    }
}

/// Returns the signature and the version with which an RDB file starts.
pub fn read_header(path: &Path) -> CliResult<Vec<u8>> {
    const HEADER_BYTES: u64 = 9;
    let mut header = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut header));
    read.map_err(|error| CliError::file(path, error))?;
    if !header.starts_with(b"REDIS") && !header.starts_with(b"VALKEY") {
        let advice = "name a backup directory or an RDB file, and unpack a compressed one first";
        let message = format!("the file is damaged or is not an RDB file; {advice}");
        return Err(CliError::file(path, message));
    }
    Ok(header)
}

/// A backup whose files all match its manifest.
pub struct VerifiedBackup {
    pub dir: PathBuf,
    pub manifest: Manifest,
    /// The slot ownership that each file of the manifest records, in the same order.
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
            let (mut history, preamble) = read_slot_history(dir, shard)?;
            let partial = manifest.partial.as_ref();
            history.is_complete =
                partial.is_none_or(|partial| !partial.stale_shards.contains(&shard.shard));
            histories.push(history);
            preambles.push(preamble);
        }
        let read_config = |crc64: &String| {
            let path = dir.join(CONFIG_NAME);
            let text = fs::read(&path).map_err(|error| CliError::file(&path, error))?;
            let config = ClusterConfig::parse(&text).filter(|_| crc64_hex(&text) == *crc64);
            config.ok_or_else(|| checksum_error(&path))
        };
        let config = manifest.config_crc64.as_ref().map(read_config).transpose()?;
        Ok(VerifiedBackup { dir: dir.to_owned(), manifest, histories, config, preambles })
    }

    /// The error message if the manifest marks the backup as partial.
    pub fn partial_reason(&self) -> Option<String> {
        let partial = self.manifest.partial.as_ref()?;
        Some(format!("{}: {partial}", self.dir.display()))
    }

    /// The plan that restores the backup as it is.
    pub fn plan(&self) -> RestorePlan {
        let mut sources = resolve_sources(&self.histories);
        let uncovered = fill_uncovered(&mut sources, &self.histories);
        let part = |(position, shard): (usize, &ShardFile)| RestoreFile {
            path: self.dir.join(&shard.file),
            slots: slots_from(&sources, SlotSource { shard: position, index: shard.index }),
            preamble: self.preambles[position].clone(),
        };
        let parts = self.manifest.shards.iter().enumerate().map(part);
        let incomplete_reason = (!uncovered.is_empty()).then(|| {
            let (dir, slots) = (self.dir.display(), format_slots(&uncovered));
            format!("{dir}: incomplete backup: no file has the current data of slots {slots}")
        });
        let incomplete_reason = self.partial_reason().or(incomplete_reason);
        let parts = parts.filter(|part| !part.slots.is_empty()).collect();
        let config = self.config.clone();
        RestorePlan { parts, config, incomplete_reason, ..RestorePlan::default() }
    }
}

/// Returns the error message if files with these preambles may lack keys or repeat them, because a
/// colocation rule was moving keys between their shards.
pub fn check_key_moves<'a>(preambles: impl Iterator<Item = &'a Preamble>) -> Option<String> {
    let records: Vec<_> = preambles.map(|preamble| &preamble.colocation).collect();
    let is_torn = records
        .iter()
        .any(|it| it.moving().is_some() || it.move_version != records[0].move_version);
    is_torn.then(|| "a change of the colocation rules was moving keys at that time".to_owned())
}

/// Reads the slot ownership that a file of a backup records about itself.
pub fn read_slot_history(dir: &Path, shard: &ShardFile) -> CliResult<(SlotHistory, Preamble)> {
    let path = dir.join(&shard.file);
    let file = SnapshotFile::open(&RealDisk, &path).map_err(CliError::aborted)?;
    if (&file.meta().group, file.meta().index) != (&shard.shard, shard.index) {
        return Err(CliError::file(&path, "not the snapshot that the manifest lists"));
    }
    let preamble = file.preamble().map_err(CliError::aborted)?;
    let mut history = SlotHistory::new(&shard.slots, shard.index);
    history.update(shard.index, 0, &preamble.slot_states).ok_or_else(|| checksum_error(&path))?;
    Ok((history, preamble))
}

/// Returns the slots without a source, and gives them the best copy there is, for
/// `--allow-partial`.
pub fn fill_uncovered(
    sources: &mut [Option<SlotSource>],
    histories: &[SlotHistory],
) -> Vec<SlotRange> {
    let uncovered: Vec<Slot> = Slot::all().filter(|slot| sources[slot.index()].is_none()).collect();
    for slot in &uncovered {
        sources[slot.index()] = best_effort_source(histories, *slot);
    }
    to_ranges(uncovered)
}

/// The slots that are restored from `source`.
pub fn slots_from(sources: &[Option<SlotSource>], source: SlotSource) -> Vec<SlotRange> {
    to_ranges(Slot::all().filter(|slot| sources[slot.index()] == Some(source)))
}
