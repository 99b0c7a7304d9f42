//! A backup's `manifest.json`. It is written last, so a directory that has one holds a finished
//! backup.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use quoris_types::{CRC64, LogIndex, SlotRange, Term};
use serde::{Deserialize, Serialize};

use crate::{
    error::{CliError, CliResult},
    view::format_slots,
};

pub const MANIFEST_NAME: &str = "manifest.json";

/// The file with users, roles, settings and index definitions.
pub const CONFIG_NAME: &str = "config.txt";

/// The length of the CRC-64 at the end of an RDB file.
const CHECKSUM_BYTES: u64 = 8;
const CHUNK_BYTES: usize = 1 << 20;

/// The format of a manifest, as one field of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Format {
    #[serde(rename = "version")]
    Released(u32),
    /// Written by a build from before 0.1.0-rc.1. 1 has no [`CONFIG_NAME`], and 3 is partial.
    #[serde(rename = "format")]
    Unreleased(u32),
}

impl Format {
    pub fn number(self) -> u32 {
        let (Format::Released(number) | Format::Unreleased(number)) = self;
        number
    }
}

/// The contents of `manifest.json`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Manifest {
    #[serde(flatten)]
    pub format: Format,
    /// The cluster ID.
    pub cluster: String,
    /// One file for each shard.
    pub shards: Vec<ShardFile>,
    /// The CRC-64 of [`CONFIG_NAME`], in hexadecimal digits.
    pub config_crc64: Option<String>,
    /// Present if `backup --partial` could not save the current data of every slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<Partial>,
}

/// The gaps of a partial backup. Its slots count as not covered, whatever the snapshots record.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Partial {
    /// Slots that are in no file.
    pub missing_slots: Vec<SlotRange>,
    /// Slots whose data may lack acknowledged writes.
    pub stale_slots: Vec<SlotRange>,
    /// The IDs of the shards whose snapshot was taken without confirmation by a quorum.
    pub stale_shards: Vec<String>,
    /// The failures that made the backup partial.
    pub causes: Vec<String>,
}

impl fmt::Display for Partial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        for (slots, state) in
            [(&self.missing_slots, "missing"), (&self.stale_slots, "possibly stale")]
        {
            if !slots.is_empty() {
                parts.push(format!("slots {} are {state}", format_slots(slots)));
            }
        }
        write!(out, "partial backup: {} ({})", parts.join(" and "), self.causes.join("; "))
    }
}

/// The state of a shard at one index of its log, as an RDB file.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ShardFile {
    /// The file name within the backup directory.
    pub file: String,
    /// The shard ID.
    pub shard: String,
    /// The slots that are restored from this file, as inclusive ranges.
    pub slots: Vec<SlotRange>,
    /// The address of the node that took the snapshot.
    pub node: String,
    /// The index of the last log entry included.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// When the snapshot was taken, in Unix milliseconds by that node's clock.
    pub taken_ms: u64,
    /// The file size.
    pub bytes: u64,
    /// The checksum at the end of the file, in hex.
    pub crc64: String,
}

impl ShardFile {
    /// The timeline whose archive extends this snapshot.
    pub fn timeline(&self) -> quoris_storage::Timeline {
        quoris_storage::Timeline::of(&self.shard, self.term)
    }
}

impl Manifest {
    /// Creates a manifest. `config` is the content of [`CONFIG_NAME`].
    pub fn new(
        cluster: String,
        shards: Vec<ShardFile>,
        config: &[u8],
        partial: Option<Partial>,
    ) -> Self {
        let config_crc64 = Some(crc64_hex(config));
        Self { format: Format::Released(1), cluster, shards, config_crc64, partial }
    }

