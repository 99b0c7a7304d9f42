//! Scores the text terms and the tags of a match.
//!
//! Each word or stem that a query term matches has a score, and so has each alternative of a tag
//! clause. Unions and intersections add the scores of their matching children. Other clauses only
//! filter. A word counts with the weight of its field, its stem at most once, and a tag once.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/scoring/>.

use roaring::RoaringBitmap;

use super::Selection;
use super::evaluate::Positions;
use super::tags::Alternatives;
use super::terms::{Hit, Statistics, Terms};
use crate::error::Result;
use crate::index::{DocumentId, GAP, Index};
use crate::query::{Group, Node};
use crate::work::Work;

/// The parameters of BM25. Redis has `k1` in single precision.
const K1: f64 = 1.2_f32 as f64;
const B: f64 = 0.75;
const LEGACY_B: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25Standard,
    Bm25Normalized,
    Bm25Tanh,
    Bm25Legacy,
    TfIdf,
    TfIdfByLength,
    DisjunctionMax,
    DocumentScore,
    Hamming,
}

pub(super) const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25Standard),
    ("BM25STD.NORM", Scorer::Bm25Normalized),
    ("BM25STD.TANH", Scorer::Bm25Tanh),
    ("BM25", Scorer::Bm25Legacy),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::DisjunctionMax),
    ("DOCSCORE", Scorer::DocumentScore),
    ("HAMMING", Scorer::Hamming),
];

impl Scorer {
    pub(super) fn reads_terms(self) -> bool {
        !matches!(self, Scorer::DocumentScore | Scorer::Hamming)
    }

    fn inverse_frequency(self, documents: f64, frequency: f64) -> f64 {
        match self {
            Scorer::Bm25Legacy | Scorer::TfIdf | Scorer::TfIdfByLength => {
                libm::log2(1.0 + documents / frequency).floor()
            }
            _ => libm::log(1.0 + (documents - frequency + 0.5) / (frequency + 0.5)),
        }
    }

    fn combine(self, left: f64, right: f64) -> f64 {
        if self == Scorer::DisjunctionMax { left.max(right) } else { left + right }
    }
}

/// A tag clause that adds to scores.
struct ScoredTags<'a> {
    clause: usize,
    alternatives: Alternatives<'a>,
    /// For each alternative.
    inverse_frequencies: Vec<f64>,
}

pub(super) struct Scoring<'a> {
    index: &'a Index,
    selection: &'a Selection,
    terms: Terms,
    groups: Vec<RoaringBitmap>,
    /// For each expansion.
    inverse_frequencies: Vec<f64>,
    average_length: f64,
    /// The children of the root, whose distances lower some scores.
    positions: Positions,
    hits: Vec<Hit>,
    /// The weighted frequency of each expansion. It is `None` between two documents.
    frequencies: Vec<Option<f64>>,
    /// The expansions, or the alternatives of a tag clause, that occur in the current document.
    found: Vec<usize>,
    /// For each query term, in the current document.
    term_scores: Vec<f64>,
    tags: Vec<ScoredTags<'a>>,
    /// For each tag clause, in the current document.
    tag_scores: Vec<f64>,
}

impl<'a> Scoring<'a> {
    pub fn new(
        index: &'a Index,
        selection: &'a Selection,
        terms: Terms,
        groups: Vec<RoaringBitmap>,
        statistics: &Statistics,
        work: &mut Work<'_>,
    ) -> Result<Self> {
        let query = &selection.query;
        let inverse = |count| selection.scorer.inverse_frequency(statistics.documents(), count);
        let mut tags = Vec::new();
        for clause in query.scored_tags() {
            let inverse_frequencies = (0..query.tags[clause].patterns.len()).map(|alternative| {
                work.spend(200)?;
                Ok(inverse(statistics.tag_frequency(query, clause, alternative)))
            });
            let inverse_frequencies = inverse_frequencies.collect::<Result<_>>()?;
            let alternatives = Alternatives::new(index, &query.tags[clause], work)?;
            tags.push(ScoredTags { clause, alternatives, inverse_frequencies });
        }
        let frequencies = terms.expansions.iter().map(|expansion| statistics.frequency(expansion));
        let positions = match &query.root {
            Node::And(Group { children, .. }) | Node::Or(children) => Positions::new(children),
            _ => Positions::new(&[]),
        };
        Ok(Scoring {
            index,
            selection,
            inverse_frequencies: frequencies.map(inverse).collect(),
            frequencies: vec![None; terms.expansions.len()],
            found: Vec::new(),
            terms,
            groups,
            average_length: statistics.average_length(),
            positions,
            hits: Vec::new(),
            term_scores: vec![0.0; query.terms.len()],
            tags,
            tag_scores: vec![0.0; query.tags.len()],
        })
    }

