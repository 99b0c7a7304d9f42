//! Finds and scores the documents that match a query, on one shard.
//!
//! A command passes the options that it does not know to [`Options::parse_option`], and gets a
//! [`Selection`]. Running that gives [`Matches`]: the documents, with their scores and distances.

mod evaluate;
mod explanation;
mod fuzzy;
mod geo;
mod positions;
mod score;
mod shapes;
mod statistics;
mod terms;
mod vectors;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use quoris_resp::{excerpt, parse_i64};
use quoris_types::SlotSet;

use self::evaluate::Evaluator;
pub(crate) use self::explanation::Explanation;
pub(crate) use self::score::Scorer;
use self::score::{SCORERS, Scoring};
pub use self::statistics::Statistics;
use self::terms::{DerivedNames, Terms};
use self::vectors::VectorSearch;
use crate::arguments::{Arguments, lookup};
use crate::bit_set::{BitSet, Ranks};
use crate::definition::Definition;
use crate::error::{Error, Result, invalid};
use crate::index::Index;
use crate::query::{self, Node, Query, Syntax};
use crate::request::Execution;
use crate::segment::{DocumentId, Segment, Visible};
use crate::text::Language;
use crate::work::Work;

/// The options that all commands with a query have.
#[derive(Clone)]
pub(crate) struct Options<'a> {
    pub syntax: Syntax<'a>,
    language: Option<Language>,
    keys: Option<&'a [&'a [u8]]>,
    scorer: Scorer,
    tanh_factor: usize,
    payload: Option<&'a [u8]>,
    timeout_ms: Option<u64>,
}

impl<'a> Options<'a> {
    pub fn new() -> Self {
        Options {
            syntax: Syntax { dialect: 1, ..Syntax::default() },
            language: None,
            keys: None,
            scorer: Scorer::Bm25Standard,
            tanh_factor: 4,
            payload: None,
            timeout_ms: None,
        }
    }

    /// Parses the arguments of `option`, which is in upper case. Fails if it is unknown.
    pub fn parse_option(&mut self, option: &str, arguments: &mut Arguments<'a>) -> Result {
        let syntax = &mut self.syntax;
        match option {
            "VERBATIM" => syntax.is_verbatim = true,
            "NOSTOPWORDS" => syntax.keeps_stop_words = true,
            "INORDER" => syntax.proximity.is_in_order = true,
            "SLOP" => {
                let slop = parse_i64(arguments.value(option)?);
                let slop = slop.ok_or_else(|| {
                    invalid!("Bad arguments for SLOP: Could not convert argument to expected type")
                })?;
                syntax.proximity.slop = slop.try_into().ok();
            }
            "DIALECT" => match arguments.integer(option) {
                Ok(dialect @ 1..=4) => syntax.dialect = dialect as u8,
                _ => return Err(invalid!("DIALECT requires a non negative integer >=1 and <= 4")),
            },
            "PARAMS" => {
                let (pairs, []) = arguments.list(option)?.as_chunks() else {
                    return Err(invalid!("Parameters must be specified in PARAM VALUE pairs"));
                };
                for [name, value] in pairs {
                    if syntax.parameters.insert(name, value).is_some() {
                        return Err(invalid!("Duplicate parameter `{}`", excerpt(name)));
                    }
                }
            }
            "INFIELDS" => syntax.fields = Some(arguments.list(option)?).filter(|it| !it.is_empty()),
            "INKEYS" => self.keys = Some(arguments.list(option)?),
            "LANGUAGE" => self.language = Some(Language::parse(arguments.value(option)?)?),
            "SCORER" => {
                let name = arguments.value(option)?;
                self.scorer = lookup(SCORERS, name)
                    .ok_or_else(|| invalid!("No such scorer {}", excerpt(name)))?;
            }
            "BM25STD_TANH_FACTOR" => match arguments.integer(option)? {
                factor @ 1..=10_000 => self.tanh_factor = factor,
                _ => {
                    return Err(invalid!(
                        "BM25STD_TANH_FACTOR must be between 1 and 10000 inclusive"
                    ));
                }
            },
            "PAYLOAD" => self.payload = Some(arguments.value(option)?),
            "TIMEOUT" => self.timeout_ms = Some(arguments.integer(option)? as u64),
            // Counts are always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if arguments.accept("STRING") => {}
            // Words are always expanded to their stems and synonyms.
            "EXPANDER"
                if arguments.accept("SYNONYM")
                    || arguments.accept("SBSTEM")
                    || arguments.accept("DEFAULT") => {}
            "FORMAT" | "EXPANDER" => return Err(Error::unsupported(option)),
            "EXPLAINSCORE" => return Err(invalid!("EXPLAINSCORE needs FT.SEARCH with WITHSCORES")),
            _ => return Err(invalid!("Unknown argument `{option}`")),
        }
        Ok(())
    }

