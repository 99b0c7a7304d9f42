//! `FT.SPELLCHECK`: proposes indexed words for those of a query that no document has.
//!
//! Each word of the query becomes a fuzzy term. The [`Statistics`] of those terms then have all
//! candidates, each with its number of documents. Only the coordinator reads the dictionaries.
//!
//! Source: <https://redis.io/docs/latest/commands/ft.spellcheck/>.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use quoris_resp::Writer;

use crate::arguments::Arguments;
use crate::definition::{Definition, Flag};
use crate::error::{Result, invalid};
use crate::query::{EXPANDED_BYTES_MAX, Matcher};
use crate::request::{Operation, Request};
use crate::select::{Options, Selection, Statistics};
use crate::text::fold_word;
use crate::work::{Checkpoint, Work};

/// The memory of a proposed word, without its bytes.
const PROPOSAL_BYTES: usize = 80;

#[derive(Debug)]
pub(crate) struct Spellcheck {
    pub selection: Selection,
    /// The arguments of `TERMS`.
    dictionaries: BTreeSet<(Vec<u8>, Usage)>,
    /// By the position of the term.
    advice: OnceLock<BTreeMap<usize, Advice>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Usage {
    /// Its words are proposed too.
    Include,
    /// Its words are not checked.
    Exclude,
}

/// The result of looking up a word of the query in the dictionaries.
#[derive(Debug, Default)]
struct Advice {
    is_excluded: bool,
    proposals: BTreeSet<Vec<u8>>,
}

impl Request {
    /// The dictionaries that `FT.SPELLCHECK` refers to.
    pub fn dictionary_names(&self) -> impl Iterator<Item = &[u8]> {
        self.spellcheck()
            .into_iter()
            .flat_map(|check| &check.dictionaries)
            .map(|(name, _)| &name[..])
    }

    /// Takes the words of each of the [named](Request::dictionary_names) dictionaries, and keeps the
    /// matches for the reply.
    ///
    /// # Errors
    /// Fails if the checkpoint does, or if the proposals exceed `bytes_max`.
    pub fn consult_dictionaries<'a>(
        &self,
        dictionaries: impl Iterator<Item = impl Iterator<Item = &'a [u8]>>,
        checkpoint: Checkpoint<'_>,
        bytes_max: usize,
    ) -> Result {
        let Some(check) = self.spellcheck() else { return Ok(()) };
        let (mut work, mut advice) =
            (Work::new(checkpoint, bytes_max), BTreeMap::<_, Advice>::new());
        let targets: Vec<_> = check
            .words()
            .map(|(position, word, distance)| {
                (position, word.chars().collect::<Vec<_>>(), distance)
            })
            .collect();
        for (entries, (_, usage)) in dictionaries.zip(&check.dictionaries) {
            for entry in entries {
                work.spend(100 + 10 * entry.len() + targets.len())?;
                let folded: Vec<_> = fold_word(entry).chars().collect();
                for (position, target, distance) in &targets {
                    if *usage == Usage::Exclude {
                        if folded == *target {
                            advice.entry(*position).or_default().is_excluded = true;
                        }
                    } else if is_near(&folded, target, *distance, &mut work)? {
                        work.reserve(PROPOSAL_BYTES + entry.len())?;
                        advice.entry(*position).or_default().proposals.insert(entry.to_vec());
                    }
                }
            }
        }
        check.advice.get_or_init(|| advice);
        Ok(())
    }

    fn spellcheck(&self) -> Option<&Spellcheck> {
        if let Operation::Spellcheck(check) = &self.operation { Some(check) } else { None }
    }
}

/// Whether the Levenshtein distance of two words is at most `distance`.
fn is_near(left: &[char], right: &[char], distance: usize, work: &mut Work<'_>) -> Result<bool> {
    if left.len().abs_diff(right.len()) > distance {
        return Ok(false);
    }
    work.spend(20)?;
    let (Some((first, left_rest)), Some((other, right_rest))) =
        (left.split_first(), right.split_first())
    else {
        return Ok(true);
    };
    if first == other {
        let common = left.iter().zip(right).take_while(|(left, right)| left == right).count();
        work.spend(common)?;
        return is_near(&left[common..], &right[common..], distance, work);
    }
    Ok(distance > 0
        && (is_near(left_rest, right_rest, distance - 1, work)?
            || is_near(left_rest, right, distance - 1, work)?
            || is_near(left, right_rest, distance - 1, work)?))
}

