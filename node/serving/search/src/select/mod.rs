//! Finds and scores the documents that match a query, on one shard.
//!
//! A command passes the options that it does not know to [`Options::parse_option`], and gets a
//! [`Selection`]. Running that gives [`Matches`]: the documents, with their scores and distances.

mod evaluate;
mod score;
mod tags;
mod terms;

use quoris_resp::{excerpt, parse_i64};
use quoris_types::SlotSet;
use roaring::RoaringBitmap;

use self::evaluate::Evaluator;
pub(crate) use self::score::Scorer;
use self::score::{SCORERS, Scoring};
pub use self::terms::Statistics;
pub(crate) use self::terms::Terms;
use crate::arguments::{Arguments, lookup};
use crate::definition::Definition;
use crate::error::{Error, Result, invalid};
use crate::index::{DocumentId, Index};
use crate::query::{self, Query, Syntax};
use crate::request::{Documents, Execution};
use crate::text::Language;
use crate::work::Work;

/// The options that all commands with a query have.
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
            "FORMAT" | "EXPANDER" | "EXPLAINSCORE" | "HIGHLIGHT" | "SUMMARIZE" => {
                return Err(Error::unsupported(option));
            }
            _ => return Err(invalid!("Unknown argument `{option}`")),
        }
        Ok(())
    }

    /// Parses the query. `is_scored` says whether the caller will ask for [scores](Matches::score).
    pub fn finish(
        self,
        definition: &Definition,
        query: &[u8],
        is_scored: bool,
    ) -> Result<Selection> {
        Ok(Selection {
            query: query::parse(definition, query, &self.syntax)?,
            dialect: self.syntax.dialect,
            timeout_ms: self.timeout_ms,
            scorer: self.scorer,
            is_scored,
            language: self.language.unwrap_or(definition.language),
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
    language: Language,
    /// `INKEYS`
    keys: Option<Vec<Vec<u8>>>,
    tanh_factor: f64,
    payload: Option<Vec<u8>>,
}

impl Selection {
    fn scores_terms(&self) -> bool {
        self.is_scored
            && self.scorer.reads_terms()
            && !(self.query.root.terms().is_empty() && self.query.scored_tags().is_empty())
    }

    pub fn needs_statistics(&self) -> bool {
        self.scores_terms() && self.scorer != Scorer::DisjunctionMax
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
        Terms::expand(index, self, work)?.statistics(index, &self.query, slots, work)
    }

    /// Finds the matches in the slots of `execution`. With `KNN`, they are the nearest of this shard,
    /// from which the coordinator must choose those of all shards, by distance and then by key.
    pub fn run<'a>(
        &'a self,
        index: &'a Index,
        execution: &mut Execution<'a>,
    ) -> Result<Matches<'a>> {
        let Execution { slots, statistics, documents, ref mut work } = *execution;
        let terms = Terms::expand(index, self, work)?;
        let mut evaluator = Evaluator::new(index, self, &terms);
        let mut ids = match &self.keys {
            None => evaluator.evaluate(&self.query.root, index.indexed(), work)?,
            Some(keys) => {
                let mut listed = RoaringBitmap::new();
                for key in keys {
                    work.spend(300)?;
                    listed.extend(index.id_of(key));
                }
                evaluator.evaluate(&self.query.root, &(listed & index.indexed()), work)?
            }
        };
        ids = index.restrict(ids, slots, work)?;
        if let Some(nearest) = self.query.nearest {
            ids = evaluator.nearest(nearest, &ids, work)?;
        }
        let Evaluator { distances, groups, .. } = evaluator;
        let scoring = match statistics {
            _ if !self.scores_terms() => None,
            Some(statistics) => Some(Scoring::new(index, self, terms, groups, statistics, work)?),
            None => {
                let statistics = terms.statistics(index, &self.query, slots, work)?;
                Some(Scoring::new(index, self, terms, groups, &statistics, work)?)
            }
        };
        Ok(Matches { ids, index, selection: self, documents, distances, scoring })
    }
}

/// The result of a [`Selection`] on one shard.
pub(crate) struct Matches<'a> {
    pub ids: RoaringBitmap,
    index: &'a Index,
    selection: &'a Selection,
    documents: Documents<'a>,
    /// For each vector clause, in ascending order of the IDs.
    distances: Vec<Vec<(DocumentId, f64)>>,
    scoring: Option<Scoring<'a>>,
}

impl Matches<'_> {
    /// The distance of a match in a vector clause, unless it does not satisfy that clause.
    pub fn distance(&self, vector: usize, id: DocumentId) -> Option<f64> {
        let distances = &self.distances[vector];
        distances.binary_search_by_key(&id, |it| it.0).ok().map(|position| distances[position].1)
    }

    /// Whether all matches have the same score.
    pub fn scores_are_equal(&self) -> bool {
        self.scoring.is_none()
            && self.selection.scorer != Scorer::Hamming
            && self.index.definition().score_field.is_none()
    }

    /// The score of a match. Without text terms and tags, it is that of the document itself. For
    /// [`Scorer::Bm25Normalized`], the coordinator must divide it by the greatest of all shards.
    pub fn score(&mut self, id: DocumentId, work: &mut Work<'_>) -> Result<f64> {
        let document = self.index.document(id);
        if self.selection.scorer == Scorer::Hamming {
            let source = self.index.definition().payload_field.as_ref();
            let Some((source, document)) = source.zip((self.documents)(&document.key)) else {
                return Ok(0.0);
            };
            let payload = work.read(document, |meter| source.first(document, meter))?;
            let payloads = payload.zip(self.selection.payload.as_ref());
            return Ok(payloads.map_or(0.0, |(ours, theirs)| score::hamming(&ours, theirs)));
        }
        self.scoring.as_mut().map_or(Ok(document.score), |scoring| scoring.score(id, work))
    }
}