    /// Parses the query. `is_scored` says whether the caller will ask for [scores](Matches::scores).
    pub fn finish(
        self,
        definition: &Definition,
        query: &[u8],
        is_scored: bool,
    ) -> Result<Selection> {
        let query = query::parse(definition, query, &self.syntax)?;
        let language = self.language.unwrap_or(definition.language);
        Ok(Selection {
            derived_names: query
                .terms
                .iter()
                .map(|term| DerivedNames::of(term, language))
                .collect(),
            language,
            is_highlighted: false,
            has_scored_terms: !(query.root.terms().is_empty() && query.scored_tags().is_empty()),
            query,
            dialect: self.syntax.dialect,
            timeout_ms: self.timeout_ms,
            scorer: self.scorer,
            is_scored,
            keys: self.keys.map(|keys| keys.iter().map(|key| key.to_vec()).collect()),
            tanh_factor: self.tanh_factor as f64,
            payload: self.payload.map(Vec::from),
        })
    }
}

/// A query with its options.
#[derive(Debug)]
pub(crate) struct Selection {
    pub query: Query,
    pub dialect: u8,
    pub timeout_ms: Option<u64>,
    pub scorer: Scorer,
    pub is_scored: bool,
    pub has_scored_terms: bool,
    /// Whether the caller will ask for [`SegmentMatches::matched_words`].
    pub is_highlighted: bool,
    pub language: Language,
    /// For each text term.
    derived_names: Vec<DerivedNames>,
    /// `INKEYS`
    keys: Option<Vec<Vec<u8>>>,
    tanh_factor: f64,
    payload: Option<Vec<u8>>,
}

impl Selection {
    fn scores_terms(&self) -> bool {
        self.is_scored && self.scorer.reads_terms() && self.has_scored_terms
    }

    pub fn needs_statistics(&self) -> bool {
        self.scores_terms() && self.scorer != Scorer::DisjunctionMax
    }

    /// Whether the documents with these statistics can include a match.
    pub fn may_match(&self, statistics: &Statistics) -> bool {
        fn needs_term(node: &Node, counts_tags: bool) -> bool {
            match node {
                Node::Term(_) | Node::Nothing => true,
                Node::Tags(_) => counts_tags,
                Node::And(group) => group.children.iter().any(|it| needs_term(it, counts_tags)),
                Node::Or(children) => children.iter().all(|it| needs_term(it, counts_tags)),
                Node::Weighted(_, child) => needs_term(child, counts_tags),
                _ => false,
            }
        }
        // An invalid shape must fail on some shard.
        !self.query.shapes.is_empty()
            || statistics.has_terms()
            || !needs_term(&self.query.root, self.query.scores_tags)
    }

    /// Returns the position of the vector clause whose distance has this name.
    pub fn distance_named(&self, name: &[u8]) -> Option<usize> {
        self.query.vectors.iter().position(|clause| clause.alias.as_deref() == Some(name))
    }

    pub fn statistics(
        &self,
        index: &Index,
        slots: &SlotSet,
        work: &mut Work<'_>,
    ) -> Result<Statistics> {
        let (mut statistics, mut members) = (Statistics::default(), 0);
        for segment in index.segments() {
            let terms = Terms::expand(index.definition(), segment, self, &mut members, work)?;
            terms.count(&segment.visible(slots, work)?, &mut statistics, work)?;
        }
        Ok(statistics)
    }