    pub fn score(&mut self, id: DocumentId, work: &mut Work<'_>) -> Result<f64> {
        let (scorer, document) = (self.selection.scorer, self.index.document(id));
        let length = f64::from(document.length);
        self.terms.find_hits(self.index, id, &mut self.hits, work)?;
        work.spend(50 + 10 * self.term_scores.len())?;
        let divisor = match scorer {
            Scorer::Bm25Legacy => self.slop(work)?,
            Scorer::TfIdf => self.slop(work)? * self.greatest_frequency(id, work)?,
            Scorer::TfIdfByLength => self.slop(work)? * length,
            _ => 1.0,
        };
        // A document can match by a tag without having any words.
        let divisor = if divisor > 0.0 { divisor } else { 1.0 };
        let average_length = self.average_length;
        let score_of = |frequency: f64, inverse_frequency: f64| {
            let product = frequency * inverse_frequency;
            match scorer {
                Scorer::DisjunctionMax => frequency,
                Scorer::TfIdf | Scorer::TfIdfByLength => product,
                Scorer::Bm25Legacy => {
                    product / (frequency + K1 * (1.0 - LEGACY_B + LEGACY_B * average_length))
                }
                _ => {
                    product * (K1 + 1.0)
                        / (frequency + K1 * (1.0 - B + B * length / average_length))
                }
            }
        };

        self.term_scores.fill(0.0);
        self.found.clear();
        for hit in &self.hits {
            work.spend(10)?;
            let is_stem = self.terms.expansions[hit.expansion].is_stem();
            let frequency = self.frequencies[hit.expansion].get_or_insert_with(|| {
                self.found.push(hit.expansion);
                0.0
            });
            *frequency += if is_stem { hit.weight.min(1.0) } else { hit.weight };
        }
        // The order of a sum affects its rounding, and must be the same on every shard.
        self.found.sort_unstable();
        for &expansion in &self.found {
            let term = self.terms.expansions[expansion].term;
            let frequency = self.frequencies[expansion].take().expect("it occurs");
            let score = score_of(frequency, self.inverse_frequencies[expansion]);
            self.term_scores[term] = scorer.combine(self.term_scores[term], score);
        }
        for ScoredTags { clause, alternatives, inverse_frequencies } in &self.tags {
            alternatives.find(id, &mut self.found, work)?;
            let parts = self.found.iter().map(|found| score_of(1.0, inverse_frequencies[*found]));
            self.tag_scores[*clause] = parts.fold(0.0, |left, right| scorer.combine(left, right));
        }

        let sum = self.node_score(&self.selection.query.root, id);
        let score = match scorer {
            Scorer::DisjunctionMax => sum,
            Scorer::Bm25Tanh => libm::tanh(sum * document.score / self.selection.tanh_factor),
            _ => sum * document.score / divisor,
        };
        Ok(if score.is_nan() { 0.0 } else { score })
    }

    fn node_score(&self, node: &Node, id: DocumentId) -> f64 {
        match node {
            Node::Term(term) => self.term_scores[*term],
            Node::Tags(clause) => self.tag_scores[*clause],
            Node::And(group) if self.groups[group.number].contains(id) => {
                group.children.iter().fold(0.0, |sum, child| sum + self.node_score(child, id))
            }
            Node::Or(children) => {
                let scores = children.iter().map(|child| self.node_score(child, id));
                scores.fold(0.0, |left, right| self.selection.scorer.combine(left, right))
            }
            Node::Optional(child) => self.node_score(child, id),
            Node::Weighted(weight, child) => weight * self.node_score(child, id),
            _ => 0.0,
        }
    }

    /// The Euclidean norm of the least distances between consecutive terms, rounded down; at least 1.
    fn slop(&mut self, work: &mut Work<'_>) -> Result<f64> {
        self.positions.load(&self.hits, work)?;
        let pairs = self.positions.lists().zip(self.positions.lists().skip(1));
        let squares = pairs.map(|(left, right)| {
            work.spend(20 * left.len())?;
            let nearest = |position: &usize| {
                let after = right.partition_point(|it| it < position);
                let neighbors = right[after.saturating_sub(1)..].iter().take(2);
                neighbors.map(|it| it.abs_diff(*position)).min()
            };
            let distance = left.iter().filter_map(nearest).min().unwrap_or(0) as f64;
            Ok(distance * distance)
        });
        Ok(squares.sum::<Result<f64>>()?.sqrt().floor().max(1.0))
    }

    /// The weighted frequency of the most frequent word of a document.
    fn greatest_frequency(&self, id: DocumentId, work: &mut Work<'_>) -> Result<f64> {
        let mut words = Vec::new();
        for (field, weight) in self.index.definition().text_fields() {
            let terms = self.index.terms(id, field).iter().filter(|term| **term != GAP);
            words.extend(terms.map(|term| (self.index.dictionary(field).key(*term), weight)));
        }
        work.spend(100 * words.len())?;
        words.sort_by_key(|(word, _)| *word);
        let runs = words.chunk_by(|left, right| left.0 == right.0);
        Ok(runs.map(|run| run.iter().map(|(_, weight)| weight).sum()).fold(0.0, f64::max))
    }
}

/// The inverse of 1 plus the number of different bits, or 0 if the lengths differ.
pub(super) fn hamming(left: &[u8], right: &[u8]) -> f64 {
    let bits: u64 =
        left.iter().zip(right).map(|(left, right)| u64::from((left ^ right).count_ones())).sum();
    if left.len() == right.len() { 1.0 / (1 + bits) as f64 } else { 0.0 }
}
