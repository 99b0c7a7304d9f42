//! Deferred writes: records that are written by the next sync (a [`SyncTicket`](crate::SyncTicket))
//! instead of by the append.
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
use quoris_types::LogIndex;

use super::Log;
use super::record::{self, Record, RecordHeader};
use super::segment::SegmentFile;
use crate::disk::IoPressure;
use crate::frame::{self, FramePosition};

/// Size of one write, small enough that the checksummed bytes are still in the CPU cache.
const CHUNK_BYTES: usize = 256 * 1024;

/// A record and the space reserved for it.
#[derive(Debug)]
pub(crate) struct DeferredWrite {
    /// The log's append offset (bytes appended since opening) at the end of the record.
    pub end_offset: u64,
    pub index: LogIndex,
    pub file: Arc<SegmentFile>,
    pub position: FramePosition,
    /// The bytes before the payload, without the checksum.
    header: [u8; record::OVERHEAD_BYTES],
    pub payload: Bytes,
}

impl DeferredWrite {
    /// `unsynced` is the number of bytes before the record that no completed sync covers.
    pub fn new(
        record: &Record,
        (file, position): (Arc<SegmentFile>, FramePosition),
        unsynced: u64,
        end_offset: u64,
    ) -> DeferredWrite {
        let payload = record.payload.clone();
        let header =
            record::encode_header(&RecordHeader::from_record(record), payload.len(), unsynced);
        DeferredWrite { end_offset, index: record.index, file, position, header, payload }
    }

    /// Writes the record. The header is written last, so the record is invalid until it is
    /// complete.
    pub fn write(&self) -> io::Result<()> {
        self.write_chunks().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.file.path.display()))
        })
    }

    fn write_chunks(&self) -> io::Result<()> {
        let (file, mut offset) = (&self.file.file, self.position.offset + self.header.len() as u64);
        let len = frame::encode_length(record::FIXED_BODY_BYTES + self.payload.len());
        let mut checksum = frame::checksum(self.position, len, &self.header[frame::HEADER_BYTES..]);
        for chunk in self.payload.chunks(CHUNK_BYTES) {
            checksum = crc32c::crc32c_append(checksum, chunk);
            file.write_all_at(chunk, offset)?;
            offset += chunk.len() as u64;
        }
        let mut header = self.header;
        header[4..frame::HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        file.write_all_at(&header, self.position.offset)
    }
}

impl Log {
    /// The payload size from which writes are deferred: 0 while a write may block. With fsync
    /// disabled, syncs are rare and come from elsewhere, so a running sync counts as pressure too.
    pub(super) fn deferral_threshold(&self) -> usize {
        let tolerated = if self.fsync_disabled { IoPressure::None } else { IoPressure::Syncing };
        let is_under_pressure = self.newest().file.file.io_pressure() > tolerated;
        if is_under_pressure { 0 } else { self.options.deferred_bytes }
    }
}
