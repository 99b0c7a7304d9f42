//! Expands the text terms of a query to the terms of an index, and counts their documents.

use std::collections::{BTreeMap, BTreeSet};

use quoris_types::SlotSet;
use roaring::RoaringBitmap;

use super::{Selection, tags};
use crate::codec::{Decoder, Encoder};
use crate::error::{Result, invalid};
use crate::index::{Dictionary, DocumentId, GAP, Index, LENGTH_UNITS_PER_WORD, TermId, word_of};
use crate::query::{Matcher, Query, TagClause};
use crate::text::Language;
use crate::work::Work;

/// The most terms of a shard to which one query may expand.
const EXPANSIONS_MAX: usize = 200_000;
/// Repeating a term in a query multiplies its hits.
const HITS_MAX: usize = 1 << 21;
/// The distance between the strings of a field, as with Redis's default `MULTI_TEXT_SLOP`.
const GAP_POSITIONS: usize = 100;
/// Starts the name of a stem, and never that of a word.
const STEM_MARK: u8 = 0xff;
const FILTER_BITS: usize = 4096;

/// What scores need to know about the documents of all shards. It is a sum over the documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    documents: u64,
    length_units: u64,
    /// The number of documents for each position of a query term and name of an expansion, and for
    /// each [`tag_key`].
    frequencies: BTreeMap<(u64, Vec<u8>), u64>,
}

impl Statistics {
    /// Adds the statistics of other slots for the same request.
    pub fn merge(&mut self, other: Statistics) {
        self.documents = self.documents.saturating_add(other.documents);
        self.length_units = self.length_units.saturating_add(other.length_units);
        for (expansion, count) in other.frequencies {
            let sum = self.frequencies.entry(expansion).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::default();
        out.integer(self.documents);
        out.integer(self.length_units);
        out.list(&self.frequencies, |out, ((term, name), count)| {
            out.integer(*term);
            out.bytes(name);
            out.integer(*count);
        });
        out.0
    }

    /// # Errors
    /// Fails with [`Error::Malformed`](crate::Error::Malformed).
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        Decoder::whole(bytes, |input| {
            Ok(Statistics {
                documents: input.integer()?,
                length_units: input.integer()?,
                frequencies: input.list(|it| Ok(((it.integer()?, it.bytes()?), it.integer()?)))?,
            })
        })
    }

    // A document can be newer than the statistics, so none of the following is ever zero.

    pub(super) fn documents(&self) -> f64 {
        self.documents.max(1) as f64
    }

    pub(super) fn average_length(&self) -> f64 {
        self.length_units.max(1) as f64 / LENGTH_UNITS_PER_WORD / self.documents()
    }

    pub(super) fn frequency(&self, expansion: &Expansion) -> f64 {
        self.frequency_at(&(expansion.term as u64, expansion.name.clone()))
    }

    pub(super) fn tag_frequency(&self, query: &Query, clause: usize, alternative: usize) -> f64 {
        self.frequency_at(&tag_key(query, clause, alternative))
    }

    fn frequency_at(&self, key: &(u64, Vec<u8>)) -> f64 {
        (self.frequencies.get(key).copied().unwrap_or(0).max(1) as f64).min(self.documents())
    }
}

/// Tag clauses are numbered after the text terms, and their alternatives are named by position.
fn tag_key(query: &Query, clause: usize, alternative: usize) -> (u64, Vec<u8>) {
    ((query.terms.len() + clause) as u64, (alternative as u32).to_be_bytes().to_vec())
}

/// A word or a stem that a query term matches.
pub(super) struct Expansion {
    pub term: usize,
    name: Vec<u8>,
    /// The fields and the terms of the index that have it. As in Redis, statistics also count the
    /// fields that the query term does not search.
    pub members: Vec<(usize, TermId)>,
}

impl Expansion {
    pub fn is_stem(&self) -> bool {
        self.name.first() == Some(&STEM_MARK)
    }
}

/// An occurrence of an expansion in a document.
#[derive(Clone, Copy)]
pub(super) struct Hit {
    pub expansion: usize,
    pub term: usize,
    /// Counts the words of all text fields, except stop words.
    pub position: usize,
    /// The weight of the field.
    pub weight: f64,
}