    /// Finds the matches in the slots of `execution`. With `KNN`, they are the nearest of this shard,
    /// from which the coordinator must choose those of all shards, by distance and then by key.
    pub fn run<'a>(
        &'a self,
        index: &'a Index,
        execution: &mut Execution<'a>,
    ) -> Result<Matches<'a>> {
        let (Execution { slots, statistics, work, .. }, query) = (execution, &self.query);
        let definition = &**index.definition();
        query.validate_shapes(work)?;
        let vectors = query.vectors.iter().map(|clause| VectorSearch::new(index, clause, work));
        let vectors = &vectors.collect::<Result<Vec<_>>>()?;
        let mut statistics = statistics.map_or_else(Cow::default, Cow::Borrowed);
        let (mut segments, mut members) = (Vec::new(), 0);
        for segment in index.segments() {
            work.spend(500 + 10 * query.groups)?;
            let visible = segment.visible(slots, work)?;
            let mut matches = SegmentMatches {
                segment,
                documents: BitSet::default(),
                terms: Terms::expand(definition, segment, self, &mut members, work)?,
                groups: vec![BitSet::default(); query.groups],
                distances: vec![Vec::new(); query.vectors.len()],
                words: OnceCell::new(),
            };
            if let (true, Cow::Owned(own)) = (self.needs_statistics(), &mut statistics) {
                matches.terms.count(&visible, own, work)?;
            }
            let within = self.candidates(segment, visible, work)?;
            let mut evaluator =
                Evaluator { index, selection: self, vectors, matches: &mut matches };
            matches.documents = evaluator.evaluate(&query.root, &within, work)?;
            segments.extend(Some(matches).filter(|matches| !matches.documents.is_empty()));
        }
        if let Some(nearest) = query.nearest {
            vectors[nearest.vector].keep_nearest(
                nearest.vector,
                nearest.count,
                &mut segments,
                work,
            )?;
            segments.retain(|matches| !matches.documents.is_empty());
        }
        Ok(Matches { segments, index, selection: self, statistics })
    }

    /// Applies `INKEYS`.
    fn candidates<'a>(
        &self,
        segment: &Segment,
        visible: Visible<'a>,
        work: &mut Work<'_>,
    ) -> Result<Cow<'a, BitSet>> {
        let Some(keys) = &self.keys else { return Ok(visible.documents) };
        work.spend(300 * keys.len())?;
        let listed = keys.iter().filter_map(|key| segment.find(key));
        Ok(Cow::Owned(listed.filter(|id| visible.documents.contains(*id)).collect()))
    }
}

/// The result of a [`Selection`] on one shard.
pub(crate) struct Matches<'a> {
    /// The segments with any match.
    pub segments: Vec<SegmentMatches<'a>>,
    index: &'a Index,
    selection: &'a Selection,
    statistics: Cow<'a, Statistics>,
}

pub(crate) struct SegmentMatches<'a> {
    pub segment: &'a Segment,
    pub documents: BitSet,
    terms: Terms<'a>,
    /// The matches of each group, if they are needed for scores.
    groups: Vec<BitSet>,
    /// For each vector clause, in ascending order of the documents.
    distances: Vec<Vec<(DocumentId, f64)>>,
    words: OnceCell<MatchedWords>,
}

/// Words of a segment, each with the fields that have it and the number of its bytes that match.
pub(crate) type MatchedWords = BTreeMap<Vec<u8>, Vec<(usize, usize)>>;

/// The scores of a segment's matches.
pub(crate) enum Scores {
    Equal(f64),
    /// In the order of their numbers.
    Each(Vec<f64>, Ranks),
}

impl Scores {
    /// `rank` is the number of matches before the document.
    #[inline]
    pub fn get(&self, rank: usize) -> f64 {
        match self {
            Scores::Equal(score) => *score,
            Scores::Each(scores, _) => scores[rank],
        }
    }
}

