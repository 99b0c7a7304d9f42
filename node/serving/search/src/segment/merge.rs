//! Merges segments, and thereby drops their removed documents.
//!
//! A merge reads only the tables. The segments can change while it runs, so their records are carried
//! over [afterward](Merged::segment).

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use super::build::nonempty_column;
use super::packed::{StringList, Strings};
use super::postings::{Dictionary, DictionaryWriter};
use super::terms::stemmed_word;
use super::{Column, Columns, DocumentId, Segment, Tables};
use crate::bit_set::BitSet;
use crate::error::Result;
use crate::work::Work;

/// The tables to merge, each with the documents to keep.
#[derive(Debug)]
pub(crate) struct Merge {
    sources: Vec<(Arc<Tables>, BitSet)>,
}

#[derive(Debug)]
pub(crate) struct Merged {
    sources: Vec<Arc<Tables>>,
    tables: Arc<Tables>,
    /// For each document, the position of its source and its number there.
    origins: Vec<(usize, DocumentId)>,
}

impl Merge {
    pub fn new<'a>(segments: impl Iterator<Item = &'a Segment>) -> Self {
        Merge { sources: segments.map(|it| (Arc::clone(&it.tables), it.present.clone())).collect() }
    }

    pub fn run(&self, work: &mut Work<'_>) -> Result<Merged> {
        let tables = || self.sources.iter().map(|(tables, _)| &**tables);
        work.spend(tables().map(|tables| 2000 + 100 * tables.len()).sum())?;
        let (mut keys, mut origins) = (StringList::default(), Vec::new());
        let mut numbers: Vec<_> = tables().map(|tables| vec![0; tables.len()]).collect();
        for_each_string(tables().map(|tables| &tables.keys), |key, members| {
            for &(source, id) in members {
                if self.sources[source].1.contains(id as DocumentId) {
                    numbers[source][id] = origins.len() as DocumentId;
                    origins.push((source, id as DocumentId));
                    keys.push(&[key]);
                }
            }
            Ok(())
        })?;
        let words = self.dictionary(|tables| &tables.words, &numbers, origins.len(), work)?;
        let tags = self.dictionary(|tables| &tables.tags, &numbers, origins.len(), work)?;
        let has_lost_words = self.sources.iter().any(|(tables, kept)| kept.len() < tables.len());
        let mut stems = StringList::default();
        for_each_string(tables().map(|tables| &tables.stems), |entry, _| {
            if !has_lost_words || !words.terms.with_prefix(stemmed_word(entry)).is_empty() {
                stems.push(&[entry]);
            }
            work.spend(100)
        })?;
        let mut columns = Vec::new();
        for field in 0..self.sources[0].0.columns.len() {
            let of_field = || tables().map(|tables| &tables.columns[field]);
            let numbers: Vec<_> = of_field().map(|it| it.numbers.as_deref()).collect();
            let fingerprints: Vec<_> = of_field().map(|it| it.fingerprints.as_deref()).collect();
            let envelopes: Vec<_> = of_field().map(|it| it.envelopes.as_deref()).collect();
            work.spend(50 * origins.len())?;
            columns.push(Columns {
                numbers: merge_nonempty(&numbers, &origins),
                fingerprints: merge_nonempty(&fingerprints, &origins),
                envelopes: merge_nonempty(&envelopes, &origins),
            });
        }
        let of_origins =
            || origins.iter().map(|(source, id)| (&self.sources[*source].0, *id as usize));
        let merged = Tables {
            keys: keys.finish(),
            lengths: of_origins().map(|(tables, id)| tables.lengths[id]).collect(),
            facts: of_origins().map(|(tables, id)| tables.facts[id]).collect(),
            words,
            stems: stems.finish(),
            tags,
            columns: columns.into(),
            slots: None,
            size: 0,
        };
        let sources = self.sources.iter().map(|(tables, _)| Arc::clone(tables)).collect();
        Ok(Merged { sources, tables: Arc::new(merged.summarized()), origins })
    }

    /// `numbers` has the new number of each document of each source.
    fn dictionary(
        &self,
        select: fn(&Tables) -> &Dictionary,
        numbers: &[Vec<DocumentId>],
        documents: usize,
        work: &mut Work<'_>,
    ) -> Result<Dictionary> {
        let dictionaries: Vec<_> = self.sources.iter().map(|(tables, _)| select(tables)).collect();
        let bytes: usize = dictionaries.iter().map(|dictionary| dictionary.bytes.len()).sum();
        let (mut writer, mut occurrences) =
            (DictionaryWriter::new(documents, bytes + bytes / 8), Vec::new());
        for_each_string(
            dictionaries.iter().map(|dictionary| &dictionary.terms),
            |term, members| {
                occurrences.clear();
                for &(source, index) in members {
                    let (postings, numbers) =
                        (dictionaries[source].postings(index), &numbers[source]);
                    work.spend(100 + 20 * postings.occurrences())?;
                    let kept = &self.sources[source].1;
                    postings.append_occurrences(kept, |id| numbers[id as usize], &mut occurrences);
                }
                // This sort merges the ascending runs that it finds.
                #[expect(clippy::stable_sort_primitive, reason = "the other sort ignores them")]
                occurrences.sort();
                writer.add(&[term], &occurrences);
                Ok(())
            },
        )?;
        Ok(writer.finish())
    }
}

