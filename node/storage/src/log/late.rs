//! Deferred writes: records that are written by a sync ticket instead of by the append.
//!
//! Checksumming and writing hundreds of megabytes takes a large fraction of a second. The append of
//! a large record therefore only reserves its space in the segment and keeps the record in memory,
//! and the next ticket writes it. All records are deferred while the disk is [under
//! pressure](crate::disk::IoPressure), when even a small write to the page cache can block for half
//! a second. Later records may be written after the reserved space immediately. Until the deferred
//! record is complete it fails its checksum, so after a crash the log ends before it. No later
//! record has been acknowledged by then, because tickets write deferred records first.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::Log;
use super::record::{self, Head, Record};
use super::segment::SegmentFile;
use crate::disk::Strain;
use crate::frame::{Place, Sum};

/// Size of one write, small enough that the checksummed bytes are still in the CPU cache.
const PIECE_BYTES: usize = 256 * 1024;

/// A record and the space reserved for it.
#[derive(Debug)]
pub(crate) struct Late {
    /// The ticket position at the end of the record.
    pub end: u64,
    pub index: u64,
    pub file: Arc<SegmentFile>,
    pub place: Place,
    /// The bytes before the payload, without the checksum.
    head: [u8; record::OVERHEAD_BYTES],
    payload: Bytes,
}

impl Late {
    /// `unsynced` is as in [`record::encode`].
    pub fn new(
        record: &Record,
        (file, place): (Arc<SegmentFile>, Place),
        unsynced: u64,
        end: u64,
    ) -> Late {
        let payload = record.payload.clone();
        let head = record::encode_head(&Head::of(record), payload.len(), unsynced);
        Late { end, index: record.index, file, place, head, payload }
    }

    /// Writes the record. The head is written last, so the record is invalid until it is complete.
    pub fn write(&self) -> io::Result<()> {
        self.write_pieces().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.file.path.display()))
        })
    }

    fn write_pieces(&self) -> io::Result<()> {
        let (file, mut at) = (&self.file.file, self.place.offset + self.head.len() as u64);
        let mut sum = Sum::begin(self.place, &self.head);
        for piece in self.payload.chunks(PIECE_BYTES) {
            sum.add(piece);
            file.write_all_at(piece, at)?;
            at += piece.len() as u64;
        }
        let mut head = self.head;
        sum.finish(&mut head);
        file.write_all_at(&head, self.place.offset)
    }
}

impl Log {
    /// The payload size from which writes are deferred: 0 while a write may block. In relaxed mode
    /// syncs are rare and come from elsewhere, so a running sync counts as pressure too.
    pub(super) fn late_bytes(&self) -> usize {
        let bearable = if self.relaxed { Strain::None } else { Strain::Syncing };
        let is_strained = self.newest().file.file.strain() > bearable;
        if is_strained { 0 } else { self.options.late_bytes }
    }
}
