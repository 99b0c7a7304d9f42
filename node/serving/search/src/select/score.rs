//! Scores the text terms and the tags of a match.
//!
//! Each word or stem that a query term matches has a score, and so has each alternative of a tag
//! clause. Unions and intersections add the scores of their matching children. Other clauses only
//! filter. A word counts with the weight of its field, its stem at most once, and a tag once.
//!
//! The scores of a segment's matches are one array, to which each term adds its part. The order of a
//! sum affects its rounding, so the terms come in the same order in every segment.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/scoring/>.
#![expect(clippy::inline_always, reason = "only inlined code uses the selected CPU features")]

use super::explanation::{Explanation, Leaf};
use super::positions::{for_each_document, slop};
use super::terms::Member;
use super::{SegmentMatches, Selection, Statistics};
use crate::bit_set::{BitSet, Ranks, counting_bits};
use crate::definition::{Definition, FieldKind};
use crate::error::Result;
use crate::query::{Group, Node};
use crate::segment::{DocumentId, Postings};
use crate::work::Work;

/// The parameters of BM25. Redis has `k1` in single precision.
pub(super) const K1: f64 = 1.2_f32 as f64;
pub(super) const B: f64 = 0.75;
pub(super) const LEGACY_B: f64 = 0.5;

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
    pub fn reads_terms(self) -> bool {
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
}

/// The score of one word, stem or tag in a document is `factor * frequency`, divided by
/// `saturation * frequency + constant + per_length * length`.
#[derive(Clone, Copy)]
struct Formula {
    weight: f64,
    inverse_frequency: f64,
    factor: f64,
    saturation: f64,
    constant: f64,
    per_length: f64,
}

impl Formula {
    #[inline(always)]
    fn part(self, frequency: f64, length: f32) -> f64 {
        let Formula { factor, saturation, constant, per_length, .. } = self;
        factor * frequency / (saturation * frequency + constant + per_length * f64::from(length))
    }
}

pub(super) struct Scoring<'a> {
    definition: &'a Definition,
    selection: &'a Selection,
    statistics: &'a Statistics,
    matches: &'a SegmentMatches<'a>,
    /// The matches that get a score.
    documents: &'a BitSet,
    ranks: Ranks,
    /// The weighted frequency of an expansion with several members, by rank. It is zero between two.
    frequencies: Vec<f64>,
    /// Present if the score of a single document is to be explained.
    pub explanation: Option<Explanation>,
}