impl SegmentMatches<'_> {
    /// The words that the terms of the query match, unless those are negated. As in Redis, they are
    /// those of all fields.
    pub fn matched_words(&self, work: &mut Work<'_>) -> Result<&MatchedWords> {
        if let Some(words) = self.words.get() {
            return Ok(words);
        }
        let words = self.terms.words(work)?;
        Ok(self.words.get_or_init(|| words))
    }

    /// The distance of a match in a vector clause, unless it does not satisfy that clause.
    pub fn distance(&self, vector: usize, id: DocumentId) -> Option<f64> {
        let distances = &self.distances[vector];
        distances.binary_search_by_key(&id, |it| it.0).ok().map(|position| distances[position].1)
    }
}

impl<'a> Matches<'a> {
    /// Without text terms and tags, a score is that of the document itself. It is 0 if the selection
    /// is not scored. For [`Scorer::Bm25Normalized`], the coordinator must divide it by the greatest of
    /// all shards.
    pub fn scores(&self, matches: &SegmentMatches<'_>, work: &mut Work<'_>) -> Result<Scores> {
        let (definition, selection, segment) =
            (self.index.definition(), self.selection, matches.segment);
        if selection.scores_terms() {
            let mut scoring = Scoring::new(
                definition,
                selection,
                &self.statistics,
                (matches, &matches.documents),
            );
            return Ok(Scores::Each(scoring.run(work)?, scoring.into_ranks()));
        }
        let payloads = definition.payload_field.as_ref().zip(selection.payload.as_ref());
        let scores: Result<_> = match (selection.scorer, payloads) {
            _ if !selection.is_scored => return Ok(Scores::Equal(0.0)),
            (Scorer::Hamming, None) => return Ok(Scores::Equal(0.0)),
            (Scorer::Hamming, Some((source, theirs))) => (matches.documents.iter())
                .map(|id| {
                    let document = self.index.document(segment, id, work)?;
                    let ours = work.read(document, |meter| source.first(document, meter))?;
                    Ok(ours.map_or(0.0, |ours| score::hamming(&ours, theirs)))
                })
                .collect(),
            _ if definition.score_field.is_none() => return Ok(Scores::Equal(definition.score)),
            _ => matches
                .documents
                .iter()
                .map(|id| work.spend(20).map(|()| segment.record(id).score))
                .collect(),
        };
        Ok(Scores::Each(scores?, Ranks::new(&matches.documents)))
    }

    /// Explains the `score` of a match.
    pub fn explain(
        &self,
        matches: &SegmentMatches<'_>,
        (id, score): (DocumentId, f64),
        work: &mut Work<'_>,
    ) -> Result<Explanation> {
        let (selection, document) = (self.selection, BitSet::from_iter([id]));
        if !selection.scores_terms() {
            return Ok(Explanation::without_terms(selection.scorer, score));
        }
        let mut scoring = Scoring::new(
            self.index.definition(),
            selection,
            &self.statistics,
            (matches, &document),
        );
        scoring.explanation = Some(Explanation::default());
        scoring.run(work)?;
        Ok(scoring.explanation.unwrap_or_default())
    }

    /// Returns the words and stems by which each document matches, in the order of the query.
    /// `documents` are among the matches.
    pub fn matched_terms(
        &self,
        matches: &SegmentMatches<'a>,
        documents: &BitSet,
        work: &mut Work<'_>,
    ) -> Result<Vec<Vec<&'a [u8]>>> {
        let ranks = Ranks::new(documents);
        let (mut words, mut count) = (vec![Vec::new(); ranks.len()], 0);
        for (member, postings) in
            (0..self.selection.query.terms.len()).flat_map(|it| matches.terms.postings(it))
        {
            postings.for_each(documents, |id, _| {
                words[ranks.of(id)].push(member.word());
                count += 1;
            });
            work.spend(postings.cost_ns() + 20 * count)?;
            work.hold(std::mem::take(&mut count) * size_of::<&[u8]>())?;
        }
        for words in &mut words {
            let mut seen = BTreeSet::new();
            words.retain(|word| seen.insert(*word));
        }
        Ok(words)
    }
}
