//! Union, intersection and difference of sorted sets and sets.
//!
//! A plain set counts as a sorted set in which every score is 1.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use crate::command::Args;
use crate::commands::options;
use crate::context::{ReadCx, WriteCx};
use crate::error::{CommandError, NOT_INTEGER, Result, SYNTAX, WRONG_TYPE};
use crate::growth::{SORTED_SET_OVERHEAD, SizeMeter};
use crate::keyspace::{Key, ValueRef};
use crate::types::{Members, SortedSet};

const INVALID_WEIGHT: CommandError = CommandError::fixed("ERR weight value is not a float");
const NEGATIVE_LIMIT: CommandError = CommandError::fixed("ERR LIMIT can't be negative");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// The `AGGREGATE` option: how the scores of one member are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sources that contain the member.
    Count,
}

impl Aggregate {
    fn combine(self, left: f64, right: f64) -> f64 {
        match self {
            // As in Redis, `inf + -inf` is 0.
            Aggregate::Sum | Aggregate::Count => zero_if_nan(left + right),
            Aggregate::Min => left.min(right),
            Aggregate::Max => left.max(right),
        }
    }

    /// Returns the contribution of one source's score.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count { weight } else { zero_if_nan(score * weight) }
    }
}

/// The options that a command accepts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AllowedOptions {
    /// `WEIGHTS` and `AGGREGATE`.
    pub weights: bool,
    pub with_scores: bool,
    pub limit: bool,
}

/// A parsed union, intersection or difference request.
#[derive(Debug)]
pub(super) struct Request {
    operation: Operation,
    /// Argument indexes of the source keys.
    keys: Range<usize>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    pub with_scores: bool,
    /// Counting stops at this number. 0 means no limit.
    pub limit: usize,
}

/// Keyspace access common to [`ReadCx`] and [`WriteCx`].
pub(super) trait SourceAccess {
    fn source_key<'a>(&self, args: &Args<'a>, key_index: usize) -> Key<'a>;
    fn source_value(&self, key: &Key<'_>) -> Option<ValueRef<'_>>;
    /// Set members that expire at or before this Unix time are hidden.
    fn expiry_cutoff_ms(&self) -> u64;
}

impl SourceAccess for ReadCx<'_> {
    fn source_key<'a>(&self, args: &Args<'a>, key_index: usize) -> Key<'a> {
        self.key(args, key_index)
    }

    fn source_value(&self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        self.value(key)
    }

    fn expiry_cutoff_ms(&self) -> u64 {
        self.expiry_cutoff_ms()
    }
}

impl SourceAccess for WriteCx<'_> {
    fn source_key<'a>(&self, args: &Args<'a>, key_index: usize) -> Key<'a> {
        self.key(args, key_index)
    }

    fn source_value(&self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        self.value(key)
    }

    fn expiry_cutoff_ms(&self) -> u64 {
        self.now_ms()
    }
}

