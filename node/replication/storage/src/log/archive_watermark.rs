//! An archive watermark states that all writes acknowledged before some time are at or below some
//! log index.
//!
//! Without watermarks, the archive of an idle shard looks the same as one whose last segments are
//! missing. The leader of a shard rewrites a small text file next to the segments:
//!
//! ```text
//! cluster <id>
//! <index> <milliseconds since the Unix epoch>     any number of these
//! recovery <generation> <milliseconds>            any number of these
//! skip <index> <term> <offset>                    any number of these
//! crc32c <checksum of all preceding bytes, hexadecimal>
//! ```

use std::fmt::Write as _;

use quoris_types::{LogIndex, Term};

/// Every write that was acknowledged before `time_ms` has a log index of at most `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveWatermark {
    /// A committed log index. The archive may not have reached it yet.
    pub index: LogIndex,
    /// Milliseconds since the Unix epoch, by the leader's clock.
    pub time_ms: u64,
}

/// A command that the replicas have skipped because it crashes them. A replay must skip it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SkippedCommand {
    /// The index of the log entry.
    pub index: LogIndex,
    /// The term of the log entry.
    pub term: Term,
    /// The byte offset of the command in the entry's payload.
    pub offset: usize,
}

/// The contents of one watermark file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveWatermarks {
    /// The ID of the cluster that the shard belongs to.
    pub cluster: String,
    /// In ascending order.
    pub marks: Vec<ArchiveWatermark>,
    /// The generation and the Unix time in milliseconds of each disaster recovery that the writer
    /// has taken part in. A node that was declared lost lacks the last one.
    pub recoveries: Vec<(u64, u64)>,
    /// All skipped commands of the shard.
    pub skipped: Vec<SkippedCommand>,
}

impl ArchiveWatermarks {
    /// Whether the writers of `files` agree on the recoveries that they both know. They do not if
    /// both sides of a network partition were recovered.
    pub fn are_of_one_history(files: &[ArchiveWatermarks]) -> bool {
        let lists = || files.iter().map(|file| &file.recoveries);
        let longest = lists().max_by_key(|list| list.len());
        longest.is_none_or(|longest| lists().all(|list| longest.starts_with(list)))
    }

    pub(super) fn encode(&self) -> String {
        let mut text = format!("cluster {}\n", self.cluster);
        for ArchiveWatermark { index, time_ms } in &self.marks {
            let _ = writeln!(text, "{index} {time_ms}");
        }
        for (generation, time_ms) in &self.recoveries {
            let _ = writeln!(text, "recovery {generation} {time_ms}");
        }
        for SkippedCommand { index, term, offset } in &self.skipped {
            let _ = writeln!(text, "skip {index} {term} {offset}");
        }
        let checksum = crc32c::crc32c(text.as_bytes());
        let _ = writeln!(text, "crc32c {checksum:08x}");
        text
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<ArchiveWatermarks> {
        let (body, checksum) = str::from_utf8(bytes).ok()?.rsplit_once("crc32c ")?;
        if checksum != format!("{:08x}\n", crc32c::crc32c(body.as_bytes())) {
            return None;
        }
        let mut lines = body.lines();
        let cluster = lines.next()?.strip_prefix("cluster ")?.to_owned();
        let (mut marks, mut recoveries, mut skipped) = (Vec::new(), Vec::new(), Vec::new());
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                [index, time_ms] => marks.push(ArchiveWatermark {
                    index: index.parse().ok()?,
                    time_ms: time_ms.parse().ok()?,
                }),
                ["recovery", generation, time_ms] => {
                    recoveries.push((generation.parse().ok()?, time_ms.parse().ok()?));
                }
                ["skip", index, term, offset] => skipped.push(SkippedCommand {
                    index: index.parse().ok()?,
                    term: term.parse().ok()?,
                    offset: offset.parse().ok()?,
                }),
                _ => return None,
            }
        }
        Some(ArchiveWatermarks { cluster, marks, recoveries, skipped })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_modified_file_is_rejected() {
        let marks = vec![ArchiveWatermark { index: LogIndex(7), time_ms: 1000 }];
        let skipped = vec![SkippedCommand { index: LogIndex(5), term: Term(2), offset: 30 }];
        let watermarks = ArchiveWatermarks {
            cluster: "c".to_owned(),
            marks,
            recoveries: vec![(1, 900)],
            skipped,
        };
        let bytes = watermarks.encode().into_bytes();
        assert_eq!(ArchiveWatermarks::decode(&bytes), Some(watermarks));
        for offset in 0..bytes.len() {
            let mut modified = bytes.clone();
            modified[offset] ^= 1;
            assert_eq!(ArchiveWatermarks::decode(&modified), None);
            assert_eq!(ArchiveWatermarks::decode(&bytes[..offset]), None);
        }
    }
}
