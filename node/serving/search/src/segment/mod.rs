//! A segment: some documents of an index, numbered in the order of their keys.
//!
//! Its [`Tables`] are [built](build) or [merged](merge) once, and never change. The rest says which
//! documents remain, and is copied when it changes.
//!
//! A document is *present* until its key is removed or indexed again. It is *live* if searches can
//! find it: one that has failed or expired is only present.

mod build;
mod cache;
mod column;
mod envelope;
mod merge;
mod packed;
mod postings;
mod records;
pub(crate) mod terms;

use std::borrow::Cow;
use std::sync::Arc;

use quoris_types::{Slot, SlotSet};

pub(crate) use self::build::{Builder, Values};
pub(crate) use self::column::{Column, from_ordered, ordered};
pub(crate) use self::envelope::Envelope;
pub(crate) use self::merge::{Merge, Merged};
pub(crate) use self::packed::Strings;
pub(crate) use self::postings::{Dictionary, Occurrence, Postings, document_of};
pub(crate) use self::records::{Failure, Record, Records};
use crate::bit_set::BitSet;
use crate::error::Result;
use crate::vector::VectorId;
use crate::work::Work;

/// Local to a segment.
pub(crate) type DocumentId = u32;

/// A hash of a stored value. Documents with the same one have the same value.
pub(crate) type Fingerprint = [u8; 16];

/// Lengths are summed as integers, so that the sum is independent of the order.
pub(crate) const LENGTH_UNITS_PER_WORD: f64 = 256.0;

/// Testing the slots of fewer documents is as fast as comparing two sets of slots.
const SLOT_SET_DOCUMENTS_MIN: usize = 512;

#[derive(Debug)]
pub(crate) struct Tables {
    pub keys: Strings,
    /// The number of words in each document, each multiplied by the weight of its field.
    pub lengths: Box<[f32]>,
    pub facts: Box<[Facts]>,
    pub words: Dictionary,
    pub stems: Strings,
    pub tags: Dictionary,
    /// For each field of the schema.
    pub columns: Box<[Columns]>,
    /// The slots of all documents, if there are many.
    slots: Option<Box<SlotSet>>,
    /// The sum of [`Facts::size`].
    size: usize,
}

/// The fixed properties of one document in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// Covers everything that is indexed.
    pub fingerprint: Fingerprint,
    pub slot: Slot,
    /// The weighted frequency of its most frequent word.
    pub greatest_frequency: f32,
    /// Roughly proportional to its memory in the tables.
    size: u32,
}

/// The columns of one field. Each is absent if no document has a value in it.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    /// Numbers or geohash scores, in the form of [`ordered`].
    pub numbers: Option<Box<Column<u64>>>,
    /// Lets an aggregation read each distinct value of a tag or of a sortable text once. In a
    /// numeric field, it has the documents whose stored value is not just its number.
    pub fingerprints: Option<Box<Column<Fingerprint>>>,
    pub envelopes: Option<Box<Column<Envelope>>>,
}

impl Tables {
    /// Computes the fields that summarize the documents.
    fn summarized(mut self) -> Self {
        self.size = self.facts.iter().map(|facts| facts.size as usize).sum();
        self.slots = (self.facts.len() >= SLOT_SET_DOCUMENTS_MIN)
            .then(|| Box::new(self.facts.iter().map(|facts| facts.slot).collect()));
        self
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// The memory of the dictionaries and the columns.
    pub fn inverted_bytes(&self) -> usize {
        let columns = self.columns.iter().map(|columns| {
            size_of::<Columns>()
                + columns.numbers.as_ref().map_or(0, |column| column.heap_bytes())
                + columns.fingerprints.as_ref().map_or(0, |column| column.heap_bytes())
                + columns.envelopes.as_ref().map_or(0, |column| column.heap_bytes())
        });
        self.words.heap_bytes()
            + self.stems.heap_bytes()
            + self.tags.heap_bytes()
            + columns.sum::<usize>()
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.keys.heap_bytes()
            + size_of_val(&*self.lengths)
            + size_of_val(&*self.facts)
            + self.slots.as_ref().map_or(0, |_| size_of::<SlotSet>())
            + self.inverted_bytes()
    }
}

/// For each vector field, its position in the schema and the vectors of each document.
pub(crate) type VectorColumns = Arc<[(usize, Arc<Column<VectorId>>)]>;

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub tables: Arc<Tables>,
    vectors: VectorColumns,
    present: BitSet,
    live: BitSet,
    /// A document that was read from the cache is present without a record until it is confirmed.
    records: Records,
    totals: Totals,
    /// The memory of the tables and the vector columns.
    table_bytes: usize,
    pub is_merging: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    present: usize,
    /// The [sizes](Facts::size) of the present documents.
    size: usize,
    live: usize,
    /// The lengths of the live documents.
    length_units: u64,
    record_bytes: usize,
}

/// The live documents of a segment that are in the slots of a request.
pub(crate) struct Visible<'a> {
    pub documents: Cow<'a, BitSet>,
    pub len: usize,
    pub length_units: u64,
}

