//! `FT.SPELLCHECK`: proposes indexed words for those of a query that no document has.
//!
//! Each word of the query becomes a fuzzy term. The [`Statistics`] of those terms then have all
//! candidates, each with its number of documents.
//!
//! Source: <https://redis.io/docs/latest/commands/ft.spellcheck/>.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quoris_resp::Writer;

use crate::arguments::Arguments;
use crate::definition::{Definition, Flag};
use crate::error::{Error, Result, invalid};
use crate::query::{EXPANDED_BYTES_MAX, Matcher};
use crate::select::{Options, Selection, Statistics};

#[derive(Debug)]
pub(crate) struct Spellcheck {
    pub selection: Selection,
}

impl Spellcheck {
    pub fn parse(
        definition: &Definition,
        query: &[u8],
        mut arguments: Arguments<'_>,
    ) -> Result<Self> {
        let (mut options, mut distance) = (Options::new(), 1);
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
                "TERMS" => return Err(Error::unsupported("TERMS")),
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
        Ok(Spellcheck { selection })
    }

    /// The most frequent candidate comes first. Its score is its share of the documents.
    pub fn write(&self, statistics: &Statistics, out: &mut Writer<'_>) {
        let terms = self.selection.query.terms.iter().enumerate();
        let misspelled = terms.filter_map(|(position, term)| {
            let Matcher::Fuzzy(word, _) = &term.matcher else { return None };
            let mut candidates: Vec<_> = statistics.frequencies(position).collect();
            candidates.sort_by_key(|(_, count)| Reverse(*count));
            candidates
                .iter()
                .all(|(name, _)| *name != word.as_bytes())
                .then_some((word, candidates))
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