/// The expansions in one text field.
struct FieldLookup {
    field: usize,
    weight: f64,
    /// The position of the expansion for each term of the index, in ascending order.
    expansions: Vec<(TermId, usize)>,
    /// A bit for the low bits of each of these terms. It rejects most other words.
    filter: [u64; FILTER_BITS / 64],
}

pub(crate) struct Terms {
    /// Ordered by query term and name, which is the same order on every shard.
    pub(super) expansions: Vec<Expansion>,
    lookups: Vec<FieldLookup>,
}

impl Terms {
    /// Returns the words and stems by which a document matches, in the order of the query.
    pub fn matched(
        &self,
        index: &Index,
        id: DocumentId,
        work: &mut Work<'_>,
    ) -> Result<Vec<&[u8]>> {
        let mut hits = Vec::new();
        self.find_hits(index, id, &mut hits, work)?;
        let found: BTreeSet<usize> = hits.iter().map(|hit| hit.expansion).collect();
        let names = found.into_iter().map(|position| &self.expansions[position].name);
        let mut seen = BTreeSet::new();
        let names = names.map(|name| name.strip_prefix(&[STEM_MARK]).unwrap_or(name));
        Ok(names.filter(|name| seen.insert(*name)).collect())
    }

    pub fn expand(index: &Index, selection: &Selection, work: &mut Work<'_>) -> Result<Self> {
        let Query { terms, .. } = &selection.query;
        let mut result = Terms { expansions: Vec::new(), lookups: Vec::new() };
        if terms.is_empty() {
            return Ok(result);
        }
        let text_fields = || index.definition().text_fields();
        let (counts_all_fields, mut members) = (selection.needs_statistics(), 0);
        for (position, term) in terms.iter().enumerate() {
            let mut found = BTreeMap::<Vec<u8>, Vec<_>>::new();
            for (field, _) in text_fields()
                .filter(|it| counts_all_fields || term.fields.binary_search(&it.0).is_ok())
            {
                for (name, id) in
                    expand(index.dictionary(field), &term.matcher, selection.language, work)?
                {
                    work.spend(200)?;
                    found.entry(name).or_default().push((field, id));
                    members += 1;
                }
                check_expansions(members)?;
            }
            let found = found.into_iter().map(|(name, members)| Expansion {
                term: position,
                name,
                members,
            });
            result.expansions.extend(found);
        }
        let empty =
            |(field, weight)| FieldLookup { field, weight, expansions: Vec::new(), filter: [0; _] };
        result.lookups = text_fields().map(empty).collect();
        for (position, expansion) in result.expansions.iter().enumerate() {
            let searched = &terms[expansion.term].fields;
            for (field, id) in
                expansion.members.iter().filter(|it| searched.binary_search(&it.0).is_ok())
            {
                work.spend(50)?;
                let lookup = result.lookups.partition_point(|lookup| lookup.field < *field);
                let lookup = &mut result.lookups[lookup];
                lookup.expansions.push((*id, position));
                lookup.filter[*id as usize % FILTER_BITS / 64] |= 1 << (id % 64);
            }
        }
        result.lookups.iter_mut().for_each(|lookup| lookup.expansions.sort_unstable());
        Ok(result)
    }

    /// The expansions of one query term.
    pub(super) fn of(&self, term: usize) -> impl Iterator<Item = &Expansion> {
        let start = self.expansions.partition_point(|it| it.term < term);
        self.expansions[start..].iter().take_while(move |it| it.term == term)
    }

