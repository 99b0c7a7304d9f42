//! Brings an index in line with changed keys and with the time.
//!
//! A key whose indexed values have changed is removed from its segment, and joins a new one. Any other
//! change only replaces its record. A key that has expired stays present until it is reported as
//! removed, because a transaction that has locked it can still extend its life.

use std::collections::BTreeMap;
use std::sync::Arc;

use quoris_engine::SharedDocument;
use quoris_types::Slot;

use super::Index;
use super::extract::Attributes;
use super::tasks::Outcome;
use crate::definition::Definition;
use crate::error::Error;
use crate::segment::{Builder, DocumentId, Failure, Record, Segment, Values};
use crate::vector::VectorId;
use crate::work::{Checkpoint, Work};

/// A new segment ends after about this many bytes of values, which bounds the memory for building it.
const SEGMENT_VALUE_BYTES: usize = 4 << 20;
const SEGMENT_DOCUMENTS: usize = 16 << 10;
/// Values of this size get a segment of their own, so that their memory is known.
const LARGE_VALUE_BYTES: usize = 256 << 10;
/// The memory for indexing a byte. The worst case is a text of distinct words with three letters.
const WORKING_BYTES_PER_BYTE: usize = 32;

/// The state of a covered key.
#[derive(Clone, Debug)]
pub struct Change {
    pub slot: Slot,
    /// `None` if it is missing, or of a type that cannot be indexed.
    pub document: Option<Arc<SharedDocument>>,
}

pub type Changes = BTreeMap<Box<[u8]>, Change>;

#[derive(Debug, Default)]
pub struct Update {
    /// A value of the other key type, or one that `FILTER` rejects, removes its key. A document with a
    /// mistyped field is excluded, and counts as a failure until it is corrected or removed.
    pub changes: Changes,
    /// The time at which the changes were complete, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Of the tasks that have ended since the last update.
    pub outcomes: Vec<Outcome>,
    /// Whether every key has been reported since the index was [read](Index::read_cache).
    pub completes_scan: bool,
}

/// The memory that an update may use, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct UpdateLimits {
    /// The growth of the index, in total and by one document.
    pub growth: usize,
    pub document: usize,
    /// The memory that it needs only while it runs.
    pub working: usize,
}

