//! Builds a segment from documents.
//!
//! Each distinct term gets a number, and each occurrence becomes a [`Token`]. Sorting the tokens by
//! their terms gives the postings.

use std::borrow::Cow;
use std::sync::Arc;

use hashbrown::HashTable;
use quoris_engine::KeyHasher;
use quoris_types::Slot;

use super::packed::{StringList, Strings};
use super::postings::{Dictionary, DictionaryWriter, occurrence};
use super::terms::{WORD_END, field_bytes, missing_term, sound_prefix};
use super::{
    Column, Columns, DocumentId, Envelope, Facts, Fingerprint, Record, Segment, Tables, ordered,
};
use crate::bit_set::BitSet;
use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::error::Result;
use crate::phonetic;
use crate::shape::Shape;
use crate::text::{Language, fold_tag, for_each_word};
use crate::vector::VectorId;
use crate::work::Work;

/// The distance between the strings of a field, as with Redis's default `MULTI_TEXT_SLOP`.
const GAP_POSITIONS: u32 = 100;
/// Shorter words are not stemmed, as with Redis's default `MINSTEMLEN`.
const STEMMED_CHARS_MIN: usize = 4;
/// Shorter words are not found by their sound, as with Redis's default `MINPHONETICTERMLEN`.
const PHONETIC_CHARS_MIN: usize = 3;
/// The [size](Facts::size) of a document without values.
const DOCUMENT_SIZE: usize = 16;

/// The values of one field in one document.
pub(crate) enum Values<'d> {
    Missing,
    /// Texts, or lists of tags.
    Strings(Vec<Cow<'d, [u8]>>),
    /// Numbers or geohash scores.
    Numbers(Vec<f64>),
    /// Absent for JSON's `null`.
    Shape(Option<Shape>),
    /// Concatenated vectors.
    Vectors {
        bytes: Cow<'d, [u8]>,
        vector_bytes: usize,
    },
}

pub(crate) struct Builder<'a> {
    definition: &'a Definition,
    keys: StringList,
    lengths: Vec<f32>,
    facts: Vec<Facts>,
    records: Vec<Option<Arc<Record>>>,
    live: BitSet,
    /// Its terms lack their fields.
    words: Inverter<'a>,
    /// For each of those terms.
    word_states: Vec<WordState>,
    tags: Inverter<'a>,
    /// For each field.
    cells: Vec<Cells>,
    /// In the current document.
    position: u32,
    buffer: Vec<u8>,
}

#[derive(Default)]
struct Cells {
    numbers: Vec<(DocumentId, u64)>,
    fingerprints: Vec<(DocumentId, Fingerprint)>,
    envelopes: Vec<(DocumentId, Envelope)>,
    vectors: Vec<(DocumentId, VectorId)>,
}

struct WordState {
    is_stop_word: bool,
    /// Whether a field with stemming has it.
    is_stemmed: bool,
    /// Whether a phonetic field has it.
    is_phonetic: bool,
    /// The last document that has it, and its weighted frequency there.
    document: DocumentId,
    frequency: f64,
}