impl<'a> Scoring<'a> {
    pub fn new(
        definition: &'a Definition,
        selection: &'a Selection,
        statistics: &'a Statistics,
        (matches, documents): (&'a SegmentMatches<'a>, &'a BitSet),
    ) -> Self {
        Scoring {
            definition,
            selection,
            statistics,
            matches,
            documents,
            ranks: Ranks::new(documents),
            frequencies: Vec::new(),
            explanation: None,
        }
    }

    pub fn into_ranks(self) -> Ranks {
        self.ranks
    }

    /// Returns the scores of the documents, in the order of their numbers.
    pub fn run(&mut self, work: &mut Work<'_>) -> Result<Vec<f64>> {
        let Selection { scorer, query, tanh_factor, .. } = self.selection;
        let (segment, documents, len) = (self.matches.segment, self.documents, self.ranks.len());
        work.spend(2 * documents.cost_ns() + len)?;
        let mut scores = zeros(len);
        self.add(&query.root, 1.0, documents, &mut scores, work)?;
        if let Some(explanation) = &mut self.explanation {
            let score = segment.record(self.ranks.member(0)).score;
            explanation.sum_up(*scorer, scores[0], score);
        }
        let mut factor = 1.0;
        match (scorer, &self.definition.score_field) {
            (Scorer::DisjunctionMax, _) => {}
            (_, None) if *scorer == Scorer::Bm25Standard => factor = self.definition.score,
            (_, None) => scores.iter_mut().for_each(|score| *score *= self.definition.score),
            (_, Some(_)) => {
                work.spend(20 * len)?;
                scores
                    .iter_mut()
                    .zip(documents.iter())
                    .for_each(|(it, id)| *it *= segment.record(id).score);
            }
        }
        if let Scorer::Bm25Legacy | Scorer::TfIdf | Scorer::TfIdfByLength = scorer {
            self.divide(&mut scores, work)?;
        } else if *scorer == Scorer::Bm25Tanh {
            work.spend(20 * len)?;
            scores.iter_mut().for_each(|score| *score = libm::tanh(*score / tanh_factor));
        }
        for score in &mut scores {
            let product = *score * factor;
            *score = if product.is_nan() { 0.0 } else { product };
        }
        Ok(scores)
    }

    /// Lowers the scores by the distances between the children of the root, and by the size of the
    /// document.
    fn divide(&mut self, scores: &mut [f64], work: &mut Work<'_>) -> Result {
        let SegmentMatches { segment, terms, .. } = self.matches;
        let clauses = match &self.selection.query.root {
            Node::And(Group { children, .. }) | Node::Or(children) => &children[..],
            _ => &[],
        };
        for_each_document(terms, clauses, self.documents, work, &mut |id, lists, work| {
            let size = match self.selection.scorer {
                Scorer::TfIdf => segment.tables.facts[id as usize].greatest_frequency,
                Scorer::TfIdfByLength => segment.tables.lengths[id as usize],
                _ => 1.0,
            };
            // A document can match by a tag without having any words.
            if size > 0.0 {
                let slop = slop(lists, work)?;
                scores[self.ranks.of(id)] /= slop * f64::from(size);
                if let Some(explanation) = &mut self.explanation {
                    explanation.divide(self.selection.scorer, size, slop);
                }
            }
            Ok(())
        })
    }

    /// Combines `scores` with those of a node, for the matches in `within`.
    fn add(
        &mut self,
        node: &Node,
        weight: f64,
        within: &BitSet,
        scores: &mut [f64],
        work: &mut Work<'_>,
    ) -> Result {
        let SegmentMatches { terms, groups, .. } = self.matches;
        match node {
            Node::Term(term) => (terms.expansions(*term)).try_for_each(|members| {
                self.add_expansion((*term, members), weight, within, scores, work)
            }),
            Node::Tags(clause) if self.selection.query.scores_tags => {
                self.add_tags(*clause, weight, within, scores, work)
            }
            Node::And(group) => {
                work.spend(within.cost_ns())?;
                let within = &within.intersection(&groups[group.number]);
                if within.is_empty() {
                    Ok(())
                } else if self.selection.scorer == Scorer::DisjunctionMax {
                    self.add_sum(&group.children, weight, within, scores, work)
                } else {
                    group
                        .children
                        .iter()
                        .try_for_each(|child| self.add(child, weight, within, scores, work))
                }
            }
            Node::Or(children) => {
                children.iter().try_for_each(|child| self.add(child, weight, within, scores, work))
            }
            Node::Optional(child) => self.add(child, weight, within, scores, work),
            Node::Weighted(factor, child) => self.add(child, weight * factor, within, scores, work),
            _ => Ok(()),
        }
    }

    /// `DISMAX` keeps the greatest score everywhere but in an intersection.
    fn add_sum(
        &mut self,
        children: &[Node],
        weight: f64,
        within: &BitSet,
        scores: &mut [f64],
        work: &mut Work<'_>,
    ) -> Result {
        let mut sums = zeros(scores.len());
        for child in children {
            work.spend(scores.len())?;
            let mut parts = zeros(scores.len());
            self.add(child, weight, within, &mut parts, work)?;
            sums.iter_mut().zip(parts).for_each(|(sum, part)| *sum += part);
        }
        scores.iter_mut().zip(sums).for_each(|(score, sum)| *score = score.max(sum));
        Ok(())
    }

    fn formula(&self, clause: usize, name: &[u8], weight: f64) -> Formula {
        let (scorer, statistics) = (self.selection.scorer, self.statistics);
        let (documents, average_length) = (statistics.documents(), statistics.average_length());
        let inverse_frequency =
            scorer.inverse_frequency(documents, statistics.frequency(clause, name));
        let factor = weight * inverse_frequency;
        let linear = Formula {
            weight,
            inverse_frequency,
            factor,
            saturation: 0.0,
            constant: 1.0,
            per_length: 0.0,
        };
        match scorer {
            Scorer::DisjunctionMax => Formula { factor: weight, ..linear },
            Scorer::TfIdf | Scorer::TfIdfByLength => linear,
            Scorer::Bm25Legacy => {
                let constant = K1 * (1.0 - LEGACY_B + LEGACY_B * average_length);
                Formula { saturation: 1.0, constant, ..linear }
            }
            _ => Formula {
                factor: factor * (K1 + 1.0),
                saturation: 1.0,
                constant: K1 * (1.0 - B),
                per_length: K1 * B / average_length,
                ..linear
            },
        }
    }

    /// Returns a function that adds the part of a document, given its frequency. It has copies of all
    /// that it reads, which a loop can keep in registers.
    #[inline(always)]
    fn adder<'s>(
        &'s self,
        formula: Formula,
        scores: &'s mut [f64],
    ) -> impl FnMut(DocumentId, f64) + 's {
        let (lengths, rank_of) = (&self.matches.segment.tables.lengths[..], self.ranks.ranker());
        let keeps_greatest = self.selection.scorer == Scorer::DisjunctionMax;
        #[inline(always)]
        move |id, frequency| {
            let (part, score) =
                (formula.part(frequency, lengths[id as usize]), &mut scores[rank_of(id)]);
            *score = if keeps_greatest { score.max(part) } else { *score + part };
        }
    }

    /// Adds the parts of the documents of `postings`, whose `frequency` is given by their number and
    /// their index.
    #[inline(always)]
    fn add_postings(
        &self,
        formula: Formula,
        (postings, mut frequency): (Postings<'_>, impl FnMut(DocumentId, usize) -> f64),
        within: &BitSet,
        scores: &mut [f64],
        work: &mut Work<'_>,
    ) -> Result {
        work.spend(150 + postings.cost_ns() + 2 * postings.len.min(scores.len()))?;
        counting_bits(
            #[inline(always)]
            move || {
                let mut add = self.adder(formula, scores);
                postings.for_each(
                    within,
                    #[inline(always)]
                    move |id, index| add(id, frequency(id, index)),
                );
            },
        );
        Ok(())
    }

    /// Notes a part of the score that is explained.
    fn explain(&mut self, name: &[u8], formula: Formula, frequency: f64) {
        let Some(explanation) = self.explanation.as_mut().filter(|_| frequency > 0.0) else {
            return;
        };
        let length = self.matches.segment.tables.lengths[self.ranks.member(0) as usize];
        let leaf = Leaf {
            score: formula.part(frequency, length),
            weight: formula.weight,
            inverse_frequency: formula.inverse_frequency,
            frequency,
            length,
            average_length: self.statistics.average_length(),
        };
        explanation.add(self.selection.scorer, name, &leaf);
    }

    fn add_expansion(
        &mut self,
        (term, members): (usize, &[Member<'_>]),
        weight: f64,
        within: &BitSet,
        scores: &mut [f64],
        work: &mut Work<'_>,
    ) -> Result {
        work.spend(100)?;
        let (formula, fields) =
            (self.formula(term, members[0].name, weight), &self.definition.fields);
        let terms = &self.matches.terms;
        let searched = || {
            terms.searched(term, members).map(|(member, postings)| {
                let FieldKind::Text { weight } = fields[member.field].kind else {
                    unreachable!("it has words")
                };
                let weight = if member.is_stem() { weight.min(1.0) } else { weight };
                // Converting a larger integer takes longer.
                (postings, move |_, index| weight * f64::from(postings.frequency(index) as u32))
            })
        };
        if self.explanation.is_some() {
            let mut sum = 0.0;
            for (postings, frequency) in searched() {
                postings.for_each(within, |id, index| sum += frequency(id, index));
            }
            let mark = if members[0].is_stem() { &b"+"[..] } else { b"" };
            self.explain(&[mark, members[0].word()].concat(), formula, sum);
        }
        if members.len() == 1 {
            return searched()
                .try_for_each(|it| self.add_postings(formula, it, within, scores, work));
        }
        let mut frequencies = std::mem::take(&mut self.frequencies);
        frequencies.resize(scores.len(), 0.0);
        let (noted, rank_of) = (&mut frequencies[..], self.ranks.ranker());
        for (postings, frequency) in searched() {
            work.spend(postings.cost_ns() + 2 * postings.len.min(scores.len()))?;
            let noted = &mut *noted;
            counting_bits(
                #[inline(always)]
                move || {
                    postings.for_each(
                        within,
                        #[inline(always)]
                        move |id, index| noted[rank_of(id)] += frequency(id, index),
                    );
                },
            );
        }
        for (postings, _) in searched() {
            // A later member finds a frequency of zero, which adds nothing.
            let noted = &mut *noted;
            let frequency = move |id, _| std::mem::take(&mut noted[rank_of(id)]);
            self.add_postings(formula, (postings, frequency), within, scores, work)?;
        }
        self.frequencies = frequencies;
        Ok(())
    }

    fn add_tags(
        &mut self,
        clause: usize,
        weight: f64,
        within: &BitSet,
        scores: &mut [f64],
        work: &mut Work<'_>,
    ) -> Result {
        let terms = &self.matches.terms;
        for (alternative, pattern) in self.selection.query.tags[clause].patterns.iter().enumerate()
        {
            let formula = || {
                let (clause, name) = terms.tag_name(clause, alternative);
                self.formula(clause, &name, weight)
            };
            let mut found = BitSet::default();
            terms.for_each_tag(clause, alternative, work, |postings, work| {
                if pattern.is_literal() && self.explanation.is_none() {
                    return self.add_postings(
                        formula(),
                        (postings, |_, _| 1.0),
                        within,
                        scores,
                        work,
                    );
                }
                work.spend(postings.cost_ns()).map(|()| postings.add_to(within, &mut found))
            })?;
            if !found.is_empty() {
                let formula = formula();
                work.spend(found.cost_ns() + 5 * found.len())?;
                let mut add = self.adder(formula, scores);
                found.iter().for_each(move |id| add(id, 1.0));
                self.explain(pattern.prefix(), formula, 1.0);
            }
        }
        Ok(())
    }
}

/// The allocator would clear a large block by returning its pages, which would then fault one by one.
fn zeros(len: usize) -> Vec<f64> {
    std::iter::repeat_n(std::hint::black_box(0.0), len).collect()
}

/// The inverse of 1 plus the number of different bits, or 0 if the lengths differ.
pub(super) fn hamming(left: &[u8], right: &[u8]) -> f64 {
    let bits: u64 =
        left.iter().zip(right).map(|(left, right)| u64::from((left ^ right).count_ones())).sum();
    if left.len() == right.len() { 1.0 / (1 + bits) as f64 } else { 0.0 }
}