impl Default for UpdateLimits {
    fn default() -> Self {
        UpdateLimits { growth: usize::MAX, document: usize::MAX, working: usize::MAX }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpdateError {
    Interrupted,
    /// The index would need at least `bytes`. `key` is present if one document is the cause.
    OutOfMemory {
        bytes: usize,
        key: Option<Box<[u8]>>,
    },
}

/// An update has no result whose size is limited, so only its checkpoint can fail.
impl From<Error> for UpdateError {
    fn from(error: Error) -> Self {
        debug_assert_eq!(error, Error::Interrupted);
        UpdateError::Interrupted
    }
}

type Result<T = ()> = std::result::Result<T, UpdateError>;

impl Index {
    /// Returns the index after an update. It takes time in proportion to the changed documents.
    ///
    /// # Errors
    /// Fails if the checkpoint does, or if a limit is exceeded.
    pub fn updated(
        &self,
        update: &Update,
        limits: UpdateLimits,
        checkpoint: Checkpoint<'_>,
    ) -> Result<Index> {
        let Update { changes, now_ms, outcomes, completes_scan } = update;
        let work = &mut Work::new(checkpoint, usize::MAX);
        work.expect(2000 * changes.len())?;
        let mut index = Index { now_ms: *now_ms, ..self.clone() };
        outcomes.iter().try_for_each(|outcome| index.install(outcome, work))?;
        let mut updater = Updater {
            base: self,
            bytes_max: index.memory_bytes().saturating_add(limits.growth),
            index,
            limits,
            builder: None,
            value_bytes: 0,
        };
        for (key, Change { slot, document }) in changes {
            updater.apply(key, *slot, document.as_deref(), work)?;
        }
        updater.flush(work)?;
        if self.definition.idle_limit().is_some() {
            let written = changes.iter().filter(|(_, change)| change.document.is_some());
            let count = written.filter(|(key, _)| updater.index.find(key).is_some()).count();
            updater.index.writes += count as u64;
        }
        // The keys of each segment ascend, so each needs a new segment of its own.
        for segment in updater.index.segments.clone() {
            segment.records().try_for_each(
                &|it| it.next_expiry_ms <= *now_ms,
                &mut |id, record| {
                    let slot = segment.tables.facts[id as usize].slot;
                    updater.apply(segment.key(id), slot, Some(&record.document), work)
                },
            )?;
            updater.flush(work)?;
        }
        let mut index = updater.index;
        if *completes_scan && index.has_unconfirmed {
            index.remove_unconfirmed(work)?;
        }
        index.merge_small_segments(limits.working, work)?;
        Ok(index)
    }

    /// Returns the vectors that the document had, each with its field.
    pub(super) fn remove(&mut self, segment: usize, id: DocumentId) -> Vec<(usize, VectorId)> {
        let (segment, mut removed) = (Arc::make_mut(&mut self.segments[segment]), Vec::new());
        segment.remove(id);
        self.progress += 1;
        for (field, vectors) in &mut self.vectors {
            for vector in segment.vectors(*field).of(id) {
                Arc::make_mut(vectors).remove(vector);
                removed.push((*field, vector));
            }
        }
        removed
    }
}

struct Updater<'a> {
    /// The index before the update.
    base: &'a Index,
    index: Index,
    limits: UpdateLimits,
    bytes_max: usize,
    builder: Option<Builder<'a>>,
    /// The size of the values in `builder`.
    value_bytes: usize,
}

impl<'a> Updater<'a> {
    fn builder(&mut self) -> &mut Builder<'a> {
        let Index { definition, hasher, .. } = self.base;
        self.builder.get_or_insert_with(|| Builder::new(definition, hasher))
    }

    /// The keys between two [flushes](Self::flush) must ascend.
    fn apply(
        &mut self,
        key: &[u8],
        slot: Slot,
        document: Option<&SharedDocument>,
        work: &mut Work<'_>,
    ) -> Result {
        let (definition, now_ms): (&Definition, _) = (&self.base.definition, self.index.now_ms);
        let old = self.index.find(key);
        let old_record = old.and_then(|(at, id)| self.index.segments[at].records().get(id));
        // Freeing the old value takes time too.
        let values = document.into_iter().chain(old_record.map(|record| &record.document));
        work.spend(2000 + values.map(SharedDocument::memory_bytes).sum::<usize>())?;
        let Some(document) = document else {
            old.map(|(at, id)| self.index.remove(at, id));
            return Ok(());
        };
        let record = |score, failure| Record {
            document: document.clone(),
            score,
            next_expiry_ms: document.next_expiry_ms(now_ms).unwrap_or(u64::MAX),
            failure,
        };
        let read = document.at(now_ms).map(|content| Attributes::read(definition, key, content));
        let read = read.unwrap_or(Ok(None));
        if let (Ok(Some(attributes)), Some((at, id))) = (&read, old)
            && let facts = &self.index.segments[at].tables.facts[id as usize]
            && (facts.fingerprint, facts.slot) == (attributes.fingerprint, slot)
        {
            Arc::make_mut(&mut self.index.segments[at])
                .amend(id, Arc::new(record(attributes.score, None)));
            return Ok(());
        }
        let previous = old.map(|(at, id)| self.index.remove(at, id)).unwrap_or_default();
        // What has expired keeps a record until it is deleted. So does a hash that a filter may accept
        // once one of its fields has expired.
        let depends_on_time = || {
            document.earliest_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
                || definition.filter.is_some()
                    && document
                        .next_expiry_ms(now_ms)
                        .is_some_and(|at_ms| document.at(at_ms).is_some())
        };
        let failure = match read {
            Ok(None) if !depends_on_time() => {
                return Ok(());
            }
            Ok(None) => None,
            Ok(Some(attributes)) => {
                let working_bytes = attributes.text_bytes().saturating_mul(WORKING_BYTES_PER_BYTE);
                if working_bytes > self.limits.working {
                    return Err(self.out_of_memory(working_bytes, Some(key)));
                }
                match attributes.values(definition, work) {
                    Ok(values) => {
                        let record = record(attributes.score, None);
                        return self.add(
                            (key, slot),
                            record,
                            &attributes,
                            &values,
                            &previous,
                            work,
                        );
                    }
                    Err((_, Error::Interrupted)) => return Err(UpdateError::Interrupted),
                    Err(failure) => Some(failure),
                }
            }
            Err(failure) => Some(failure),
        };
        self.index.failures_seen += 1;
        let number = self.index.failures_seen;
        let failure = failure.map(|(field, error)| Box::new(Failure { field, error, number }));
        self.builder().begin(key, slot, record(0.0, failure), None);
        self.flush_if_full(work)
    }