    /// The name of the file with users and settings, if the backup has one.
    pub fn config_name(&self) -> Option<&'static str> {
        self.config_crc64.as_ref().map(|_| CONFIG_NAME)
    }

    /// Reads the manifest of a directory.
    pub fn read(dir: &Path) -> CliResult<Self> {
        let path = dir.join(MANIFEST_NAME);
        let bytes = fs::read(&path).map_err(|error| {
            if dir.join("backups").is_dir() {
                let advice = "get one of its backups with `cluster-cli backup pull`";
                return CliError::file(dir, format!("this is a repository; {advice}"));
            }
            CliError::file(&path, format!("{error}; only a complete backup has this file"))
        })?;
        Self::parse(&bytes, &path.display().to_string())
    }

    /// Parses and validates a manifest. `location` names it in errors.
    pub fn parse(bytes: &[u8], location: &str) -> CliResult<Self> {
        let invalid = |reason: String| {
            CliError::aborted(format!("{location}: invalid backup manifest: {reason}"))
        };
        let manifest: Self =
            serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        match (manifest.format, &manifest.config_crc64) {
            (Format::Released(1) | Format::Unreleased(2 | 3), Some(_))
            | (Format::Unreleased(1), None) => {}
            (Format::Released(1) | Format::Unreleased(1..=3), _) => {
                return Err(invalid("`config_crc64` does not match its format".to_owned()));
            }
            (format, _) => {
                return Err(invalid(format!(
                    "unsupported format {}; use the release that wrote it, or a newer one",
                    format.number()
                )));
            }
        }
        if let Some(shard) = manifest.shards.iter().find(|shard| shard.file.contains('/')) {
            return Err(invalid(format!("{} is not a file in the backup directory", shard.file)));
        }
        Ok(manifest)
    }

    /// Writes the manifest atomically and durably, which completes the backup.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let temporary = dir.join("manifest.tmp");
        let mut file = create_private(&temporary)?;
        file.write_all(&serde_json::to_vec_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(&temporary, dir.join(MANIFEST_NAME))?;
        File::open(dir)?.sync_all()
    }
}

/// Creates a new file that only its owner can read.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// The CRC-64 of `bytes` as the manifest records it.
pub fn crc64_hex(bytes: &[u8]) -> String {
    format!("{:016x}", CRC64.checksum(bytes))
}

/// Verifies an RDB file's trailing checksum and returns the file's length and checksum. A zero
/// checksum, which Redis writes with `rdbchecksum no`, is accepted.
pub fn verify_checksum(path: &Path) -> CliResult<(u64, u64)> {
    let read_error = |error| CliError::file(path, error);
    let mut file = File::open(path).map_err(read_error)?;
    let len = file.metadata().map_err(read_error)?.len();
    let mut remaining = len.checked_sub(CHECKSUM_BYTES).ok_or_else(|| checksum_error(path))?;
    let (mut digest, mut chunk) = (CRC64.digest(), vec![0; CHUNK_BYTES]);
    while remaining > 0 {
        let chunk_len = remaining.min(CHUNK_BYTES as u64) as usize;
        file.read_exact(&mut chunk[..chunk_len]).map_err(read_error)?;
        digest.update(&chunk[..chunk_len]);
        remaining -= chunk_len as u64;
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact(&mut stored).map_err(read_error)?;
    let stored = u64::from_le_bytes(stored);
    if stored != 0 && stored != digest.finalize() {
        return Err(checksum_error(path));
    }
    Ok((len, stored))
}

/// Returns the error for a checksum mismatch.
pub fn checksum_error(path: &Path) -> CliError {
    CliError::file(path, "the file is damaged: its checksum does not match; use another copy")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_and_truncation_are_detected() {
        let dir = tempfile::tempdir().expect("failed to create a directory");
        let path = dir.path().join("a.rdb");
        let mut bytes = b"REDIS0010\xff".to_vec();
        bytes.extend_from_slice(&CRC64.checksum(&bytes).to_le_bytes());
        let verify = |bytes: &[u8]| {
            fs::write(&path, bytes).expect("failed to write the file");
            verify_checksum(&path).ok()
        };
        assert_eq!(verify(&bytes).map(|(len, _)| len), Some(18));
        assert_eq!(verify(&bytes[..17]), None);
        assert_eq!(verify(b"short"), None);
        bytes[8] ^= 1;
        assert_eq!(verify(&bytes), None);
        bytes[10..].fill(0);
        assert_eq!(verify(&bytes), Some((18, 0)));
    }

    #[test]
    fn unsupported_manifest_format_is_rejected() {
        let dir = tempfile::tempdir().expect("failed to create a directory");
        assert!(Manifest::read(dir.path()).is_err());
        Manifest::new("c".into(), vec![], b"", None)
            .write(dir.path())
            .expect("failed to write the manifest");
        assert_eq!(Manifest::read(dir.path()).expect("failed to read the manifest").cluster, "c");
        let unsupported = r#"{ "version": 2, "config_crc64": "", "cluster": "c", "shards": [] }"#;
        fs::write(dir.path().join(MANIFEST_NAME), unsupported)
            .expect("failed to write the manifest");
        assert!(Manifest::read(dir.path()).is_err());
    }
}
