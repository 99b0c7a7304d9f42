//! Reads records from the cache, and older ones from the segments.

use quoris_types::LogIndex;

use super::error::LogError;
use super::record::{self, Record};
use super::segment::Segment;
use super::{Log, Run};
use crate::frame::{ReadStep, Reader};

impl Log {
    /// The records with `from <= index < to_exclusive` that exist, in order:
    /// as many as fit into `max_bytes` on disk, but at least one.
    ///
    /// # Errors
    /// [`LogError::Io`], or [`LogError::Corrupt`] if a record fails validation.
    pub fn read(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        max_bytes: usize,
    ) -> Result<Vec<Record>, LogError> {
        let mut batch =
            ReadBatch { records: Vec::new(), bytes_left: max_bytes as u64, is_full: false };
        let (Some(first), Some((last, _))) = (self.first_index(), self.last) else {
            return Ok(batch.records);
        };
        let from = from.max(first);
        let to = to_exclusive.min(last.saturating_add(1));
        if from >= to {
            return Ok(batch.records);
        }
        let first_cached = self.cache.first_index().unwrap_or(LogIndex::MAX);
        debug_assert!(
            from >= first_cached || to.min(first_cached) <= self.sync.written_below(),
            "a deferred record stays cached until it is written"
        );
        self.read_segments(from, to.min(first_cached), &mut batch)?;
        for record in
            self.cache.iter_from(from.max(first_cached)).take_while(|record| record.index < to)
        {
            if !batch.try_push(record) {
                break;
            }
        }
        assert!(
            !batch.records.is_empty()
                && from.onward().zip(&batch.records).all(|(index, record)| record.index == index),
            "a read from {from} returns consecutive records"
        );
        Ok(batch.records)
    }

    fn read_segments(
        &self,
        from: LogIndex,
        to: LogIndex,
        batch: &mut ReadBatch,
    ) -> Result<(), LogError> {
        // The open reader and the sequence number of its segment. It is reused while runs are
        // adjacent.
        let mut current: Option<(u64, Reader<'_>)> = None;
        let mut next = from;
        while next < to && !batch.is_full {
            let (run, end) =
                self.index.find(next).expect("the index covers every record from the first one on");
            let end = end.map_or(to, |end| end.min(to));
            let segment = self.segment_of(run);
            let reader = match &mut current {
                Some((sequence, reader))
                    if *sequence == run.segment && reader.offset() == run.offset =>
                {
                    reader
                }
                current => {
                    let file = segment.file.file.as_ref();
                    let readable_end =
                        self.sync.readable_until(run.segment, run.offset, segment.len);
                    let reader = Reader::new(file, run.segment, run.offset, readable_end);
                    &mut current.insert((run.segment, reader)).1
                }
            };
            next = read_run(reader, segment, next, end, batch)?;
        }
        Ok(())
    }

    fn segment_of(&self, run: Run) -> &Segment {
        let position = self.segments.binary_search_by_key(&run.segment, |segment| segment.sequence);
        &self.segments[position.expect("a run is forgotten before its segment is removed")]
    }
}

/// Reads the records of one run (adjacent records in one segment) from index `next` until `end` or
/// until no more fit. Returns the index of the first record not reached.
fn read_run(
    reader: &mut Reader<'_>,
    segment: &Segment,
    mut next: LogIndex,
    end: LogIndex,
    batch: &mut ReadBatch,
) -> Result<LogIndex, LogError> {
    while next < end && !batch.is_full {
        let offset = reader.offset();
        let corruption = |detail: &str| LogError::corrupt(segment.path(), offset, detail);
        let step = reader.next().map_err(LogError::io("read the segment", segment.path()))?;
        let body = match step {
            ReadStep::Frame { body, .. } => body,
            ReadStep::End => return Err(corruption("the segment ends early")),
            ReadStep::Invalid(detail) => return Err(corruption(detail)),
        };
        let (header, payload) = record::decode(body).map_err(corruption)?;
        if header.kind.is_none() || header.index < next {
            continue;
        }
        match header.into_record(payload) {
            Some(record) if record.index == next => {
                batch.try_push(&record);
                next += 1;
            }
            _ => return Err(corruption("another record was expected")),
        }
    }
    Ok(next)
}

/// The records collected by a read, and its remaining byte budget.
struct ReadBatch {
    records: Vec<Record>,
    bytes_left: u64,
    is_full: bool,
}

impl ReadBatch {
    /// Adds the record if it fits, and returns whether it did.
    fn try_push(&mut self, record: &Record) -> bool {
        let bytes = record.disk_bytes();
        self.is_full |= bytes > self.bytes_left && !self.records.is_empty();
        if !self.is_full {
            self.records.push(record.clone());
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
        }
        !self.is_full
    }
}