    /// `previous` has the vectors that the key had.
    fn add(
        &mut self,
        (key, slot): (&[u8], Slot),
        record: Record,
        attributes: &Attributes<'_>,
        values: &[Values<'_>],
        previous: &[(usize, VectorId)],
        work: &mut Work<'_>,
    ) -> Result {
        let value_bytes = attributes.text_bytes();
        let is_large = value_bytes >= LARGE_VALUE_BYTES;
        if is_large {
            self.flush(work)?;
        }
        let bytes_before = if is_large { self.index.memory_bytes() } else { 0 };
        self.builder().begin(key, slot, record, Some(attributes.fingerprint));
        let (definition, builder) =
            (&self.base.definition, self.builder.as_mut().expect("it has begun"));
        for (field, values) in values.iter().enumerate() {
            builder.add(field, values, attributes.language, work)?;
            if let Some(fingerprint) = attributes.column_fingerprint(definition, field) {
                builder.add_fingerprint(field, fingerprint);
            }
            if let Values::Vectors { bytes, vector_bytes } = values {
                let vectors = self.index.vectors.get_mut(&field).expect("it is a vector field");
                let mut previous = previous.iter().filter(|it| it.0 == field).map(|it| it.1);
                for vector in bytes.chunks(*vector_bytes) {
                    work.spend(1000 + 2 * vector.len())?;
                    builder.add_vector(field, Arc::make_mut(vectors).add(vector, previous.next()));
                }
            }
        }
        self.index.progress += 1;
        self.value_bytes += value_bytes;
        if !is_large {
            return self.flush_if_full(work);
        }
        self.finish_segment(work)?;
        let bytes = self.index.memory_bytes();
        if bytes.saturating_sub(bytes_before) > self.limits.document || bytes > self.bytes_max {
            return Err(self.out_of_memory(0, Some(key)));
        }
        Ok(())
    }

    fn flush_if_full(&mut self, work: &mut Work<'_>) -> Result {
        let bytes_max = SEGMENT_VALUE_BYTES.min(self.limits.working / WORKING_BYTES_PER_BYTE);
        if self.value_bytes >= bytes_max || self.builder().len() >= SEGMENT_DOCUMENTS {
            self.flush(work)?;
        }
        Ok(())
    }

    fn flush(&mut self, work: &mut Work<'_>) -> Result {
        if self.builder.is_some() {
            self.finish_segment(work)?;
            if self.index.memory_bytes() > self.bytes_max {
                return Err(self.out_of_memory(0, None));
            }
        }
        Ok(())
    }

    fn finish_segment(&mut self, work: &mut Work<'_>) -> Result {
        let segment: Segment = self.builder.take().expect("it has a document").finish(work)?;
        self.index.segments.push(Arc::new(segment));
        self.value_bytes = 0;
        Ok(())
    }

    fn out_of_memory(&self, more_bytes: usize, key: Option<&[u8]>) -> UpdateError {
        let bytes = self.index.memory_bytes().saturating_add(more_bytes);
        UpdateError::OutOfMemory { bytes, key: key.map(Box::from) }
    }
}