impl Segment {
    fn new(
        tables: Arc<Tables>,
        vectors: VectorColumns,
        present: BitSet,
        live: BitSet,
        records: Vec<Option<Arc<Record>>>,
    ) -> Self {
        let totals = Totals {
            present: present.len(),
            size: present.iter().map(|id| tables.facts[id as usize].size as usize).sum(),
            live: live.len(),
            length_units: live.iter().map(|id| length_units(&tables, id)).sum(),
            record_bytes: records.iter().flatten().map(|record| record.memory_bytes()).sum(),
        };
        let vector_bytes: usize = vectors.iter().map(|(_, column)| column.heap_bytes()).sum();
        Segment {
            table_bytes: tables.memory_bytes() + vector_bytes + 2 * present.heap_bytes(),
            records: Records::new(records.into_iter()),
            tables,
            vectors,
            present,
            live,
            totals,
            is_merging: false,
        }
    }

    #[inline]
    pub fn key(&self, id: DocumentId) -> &[u8] {
        self.tables.keys.get(id as usize)
    }

    /// Returns the present document with this key.
    pub fn find(&self, key: &[u8]) -> Option<DocumentId> {
        self.tables
            .keys
            .find(key)
            .map(|id| id as DocumentId)
            .filter(|id| self.present.contains(*id))
    }

    pub fn present(&self) -> &BitSet {
        &self.present
    }

    pub fn live(&self) -> &BitSet {
        &self.live
    }

    pub fn records(&self) -> &Records {
        &self.records
    }

    /// The document must be live.
    #[inline]
    pub fn record(&self, id: DocumentId) -> &Record {
        self.records.get(id).expect("a live document has a record")
    }

    pub fn present_count(&self) -> usize {
        self.totals.present
    }

    pub fn live_count(&self) -> usize {
        self.totals.live
    }

    /// The field must be a vector field.
    pub fn vectors(&self, field: usize) -> &Column<VectorId> {
        let position = self.vectors.binary_search_by_key(&field, |(field, _)| *field);
        &self.vectors[position.expect("it is a vector field")].1
    }

    /// Gives the vectors that the present documents have in a field other IDs.
    pub fn renumber_vectors(&mut self, field: usize, renumber: impl Fn(VectorId) -> VectorId) {
        let column = self.vectors(field);
        let cells =
            self.present.iter().flat_map(|id| column.of(id).map(move |vector| (id, vector)));
        let cells: Vec<_> = cells.map(|(id, vector)| (id, renumber(vector))).collect();
        let column = Arc::new(Column::new(self.tables.len(), &cells));
        let replace =
            |(at, old): &(usize, _)| (*at, Arc::clone(if *at == field { &column } else { old }));
        self.vectors = self.vectors.iter().map(replace).collect();
    }

    pub fn visible(&self, slots: &SlotSet, work: &mut Work<'_>) -> Result<Visible<'_>> {
        let Totals { live, length_units: units, .. } = self.totals;
        let mut visible =
            Visible { documents: Cow::Borrowed(&self.live), len: live, length_units: units };
        if !self.tables.slots.as_ref().is_some_and(|own| own.is_subset(slots)) {
            work.spend(3 * live)?;
            for id in
                self.live.iter().filter(|id| !slots.contains(self.tables.facts[*id as usize].slot))
            {
                visible.documents.to_mut().remove(id);
                visible.len -= 1;
                visible.length_units -= length_units(&self.tables, id);
            }
        }
        Ok(visible)
    }

    /// Gives a present document whose indexed values are unchanged another record, and makes it live.
    pub fn amend(&mut self, id: DocumentId, record: Arc<Record>) {
        if !self.live.contains(id) {
            self.live.insert(id);
            self.totals.live += 1;
            self.totals.length_units += length_units(&self.tables, id);
        }
        self.totals.record_bytes += record.memory_bytes();
        self.replace_record(id, Some(record));
    }

    /// The document must be present.
    pub fn remove(&mut self, id: DocumentId) {
        assert!(self.present.remove(id), "a document is removed once");
        self.totals.present -= 1;
        self.totals.size -= self.tables.facts[id as usize].size as usize;
        if self.live.remove(id) {
            self.totals.live -= 1;
            self.totals.length_units -= length_units(&self.tables, id);
        }
        self.replace_record(id, None);
    }

    fn replace_record(&mut self, id: DocumentId, record: Option<Arc<Record>>) {
        let previous = self.records.replace(id, record);
        self.totals.record_bytes -= previous.map_or(0, |previous| previous.memory_bytes());
    }

    /// The part of `amount`, a measure of the tables, that is due to the present documents.
    pub fn present_share(&self, amount: usize) -> usize {
        (amount as u128 * self.totals.size as u128 / self.tables.size.max(1) as u128) as usize
    }

    /// The memory of the tables that the present documents need.
    pub fn used_table_bytes(&self) -> usize {
        self.present_share(self.table_bytes)
    }

    /// The memory that a merge would free.
    pub fn dead_bytes(&self) -> usize {
        self.table_bytes - self.used_table_bytes()
    }

    /// The memory without the [dead bytes](Self::dead_bytes).
    pub fn memory_bytes(&self) -> usize {
        self.used_table_bytes() + self.totals.record_bytes
    }
}

fn length_units(tables: &Tables, id: DocumentId) -> u64 {
    (f64::from(tables.lengths[id as usize]) * LENGTH_UNITS_PER_WORD) as u64
}