impl Spellcheck {
    pub fn parse(
        definition: &Definition,
        query: &[u8],
        mut arguments: Arguments<'_>,
    ) -> Result<Self> {
        let (mut options, mut distance, mut dictionaries) = (Options::new(), 1, BTreeSet::new());
        while let Some(option) = arguments.keyword() {
            match option.as_str() {
                "DISTANCE" => match arguments.integer(&option) {
                    Ok(given @ 1..=4) => distance = given,
                    _ => {
                        return Err(invalid!(
                            "bad distance given, distance must be a natural number between 1 to 4"
                        ));
                    }
                },
                "DIALECT" | "PARAMS" | "TIMEOUT" => {
                    options.parse_option(&option, &mut arguments)?
                }
                "TERMS" => {
                    let (usage, name) =
                        arguments.keyword().zip(arguments.next()).ok_or_else(|| {
                            invalid!("TERM arg is given but no TERM params comes after")
                        })?;
                    let usage = match usage.as_str() {
                        "INCLUDE" => Usage::Include,
                        "EXCLUDE" => Usage::Exclude,
                        _ => {
                            return Err(invalid!(
                                "bad format, exlude/include operation was not given"
                            ));
                        }
                    };
                    dictionaries.insert((name.to_vec(), usage));
                }
                _ => return Err(invalid!("Unknown argument `{option}`")),
            }
        }
        (options.syntax.is_verbatim, options.syntax.ignores_tag_scores) = (true, true);
        let mut selection = options.finish(definition, query, false)?;
        // A word is checked once, and only with the accents that it is given with.
        let ignores_accents = definition.fields.iter().any(|field| field.has(Flag::IgnoreAccents));
        let mut seen = BTreeSet::new();
        for term in &mut selection.query.terms {
            term.matcher = match &mut term.matcher {
                Matcher::Exact(word)
                    if (1..=EXPANDED_BYTES_MAX).contains(&word.len())
                        && seen.insert(word.clone()) =>
                {
                    seen.extend(definition.without_accents(&*word).filter(|_| ignores_accents));
                    Matcher::Fuzzy(std::mem::take(word), distance)
                }
                // Nothing is proposed for a pattern.
                _ => Matcher::Exact(String::new()),
            };
        }
        Ok(Spellcheck { selection, dictionaries, advice: OnceLock::new() })
    }

    /// The position, the text and the allowed distance of each word that is checked.
    fn words(&self) -> impl Iterator<Item = (usize, &str, usize)> {
        self.selection.query.terms.iter().enumerate().filter_map(|(position, term)| {
            let Matcher::Fuzzy(word, distance) = &term.matcher else { return None };
            Some((position, word.as_str(), *distance))
        })
    }

    /// The most frequent candidate comes first. Its score is its share of the documents.
    pub fn write(&self, statistics: &Statistics, out: &mut Writer<'_>) {
        let misspelled = self.words().filter_map(|(position, word, _)| {
            let mut candidates: BTreeMap<_, _> = statistics.frequencies(position).collect();
            let advice = self.advice.get().and_then(|advice| advice.get(&position));
            if candidates.contains_key(word.as_bytes()) || advice.is_some_and(|it| it.is_excluded) {
                return None;
            }
            for proposal in advice.into_iter().flat_map(|advice| &advice.proposals) {
                candidates.entry(proposal.as_slice()).or_insert(0);
            }
            let mut candidates = Vec::from_iter(candidates);
            candidates.sort_by_key(|(_, count)| Reverse(*count));
            Some((word, candidates))
        });
        let misspelled: Vec<_> = misspelled.collect();
        if out.is_resp3() {
            out.map(1);
            out.simple("results");
            out.map(misspelled.len());
        } else {
            out.array(misspelled.len());
        }
        for (word, candidates) in misspelled {
            if !out.is_resp3() {
                out.array(3);
                out.simple("TERM");
            }
            out.bulk(word.as_bytes());
            out.array(candidates.len());
            for (name, count) in candidates {
                let score = count as f64 / statistics.documents();
                out.map(1);
                if out.is_resp3() {
                    out.bulk(name);
                    out.double(score);
                } else {
                    out.double(score);
                    out.bulk(name);
                }
            }
        }
    }
}
