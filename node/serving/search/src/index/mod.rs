//! One index on one replica: a list of [segments](crate::segment), and the vectors of its fields.
//!
//! An index is a value. An [update] returns another one, which shares all that is unchanged,
//! so a search reads one state on any thread and without a lock. A key is present in at most one
//! segment.

mod cache;
mod extract;
mod tasks;
mod update;

use std::collections::BTreeMap;
use std::sync::Arc;

use quoris_engine::{DocumentRef, KeyHasher};
use quoris_types::Slot;

pub(crate) use self::extract::parse_point;
pub use self::tasks::{Outcome, Task, TaskLimits};
pub use self::update::{Change, Changes, Update, UpdateError, UpdateLimits};
use crate::definition::{Definition, KeyType};
use crate::error::Result;
use crate::segment::{DocumentId, Failure, Segment};
use crate::vector::Vectors;
use crate::work::Work;

/// The index of one [`Definition`] over the keys of one replica.
#[derive(Clone, Debug)]
pub struct Index {
    definition: Arc<Definition>,
    hasher: KeyHasher,
    /// The largest first.
    segments: Vec<Arc<Segment>>,
    /// By the position of their field.
    vectors: BTreeMap<usize, Arc<Vectors>>,
    /// The time of the last update, in milliseconds since the Unix epoch.
    now_ms: u64,
    /// Numbers the failures.
    failures_seen: u64,
    /// Whether it has documents from the cache that no update has confirmed or removed.
    has_unconfirmed: bool,
    /// The documents that have been added, removed or given a place in a graph, since the index was
    /// created or read from the cache.
    progress: u64,
    writes: u64,
}

/// A key that an [`Index`] has a record of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownKey<'a> {
    pub key: &'a [u8],
    pub slot: Slot,
    /// False if it has expired, or if a mistyped field excludes it.
    pub is_indexed: bool,
}

impl Index {
    /// `hasher` keeps clients from choosing terms that are slow to index. No result depends on it.
    pub fn new(definition: Arc<Definition>, hasher: KeyHasher) -> Self {
        let (is_hash, seed) = (definition.key_type == KeyType::Hash, hasher.hash(b"graph"));
        let vectors = definition.vector_fields();
        let vectors =
            vectors.map(|(field, schema)| (field, Arc::new(Vectors::new(schema, is_hash, seed))));
        Index {
            vectors: vectors.collect(),
            definition,
            hasher,
            segments: Vec::new(),
            now_ms: 0,
            failures_seen: 0,
            has_unconfirmed: false,
            progress: 0,
            writes: 0,
        }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Estimates the memory that the documents need, without that which they share with their keys.
    pub fn memory_bytes(&self) -> usize {
        let segments = self.segments.iter().map(|segment| segment.memory_bytes());
        size_of::<Self>() + segments.sum::<usize>() + self.vector_bytes()
    }

    /// Estimates the further memory, which removed documents have left and [tasks](Task) free.
    pub fn dead_bytes(&self) -> usize {
        let vectors = self.vectors.values().map(|vectors| vectors.used_and_dead_bytes().1);
        self.segments.iter().map(|segment| segment.dead_bytes()).chain(vectors).sum()
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        self.vectors.values().map(|vectors| vectors.used_and_dead_bytes().0).sum()
    }

    /// The next time at which a document changes by expiry, in milliseconds since the Unix epoch.
    /// From then on, the index needs an update.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let times = self.segments.iter().map(|segment| segment.records().summary.next_expiry_ms);
        times.min().filter(|at_ms| *at_ms != u64::MAX)
    }

    /// Whether `test` holds for a key that has expired at `now_ms`, or has a field that has.
    pub fn any_expired(&self, now_ms: u64, mut test: impl FnMut(&[u8]) -> bool) -> bool {
        self.segments.iter().any(|segment| {
            let visit = &mut |id, _| if test(segment.key(id)) { Err(()) } else { Ok(()) };
            segment.records().try_for_each(&|it| it.earliest_expiry_ms <= now_ms, visit).is_err()
        })
    }

    /// Returns the keys in ascending order.
    pub fn known_keys(&self) -> Vec<KnownKey<'_>> {
        let keys = self.segments.iter().flat_map(|segment| {
            segment.present().iter().map(|id| KnownKey {
                key: segment.key(id),
                slot: segment.tables.facts[id as usize].slot,
                is_indexed: segment.live().contains(id),
            })
        });
        let mut keys: Vec<_> = keys.collect();
        keys.sort_unstable();
        keys
    }

    /// The number of indexed documents, in all slots.
    pub fn document_count(&self) -> usize {
        self.segments.iter().map(|segment| segment.live_count()).sum()
    }

    /// For a temporary index, a number that grows with each write to a document, even if no indexed field
    /// changes. Removals do not count.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns the index without its documents. Any of them may be written before it is built again.
    #[must_use]
    pub fn emptied(&self) -> Index {
        let empty = Index::new(Arc::clone(&self.definition), self.hasher.clone());
        Index { writes: self.writes + 1, ..empty }
    }

    pub(crate) fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    /// Returns the position of the segment in which a key is present, and its number there.
    pub(crate) fn find(&self, key: &[u8]) -> Option<(usize, DocumentId)> {
        self.segments.iter().enumerate().find_map(|(at, segment)| Some((at, segment.find(key)?)))
    }

    /// The field must be a vector field.
    pub(crate) fn vectors(&self, field: usize) -> &Vectors {
        &self.vectors[&field]
    }

    /// Returns the content of a live document, as it was indexed.
    pub(crate) fn document<'a>(
        &self,
        segment: &'a Segment,
        id: DocumentId,
        work: &mut Work<'_>,
    ) -> Result<DocumentRef<'a>> {
        let document = &segment.record(id).document;
        work.spend(100)?;
        work.expect(document.memory_bytes())?;
        Ok(document.at(self.now_ms).expect("a live document has not expired"))
    }

    /// Visits the documents that a mistyped field excludes.
    pub(crate) fn for_each_failure(
        &self,
        mut visit: impl FnMut(&[u8], Slot, &Failure) -> Result,
    ) -> Result {
        self.segments.iter().try_for_each(|segment| {
            segment.records().try_for_each(&|summary| summary.has_failure, &mut |id, record| {
                let failure = record.failure.as_ref().expect("its summary has one");
                visit(segment.key(id), segment.tables.facts[id as usize].slot, failure)
            })
        })
    }
}