impl<'a> Builder<'a> {
    pub fn new(definition: &'a Definition, hasher: &'a KeyHasher) -> Self {
        Builder {
            definition,
            keys: StringList::default(),
            lengths: Vec::new(),
            facts: Vec::new(),
            records: Vec::new(),
            live: BitSet::default(),
            words: Inverter::new(hasher),
            word_states: Vec::new(),
            tags: Inverter::new(hasher),
            cells: definition.fields.iter().map(|_| Cells::default()).collect(),
            position: 0,
            buffer: Vec::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.facts.len()
    }

    fn current(&self) -> DocumentId {
        self.len() as DocumentId - 1
    }

    fn grow(&mut self, size: usize) {
        let facts = self.facts.last_mut().expect("a document has begun");
        facts.size = facts.size.saturating_add(size as u32);
    }

    /// Begins a document, whose key must be greater than the previous ones. It is live if it has a
    /// fingerprint.
    pub fn begin(
        &mut self,
        key: &[u8],
        slot: Slot,
        record: Record,
        fingerprint: Option<Fingerprint>,
    ) {
        self.keys.push(&[key]);
        self.lengths.push(0.0);
        self.records.push(Some(Arc::new(record)));
        self.facts.push(Facts {
            fingerprint: fingerprint.unwrap_or_default(),
            slot,
            greatest_frequency: 0.0,
            size: (DOCUMENT_SIZE + key.len() / 4) as u32,
        });
        self.position = 0;
        if fingerprint.is_some() {
            self.live.insert(self.current());
        }
    }

    /// Adds the values of a field to the current document. Fields must be added in their order.
    pub fn add(
        &mut self,
        field: usize,
        values: &Values<'_>,
        language: Language,
        work: &mut Work<'_>,
    ) -> Result {
        let (declared, id) = (&self.definition.fields[field], self.current());
        match (values, &declared.kind) {
            (Values::Missing, _) if declared.has(Flag::IndexMissing) => {
                self.tags.add(&missing_term(field), id);
            }
            (Values::Strings(_) | Values::Shape(_), _) if declared.has(Flag::NoIndex) => {}
            (Values::Strings(texts), FieldKind::Text { weight }) => {
                self.add_texts(field, *weight, texts, language, work)?;
            }
            (Values::Strings(lists), FieldKind::Tag { separator }) => {
                for list in lists {
                    self.add_tags(field, declared, list, *separator, work)?;
                }
            }
            (Values::Numbers(numbers), _) => {
                work.spend(100 * numbers.len())?;
                self.grow(4 * numbers.len());
                self.cells[field]
                    .numbers
                    .extend(numbers.iter().map(|number| (id, ordered(*number))));
            }
            (Values::Shape(Some(shape)), _) => {
                self.grow(8);
                self.cells[field].envelopes.push((id, Envelope::new(shape.bounds())));
            }
            _ => {}
        }
        if let FieldKind::Text { .. } = declared.kind {
            // A phrase does not continue in the next field.
            self.position = self.position.saturating_add(1);
        }
        Ok(())
    }

    /// See [`Columns::fingerprints`].
    pub fn add_fingerprint(&mut self, field: usize, fingerprint: Fingerprint) {
        let id = self.current();
        self.cells[field].fingerprints.push((id, fingerprint));
    }

    pub fn add_vector(&mut self, field: usize, vector: VectorId) {
        let id = self.current();
        self.grow(2);
        self.cells[field].vectors.push((id, vector));
    }

    fn add_tags(
        &mut self,
        field: usize,
        declared: &Field,
        list: &[u8],
        separator: Option<u8>,
        work: &mut Work<'_>,
    ) -> Result {
        for tag in list.split(|byte| Some(*byte) == separator) {
            work.spend(100 + tag.len())?;
            // Only the white space around a separator is not part of a tag.
            let tag = if separator.is_some() { tag.trim_ascii() } else { tag };
            if tag.is_empty() && !declared.has(Flag::IndexEmpty) {
                continue;
            }
            let tag = if declared.has(Flag::CaseSensitive) { tag } else { &fold_tag(tag) };
            self.buffer.clear();
            self.buffer.extend(field_bytes(field));
            self.buffer.extend_from_slice(tag);
            self.tags.add(&self.buffer, self.current());
            self.grow(1 + tag.len() / 8);
        }
        Ok(())
    }

    fn add_texts(
        &mut self,
        field: usize,
        weight: f64,
        texts: &[Cow<'_, [u8]>],
        language: Language,
        work: &mut Work<'_>,
    ) -> Result {
        let (definition, document) = (self.definition, self.current());
        let declared = &definition.fields[field];
        let (first_token, mut variants, mut greatest) = (self.words.tokens.len(), 0, 0.0_f64);
        let Self { words, word_states, position, buffer, .. } = self;
        for text in texts {
            if words.tokens.len() > first_token {
                *position = position.saturating_add(GAP_POSITIONS - 1);
            }
            let mut add = |word: &mut Vec<u8>, is_variant: bool| {
                let len = word.len();
                word.extend([WORD_END, language.0]);
                let term = words.number(word);
                if term as usize == word_states.len() {
                    let is_stop_word = len > 0 && definition.is_stop_word(&word[..len]);
                    word_states.push(WordState {
                        is_stop_word,
                        is_stemmed: false,
                        is_phonetic: false,
                        document,
                        frequency: 0.0,
                    });
                }
                let state = &mut word_states[term as usize];
                if !state.is_stop_word {
                    let previous = if state.document == document { state.frequency } else { 0.0 };
                    (state.document, state.frequency) = (document, previous + weight);
                    state.is_stemmed |= !declared.has(Flag::NoStem);
                    state.is_phonetic |= declared.phonetic.is_some();
                    greatest = greatest.max(state.frequency);
                    *position = position.saturating_add((!is_variant).into());
                    variants += usize::from(is_variant);
                    words.tokens.push(Token {
                        term,
                        document,
                        position: *position,
                        field: field as u16,
                    });
                }
                work.spend(60 + len)
            };
            for_each_word(text, buffer, |word, _| {
                // The word stays too, because stemmers need its accents.
                let variant =
                    declared.has(Flag::IgnoreAccents).then(|| definition.without_accents(&*word));
                add(word, false)?;
                variant.flatten().map_or(Ok(()), |variant| add(&mut variant.into_bytes(), true))
            })?;
            if text.is_empty() && declared.has(Flag::IndexEmpty) {
                add(&mut Vec::new(), false)?;
            }
        }
        let count = self.words.tokens.len() - first_token;
        let (length, facts) =
            (&mut self.lengths[document as usize], &mut self.facts[document as usize]);
        *length = (f64::from(*length) + weight * (count - variants) as f64) as f32;
        facts.greatest_frequency = facts.greatest_frequency.max(greatest as f32);
        self.grow(count);
        Ok(())
    }

    /// There must be a document.
    pub fn finish(self, work: &mut Work<'_>) -> Result<Segment> {
        let len = self.len();
        work.spend(3000 + 200 * len)?;
        let columns = self.cells.iter().map(|cells| Columns {
            numbers: nonempty_column(len, &cells.numbers),
            fingerprints: nonempty_column(len, &cells.fingerprints),
            envelopes: nonempty_column(len, &cells.envelopes),
        });
        let vectors = self.definition.vector_fields();
        let vectors =
            vectors.map(|(at, _)| (at, Arc::new(Column::new(len, &self.cells[at].vectors))));
        let tables = Tables {
            columns: columns.collect(),
            stems: stems(&self.words.terms, &self.word_states, work)?,
            words: self.words.finish(len, /* appends_field */ true, work)?,
            tags: self.tags.finish(len, /* appends_field */ false, work)?,
            keys: self.keys.finish(),
            lengths: self.lengths.into(),
            facts: self.facts.into(),
            slots: None,
            size: 0,
        };
        let (tables, present) = (Arc::new(tables.summarized()), (0..len as DocumentId).collect());
        Ok(Segment::new(tables, vectors.collect(), present, self.live, self.records))
    }
}

pub(super) fn nonempty_column<T: Copy + Ord>(
    len: usize,
    cells: &[(DocumentId, T)],
) -> Option<Box<Column<T>>> {
    (!cells.is_empty()).then(|| Box::new(Column::new(len, cells)))
}

fn stems(words: &StringList, states: &[WordState], work: &mut Work<'_>) -> Result<Strings> {
    let mut entries = StringList::default();
    for (term, state) in states.iter().enumerate().filter(|(_, it)| it.is_stemmed || it.is_phonetic)
    {
        work.spend(300)?;
        let term = words.get(term);
        let (word, [_, language]) = term.split_last_chunk().expect("a term has its suffix");
        let word = str::from_utf8(word).expect("a folded word is UTF-8");
        if state.is_stemmed
            && word.chars().nth(STEMMED_CHARS_MIN - 1).is_some()
            && let stem = Language(*language).stem(word)
            && stem != word
        {
            entries.push(&[stem.as_bytes(), &[WORD_END], term]);
        }
        if state.is_phonetic && word.chars().nth(PHONETIC_CHARS_MIN - 1).is_some() {
            work.spend(500)?;
            if let Some(code) = phonetic::code(word) {
                entries.push(&[&sound_prefix(code.as_bytes()), term]);
            }
        }
    }
    let mut sorted = StringList::default();
    entries.order().for_each(|index| sorted.push(&[entries.get(index)]));
    Ok(sorted.finish())
}

#[derive(Clone, Copy, Default)]
struct Token {
    term: u32,
    document: DocumentId,
    position: u32,
    field: u16,
}

/// Collects the tokens of one dictionary.
struct Inverter<'a> {
    /// Keyed, because clients choose the terms.
    hasher: &'a KeyHasher,
    terms: StringList,
    /// The number of each term, with the low half of its hash.
    numbers: HashTable<(u32, u32)>,
    /// In the order of the documents, and then of the positions.
    tokens: Vec<Token>,
}

impl<'a> Inverter<'a> {
    fn new(hasher: &'a KeyHasher) -> Self {
        Inverter {
            hasher,
            terms: StringList::default(),
            numbers: HashTable::new(),
            tokens: Vec::new(),
        }
    }