/// A source: a sorted set, or a set whose scores are all 1.
#[derive(Clone, Copy)]
enum Source<'a> {
    Missing,
    Sorted(&'a SortedSet),
    Plain(Members<'a>),
}

impl Source<'_> {
    fn len(self) -> usize {
        match self {
            Source::Missing => 0,
            Source::Sorted(set) => set.len(),
            Source::Plain(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Missing => None,
            Source::Sorted(set) => set.score(member),
            Source::Plain(set) => set.contains(member).then_some(1.0),
        }
    }

    fn for_each(self, mut visit: impl FnMut(&[u8], f64)) {
        match self {
            Source::Missing => {}
            Source::Sorted(set) => set.ascend(0, set.len(), visit),
            Source::Plain(set) => {
                set.iter().for_each(|member| member.with_bytes(|bytes| visit(bytes, 1.0)));
            }
        }
    }
}

impl Request {
    /// Parses `numkeys key … [options]`, starting at `index`. Like Redis, checks the types of the
    /// sources before the options.
    pub fn parse(
        cx: &impl SourceAccess,
        args: &Args<'_>,
        index: usize,
        operation: Operation,
        allowed: AllowedOptions,
    ) -> Result<Request> {
        let numkeys = options::integer_or_error(&args[index], NOT_INTEGER)?;
        let numkeys =
            usize::try_from(numkeys).ok().filter(|count| *count > 0).ok_or_else(|| {
                let name = core::str::from_utf8(&args[0]).unwrap_or_default().to_ascii_lowercase();
                CommandError::text(format!(
                    "ERR at least 1 input key is needed for '{name}' command"
                ))
            })?;
        if numkeys > args.len() - index - 1 {
            return Err(SYNTAX);
        }
        let keys = index + 1..index + 1 + numkeys;
        for key_index in keys.clone() {
            lookup_source(cx, args, key_index)?;
        }
        let mut request = Request {
            operation,
            weights: alloc::vec![1.0; numkeys],
            keys,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        request.parse_options(args, allowed)?;
        Ok(request)
    }

    fn parse_options(&mut self, args: &Args<'_>, allowed: AllowedOptions) -> Result {
        let mut index = self.keys.end;
        while let Some(arg) = args.try_get(index) {
            let remaining = args.len() - index - 1;
            if allowed.weights && options::is(arg, "weights") && remaining >= self.weights.len() {
                for (weight, text) in self.weights.iter_mut().zip(args.from(index + 1)) {
                    *weight = options::double(text).map_err(|_| INVALID_WEIGHT)?;
                }
                index += self.weights.len();
            } else if allowed.weights && options::is(arg, "aggregate") && remaining >= 1 {
                self.aggregate = match args.get(index + 1) {
                    mode if options::is(mode, "sum") => Aggregate::Sum,
                    mode if options::is(mode, "min") => Aggregate::Min,
                    mode if options::is(mode, "max") => Aggregate::Max,
                    mode if options::is(mode, "count") => Aggregate::Count,
                    _ => return Err(SYNTAX),
                };
                index += 1;
            } else if allowed.with_scores && options::is(arg, "withscores") {
                self.with_scores = true;
            } else if allowed.limit && options::is(arg, "limit") && remaining >= 1 {
                let limit = options::integer_or_error(&args[index + 1], NEGATIVE_LIMIT)?;
                self.limit = usize::try_from(limit).map_err(|_| NEGATIVE_LIMIT)?;
                index += 1;
            } else {
                return Err(SYNTAX);
            }
            index += 1;
        }
        Ok(())
    }

    /// Returns the members and scores of the result, in an unspecified but deterministic order.
    ///
    /// # Errors
    /// Returns `-OOM` if the result exceeds the limit of `meter`.
    pub fn evaluate(
        &self,
        cx: &impl SourceAccess,
        args: &Args<'_>,
        meter: &mut SizeMeter,
    ) -> Result<Vec<(Vec<u8>, f64)>> {
        let mut sources = Vec::with_capacity(self.weights.len());
        for (key_index, weight) in self.keys.clone().zip(&self.weights) {
            sources.push((lookup_source(cx, args, key_index)?, *weight));
        }
        // Adds a member's size to the meter, and returns false once the memory limit is exceeded.
        let try_charge = |member: &[u8]| meter.add(member.len() + SORTED_SET_OVERHEAD);
        let result = match self.operation {
            Operation::Union => self.union(&sources, try_charge),
            Operation::Intersection => self.intersection(sources, try_charge),
            Operation::Difference => difference(&sources, try_charge),
        };
        meter.total().map(|_| result)
    }

    fn union(
        &self,
        sources: &[(Source<'_>, f64)],
        mut try_charge: impl FnMut(&[u8]) -> bool,
    ) -> Vec<(Vec<u8>, f64)> {
        let mut result = BTreeMap::<Vec<u8>, f64>::new();
        for (source, weight) in sources {
            source.for_each(|member, score| {
                let score = self.aggregate.weighted(score, *weight);
                match result.get_mut(member) {
                    Some(sum) => *sum = self.aggregate.combine(*sum, score),
                    None if try_charge(member) => {
                        result.insert(member.to_vec(), score);
                    }
                    None => {}
                }
            });
        }
        result.into_iter().collect()
    }

    fn intersection(
        &self,
        mut sources: Vec<(Source<'_>, f64)>,
        mut try_charge: impl FnMut(&[u8]) -> bool,
    ) -> Vec<(Vec<u8>, f64)> {
        sources.sort_by_key(|(source, _)| source.len());
        let (smallest, weight) = sources[0];
        let mut result = Vec::new();
        smallest.for_each(|member, score| {
            if self.limit > 0 && result.len() >= self.limit {
                return;
            }
            let first = self.aggregate.weighted(score, weight);
            let total = sources[1..].iter().try_fold(first, |sum, (source, weight)| {
                let score = self.aggregate.weighted(source.score(member)?, *weight);
                Some(self.aggregate.combine(sum, score))
            });
            result
                .extend(total.filter(|_| try_charge(member)).map(|score| (member.to_vec(), score)));
        });
        result
    }
}

fn difference(
    sources: &[(Source<'_>, f64)],
    mut try_charge: impl FnMut(&[u8]) -> bool,
) -> Vec<(Vec<u8>, f64)> {
    let mut result = Vec::new();
    let others: Vec<_> = sources[1..].iter().filter(|(source, _)| source.len() > 0).collect();
    sources[0].0.for_each(|member, score| {
        if others.iter().all(|(source, _)| source.score(member).is_none()) && try_charge(member) {
            result.push((member.to_vec(), score));
        }
    });
    result
}

fn lookup_source<'c>(
    cx: &'c impl SourceAccess,
    args: &Args<'_>,
    key_index: usize,
) -> Result<Source<'c>> {
    match cx.source_value(&cx.source_key(args, key_index)) {
        None => Ok(Source::Missing),
        Some(ValueRef::SortedSet(set)) => Ok(Source::Sorted(set)),
        Some(ValueRef::Set(set)) => Ok(Source::Plain(set.at(cx.expiry_cutoff_ms()))),
        Some(_) => Err(WRONG_TYPE),
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