    pub fn statistics(
        &self,
        index: &Index,
        query: &Query,
        slots: &SlotSet,
        work: &mut Work<'_>,
    ) -> Result<Statistics> {
        let visible = index.restrict(index.indexed().clone(), slots, work)?;
        let mut frequencies = BTreeMap::new();
        for expansion in &self.expansions {
            let mut ids = RoaringBitmap::new();
            for (field, id) in &expansion.members {
                index.dictionary(*field).postings(*id).add_to(&mut ids, &visible, work)?;
            }
            frequencies.insert((expansion.term as u64, expansion.name.clone()), ids.len());
        }
        for clause in query.scored_tags() {
            let TagClause { field, patterns } = &query.tags[clause];
            for (alternative, pattern) in patterns.iter().enumerate() {
                let mut ids = RoaringBitmap::new();
                tags::add_matches(index.dictionary(*field), pattern, &mut ids, &visible, work)?;
                if !ids.is_empty() {
                    frequencies.insert(tag_key(query, clause, alternative), ids.len());
                }
            }
        }
        let length_units = index.length_units(slots, work)?;
        Ok(Statistics { documents: visible.len(), length_units, frequencies })
    }

    /// Replaces `hits` by those of a document, in the order of their positions.
    pub(super) fn find_hits(
        &self,
        index: &Index,
        id: DocumentId,
        hits: &mut Vec<Hit>,
        work: &mut Work<'_>,
    ) -> Result {
        hits.clear();
        let mut position = 0;
        for FieldLookup { field, weight, expansions, filter } in &self.lookups {
            let words = index.terms(id, *field);
            work.spend(30 + 2 * words.len())?;
            for word in words {
                position += if *word == GAP { GAP_POSITIONS - 1 } else { 1 };
                if filter[*word as usize % FILTER_BITS / 64] & 1 << (word % 64) != 0 {
                    let start = expansions.partition_point(|it| it.0 < *word);
                    for &(_, expansion) in expansions[start..].iter().take_while(|it| it.0 == *word)
                    {
                        work.spend(30)?;
                        let term = self.expansions[expansion].term;
                        hits.push(Hit { expansion, term, position, weight: *weight });
                    }
                    if hits.len() > HITS_MAX {
                        return Err(invalid!(
                            "The terms of the query occur too often in one document"
                        ));
                    }
                }
            }
            // A phrase does not continue in the next field.
            position += 1;
        }
        Ok(())
    }
}

fn check_expansions(count: usize) -> Result {
    if count > EXPANSIONS_MAX {
        return Err(invalid!("The query expands to more than {EXPANSIONS_MAX} terms"));
    }
    Ok(())
}

/// Returns the matching terms of one field, with the names of their expansions.
fn expand(
    dictionary: &Dictionary,
    matcher: &Matcher,
    language: Language,
    work: &mut Work<'_>,
) -> Result<Vec<(Vec<u8>, TermId)>> {
    work.spend(1000)?;
    let exact = |text: &str| {
        dictionary.of_word(text).into_iter().map(|id| (text.into(), id)).collect::<Vec<_>>()
    };
    let mut scan = |prefix: &[u8], steps_per_byte: usize, test: &dyn Fn(&[u8]) -> bool| {
        let mut found = Vec::new();
        for (key, id) in dictionary.with_prefix(prefix) {
            work.spend(20 + steps_per_byte * key.len())?;
            if test(word_of(key)) {
                found.push((word_of(key).to_vec(), id));
                check_expansions(found.len())?;
            }
        }
        Ok(found)
    };
    match matcher {
        Matcher::Stemmed(text) if dictionary.is_stemmed() => {
            let (stem, mut found) = (language.stem(text), exact(text));
            if stem != *text {
                found.extend(exact(&stem));
            }
            let name = [&[STEM_MARK], stem.as_bytes()].concat();
            found.extend(dictionary.with_stem(&stem).map(|id| (name.clone(), id)));
            Ok(found)
        }
        Matcher::Exact(text) | Matcher::Stemmed(text) => Ok(exact(text)),
        Matcher::Pattern(pattern) => {
            scan(pattern.prefix(), pattern.complexity(), &|text| pattern.matches(text))
        }
        Matcher::Fuzzy(target, distance) => {
            let len = target.chars().count();
            scan(b"", len, &|text| {
                str::from_utf8(text).is_ok_and(|text| {
                    !text.is_empty()
                        && text.chars().count().abs_diff(len) <= *distance
                        && strsim::levenshtein(text, target) <= *distance
                })
            })
        }
    }
}
