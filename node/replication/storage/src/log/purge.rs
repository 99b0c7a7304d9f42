//! Makes a purge durable, off the node thread.
//!
//! The purge mark, which records the last purged entry, is written before the segments are renamed.
//! A crash in between leaves segments that the mark covers, and the next start removes them. A
//! crash before the mark leaves the log unchanged, which is also correct unless records were
//! appended after a gap; see [`Purge::must_precede_append`].

use std::path::PathBuf;
use std::sync::Arc;

use super::error::LogError;
use super::purge_mark::{PurgeMark, PurgeMarkFile};
use super::segment::{Segment, SegmentFile, Spare, spare_name};
use crate::disk::Disk;

/// The blocking part of a purge; see [`Log::begin_purge`](super::Log::begin_purge).
#[derive(Debug)]
#[must_use = "the purge is not durable until it is run"]
pub struct Purge {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) mark_file: PurgeMarkFile,
    pub(super) mark: PurgeMark,
    pub(super) segments: Vec<Segment>,
    /// The log's append offset (bytes appended since opening), if the whole log is purged.
    pub(super) emptied_at: Option<u64>,
}

/// The segment files that a completed purge has freed.
#[derive(Debug, Default)]
#[must_use = "pass it to `Log::end_purge` to recycle the files"]
pub struct Purged {
    /// The renamed segments, which can be recycled.
    pub(super) files: Vec<(Spare, Arc<SegmentFile>)>,
    pub(super) emptied_at: Option<u64>,
}

impl Purge {
    /// Whether the purge must run before the next append. That is the case if it empties the log,
    /// because the next record may follow a gap.
    pub fn must_precede_append(&self) -> bool {
        self.emptied_at.is_some()
    }

    /// Makes the purge durable. Does nothing for a log that has been closed.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn run(self) -> Result<Purged, LogError> {
        let Purge { disk, dir, mark_file: file, mark, segments, emptied_at } = self;
        let Some(mut writer) = file.lock() else { return Ok(Purged::default()) };
        writer.advance(&disk, mark)?;
        let mut files = Vec::new();
        for segment in segments {
            let len = segment.file.file.len();
            let bytes = len.map_err(LogError::io("measure the segment", segment.path()))?;
            let path = dir.join(spare_name(segment.first, segment.sequence));
            disk.rename(segment.path(), &path)
                .map_err(LogError::io("rename the segment", segment.path()))?;
            files.push((Spare { path, bytes }, segment.file));
        }
        if !files.is_empty() {
            // A former segment may be overwritten only after its rename is durable.
            disk.sync_dir(&dir).map_err(LogError::io("sync the directory", &dir))?;
        }
        Ok(Purged { files, emptied_at })
    }
}