    /// Terms are numbered from zero, in the order in which they appear.
    fn number(&mut self, term: &[u8]) -> u32 {
        let (hash, terms) = (self.hasher.hash(term) as u32, &mut self.terms);
        let widen = |hash: u32| u64::from(hash) << 32 | u64::from(hash);
        let is_equal = |entry: &(u32, u32)| entry.1 == hash && terms.get(entry.0 as usize) == term;
        let entry = self.numbers.entry(widen(hash), is_equal, |entry| widen(entry.1));
        let insert = || {
            terms.push(&[term]);
            (terms.len() as u32 - 1, hash)
        };
        entry.or_insert_with(insert).get().0
    }

    /// Adds a term without positions.
    fn add(&mut self, term: &[u8], document: DocumentId) {
        let term = self.number(term);
        self.tokens.push(Token { term, document, ..Token::default() });
    }

    fn finish(
        self,
        documents: usize,
        appends_field: bool,
        work: &mut Work<'_>,
    ) -> Result<Dictionary> {
        let Inverter { terms, tokens, .. } = self;
        work.spend(20 * tokens.len() + 100 * terms.len())?;
        // A counting sort, after which `bounds` has the start of each term's tokens.
        let mut bounds = vec![0; terms.len() + 1];
        tokens.iter().for_each(|token| bounds[token.term as usize] += 1);
        (1..bounds.len()).for_each(|term| bounds[term] += bounds[term - 1]);
        let mut sorted = vec![Token::default(); tokens.len()];
        for token in tokens.into_iter().rev() {
            bounds[token.term as usize] -= 1;
            sorted[bounds[token.term as usize]] = token;
        }
        let mut writer = DictionaryWriter::new(documents, 3 * sorted.len() + 5 * terms.len());
        let mut occurrences = Vec::new();
        for term in terms.order() {
            let tokens = &mut sorted[bounds[term]..bounds[term + 1]];
            work.spend(50 + 10 * tokens.len())?;
            tokens.sort_by_key(|token| token.field);
            for tokens in tokens.chunk_by(|left, right| left.field == right.field) {
                occurrences.clear();
                occurrences.extend(tokens.iter().map(|it| occurrence(it.document, it.position)));
                let field = field_bytes(tokens[0].field.into());
                writer.add(
                    &[terms.get(term), if appends_field { &field } else { &[] }],
                    &occurrences,
                );
            }
        }
        Ok(writer.finish())
    }
}