impl Merged {
    pub fn replaces(&self, segment: &Segment) -> bool {
        self.sources.iter().any(|source| Arc::ptr_eq(source, &segment.tables))
    }

    /// Returns the segment that takes the place of its sources, all of which are among `segments`.
    pub fn segment(&self, segments: &[Arc<Segment>], work: &mut Work<'_>) -> Result<Segment> {
        work.spend(100 * self.origins.len())?;
        let current = |source| segments.iter().find(|it| Arc::ptr_eq(source, &it.tables));
        let sources: Vec<_> =
            self.sources.iter().map(|source| current(source).expect("a source is kept")).collect();
        let origins = || self.origins.iter().map(|(source, id)| (sources[*source], *id));
        let select = |set: fn(&Segment) -> &BitSet| {
            let numbered = (0..).zip(origins());
            numbered.filter(|(_, (source, id))| set(source).contains(*id)).map(|it| it.0).collect()
        };
        let vectors = sources[0].vectors.iter().map(|(field, _)| {
            let columns: Vec<_> =
                sources.iter().map(|source| Some(source.vectors(*field))).collect();
            (*field, Arc::new(Column::new(self.origins.len(), &cells(&columns, &self.origins))))
        });
        Ok(Segment::new(
            Arc::clone(&self.tables),
            vectors.collect(),
            select(Segment::present),
            select(Segment::live),
            origins().map(|(source, id)| source.records.get(id).cloned()).collect(),
        ))
    }
}

fn cells<T: Copy + Ord>(
    columns: &[Option<&Column<T>>],
    origins: &[(usize, DocumentId)],
) -> Vec<(DocumentId, T)> {
    let mut cells = Vec::new();
    for (new, &(source, old)) in (0..).zip(origins) {
        if let Some(column) = columns[source] {
            cells.extend(column.of(old).map(|value| (new, value)));
        }
    }
    cells
}

fn merge_nonempty<T: Copy + Ord>(
    columns: &[Option<&Column<T>>],
    origins: &[(usize, DocumentId)],
) -> Option<Box<Column<T>>> {
    nonempty_column(origins.len(), &cells(columns, origins))
}

/// Visits the distinct strings of several tables in ascending order, each with the positions of the
/// tables that have it and its index in them.
fn for_each_string<'a>(
    tables: impl Iterator<Item = &'a Strings>,
    mut visit: impl FnMut(&'a [u8], &[(usize, usize)]) -> Result,
) -> Result {
    let tables: Vec<_> = tables.collect();
    let head = |source: usize, index: usize| {
        (index < tables[source].len()).then(|| Reverse((tables[source].get(index), source, index)))
    };
    let mut heads: BinaryHeap<_> = (0..tables.len()).filter_map(|source| head(source, 0)).collect();
    let mut members = Vec::new();
    while let Some(&Reverse((string, ..))) = heads.peek() {
        members.clear();
        while let Some(mut least) = heads.peek_mut().filter(|least| least.0.0 == string) {
            let Reverse((_, source, index)) = *least;
            members.push((source, index));
            match head(source, index + 1) {
                Some(next) => *least = next,
                None => _ = PeekMut::pop(least),
            }
        }
        visit(string, &members)?;
    }
    Ok(())
}
