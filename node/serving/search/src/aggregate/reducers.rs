//! The reducers of `GROUPBY`.
//!
//! Each keeps a [`State`] that does not depend on the order of the rows, and that merges with the
//! states of other shards. Where the order matters, it is that of the rows' *origins*: their keys, or
//! after an earlier step their positions.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pipeline::sort;
use super::sum::Sum;
use super::value::{SortKey, Value};
use crate::codec::{Decoder, Encoder};
use crate::error::{Error, Result};
use crate::work::Work;

/// The overhead of a tree for each value.
const TREE_ENTRY_BYTES: usize = 2 * size_of::<Value>();

/// Computes one property of a group. The first field of a variant is the column that it reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reducer {
    Count,
    /// Also answers `COUNT_DISTINCTISH`, exactly.
    CountDistinct(usize),
    Sum(usize),
    Min(usize),
    Max(usize),
    Average(usize),
    StandardDeviation(usize),
    Quantile(usize, f64),
    ToList(usize),
    FirstValue(usize, Option<SortKey>),
    RandomSample(usize, usize),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum State {
    Count(u64),
    Sum(Sum),
    Extreme(f64),
    Numbers(Vec<f64>),
    Distinct(BTreeSet<Value>),
    First(Option<Box<First>>),
    /// The values with the least hashes of their origins.
    Sample(BTreeMap<u64, Value>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct First {
    /// The value by which the rows are ordered.
    order: Value,
    origin: Vec<u8>,
    value: Value,
}

impl Reducer {
    /// The column of its values.
    fn input(self) -> Option<usize> {
        match self {
            Self::Count => None,
            Self::CountDistinct(column)
            | Self::Sum(column)
            | Self::Min(column)
            | Self::Max(column)
            | Self::Average(column)
            | Self::StandardDeviation(column)
            | Self::Quantile(column, _)
            | Self::ToList(column)
            | Self::FirstValue(column, _)
            | Self::RandomSample(column, _) => Some(column),
        }
    }

    /// The columns that it reads.
    pub fn columns(self) -> impl Iterator<Item = usize> {
        let order = if let Self::FirstValue(_, order) = self { order } else { None };
        self.input().into_iter().chain(order.map(|order| order.column))
    }

    /// The state without any rows.
    pub fn start(self) -> State {
        match self {
            Self::Count => State::Count(0),
            Self::Sum(_) | Self::Average(_) => State::Sum(Sum::default()),
            Self::Min(_) => State::Extreme(f64::INFINITY),
            Self::Max(_) => State::Extreme(f64::NEG_INFINITY),
            Self::StandardDeviation(_) | Self::Quantile(..) => State::Numbers(Vec::new()),
            Self::CountDistinct(_) | Self::ToList(_) => State::Distinct(BTreeSet::new()),
            Self::FirstValue(..) => State::First(None),
            Self::RandomSample(..) => State::Sample(BTreeMap::new()),
        }
    }

    /// Adds a row, and reserves what the state keeps of it. Null is ignored, and a list stands for its
    /// elements. The numeric reducers also ignore values that are not numbers.
    #[inline]
    pub fn add(
        self,
        state: &mut State,
        row: &[Value],
        origin: &[u8],
        work: &mut Work<'_>,
    ) -> Result {
        match (self, &mut *state) {
            (_, State::Count(count)) => *count += 1,
            (Self::FirstValue(column, order), State::First(first)) => {
                let order_value = order.map_or(&Value::Null, |order| &row[order.column]);
                self.offer_first(first, (order_value, origin, &row[column]), work)?;
            }
            _ => {
                let values = row[self.input().expect("it has an input")].elements();
                for (position, value) in (0..).zip(values).filter(|(_, value)| value.exists()) {
                    self.add_value(state, value, || xxh3_64_with_seed(origin, position), work)?;
                }
            }
        }
        Ok(())
    }

    /// `hash` identifies the place from which the value comes.
    #[inline]
    fn add_value(
        self,
        state: &mut State,
        value: &Value,
        hash: impl Fn() -> u64,
        work: &mut Work<'_>,
    ) -> Result {
        work.spend(value.memory_bytes() / 4)?;
        match (self, state) {
            (_, State::Distinct(values)) if values.contains(value) => work.spend(50)?,
            (_, State::Distinct(values)) => {
                work.reserve(TREE_ENTRY_BYTES + value.memory_bytes())?;
                values.insert(value.clone());
            }
            (Self::RandomSample(_, size), State::Sample(sample)) => {
                work.reserve(TREE_ENTRY_BYTES + value.memory_bytes())?;
                sample.insert(hash(), value.clone());
                if let Some((_, dropped)) =
                    (sample.len() > size).then(|| sample.pop_last()).flatten()
                {
                    work.release(TREE_ENTRY_BYTES + dropped.memory_bytes());
                }
            }
            (_, State::Numbers(numbers)) => {
                work.hold(2 * size_of::<f64>())?;
                numbers.extend(value.to_number());
            }
            (_, state) => value.to_number().into_iter().for_each(|it| self.add_number(state, it)),
        }
        Ok(())
    }

    /// The column of its values, if it reads them only as numbers and its state does not grow.
    pub fn summarized_input(self) -> Option<usize> {
        self.input().filter(|_| matches!(self.start(), State::Sum(_) | State::Extreme(_)))
    }

    /// It must have a [summarized input](Self::summarized_input).
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would take as long as the addition")]
    pub fn add_number(self, state: &mut State, number: f64) {
        match state {
            State::Sum(sum) => sum.add(number),
            State::Extreme(least) if matches!(self, Self::Min(_)) => *least = least.min(number),
            State::Extreme(greatest) => *greatest = greatest.max(number),
            _ => unreachable!("a state belongs to its reducer"),
        }
    }

    /// Keeps a row's order, origin and value if it precedes `first`.
    fn offer_first(
        self,
        first: &mut Option<Box<First>>,
        (order, origin, value): (&Value, &[u8], &Value),
        work: &mut Work<'_>,
    ) -> Result {
        work.spend(order.memory_bytes())?;
        let descending =
            matches!(self, Self::FirstValue(_, Some(SortKey { descending: true, .. })));
        let precedes = |first: &First| {
            SortKey { column: 0, descending }
                .compare_values(order, &first.order)
                .then_with(|| origin.cmp(&first.origin))
                .is_lt()
        };
        if first.as_deref().is_none_or(precedes) {
            let bytes =
                |it: &First| it.order.memory_bytes() + it.origin.len() + it.value.memory_bytes();
            let offered =
                First { order: order.clone(), origin: origin.to_vec(), value: value.clone() };
            work.reserve(bytes(&offered))?;
            work.release(first.replace(Box::new(offered)).map_or(0, |replaced| bytes(&replaced)));
        }
        Ok(())
    }

    /// Adds the state of another shard.
    pub fn merge(self, state: &mut State, other: State, work: &mut Work<'_>) -> Result {
        if std::mem::discriminant(state) != std::mem::discriminant(&other) {
            return Err(Error::Malformed);
        }
        match (other, &mut *state) {
            (State::Count(other), State::Count(count)) => *count = count.saturating_add(other),
            (State::Sum(other), State::Sum(sum)) => sum.merge(&other),
            (State::First(Some(other)), State::First(first)) => {
                self.offer_first(first, (&other.order, &other.origin, &other.value), work)?;
            }
            (State::Extreme(number), _) => {
                self.add_value(state, &Value::Number(number), || 0, work)?
            }
            (State::Numbers(numbers), _) => {
                numbers
                    .into_iter()
                    .try_for_each(|it| self.add_value(state, &Value::Number(it), || 0, work))?;
            }
            (State::Distinct(values), _) => {
                values.iter().try_for_each(|it| self.add_value(state, it, || 0, work))?
            }
            (State::Sample(sample), _) => {
                sample
                    .iter()
                    .try_for_each(|(hash, value)| self.add_value(state, value, || *hash, work))?;
            }
            _ => {}
        }
        Ok(())
    }

    pub fn finish(self, state: State, work: &mut Work<'_>) -> Result<Value> {
        Ok(Value::Number(match (self, state) {
            (_, State::Count(count)) => count as f64,
            (Self::Average(_), State::Sum(sum)) => sum.to_f64() / sum.count.max(1) as f64,
            (_, State::Sum(sum)) => sum.to_f64(),
            (_, State::Extreme(number)) => number,
            (Self::Quantile(_, quantile), State::Numbers(numbers)) => {
                // The nearest-rank method.
                let rank = ((quantile * numbers.len() as f64).ceil() as usize).max(1);
                let sorted = sort(numbers, &f64::total_cmp, &|_| 5, work)?;
                sorted.get(rank - 1).copied().unwrap_or(f64::NAN)
            }
            (_, State::Numbers(numbers)) => {
                work.spend(20 * numbers.len())?;
                let sum_of = |term: &dyn Fn(f64) -> f64| {
                    let mut sum = Sum::default();
                    numbers.iter().for_each(|number| sum.add(term(*number)));
                    sum.to_f64()
                };
                let mean = sum_of(&|x| x) / numbers.len().max(1) as f64;
                (sum_of(&|x| (x - mean) * (x - mean)) / (numbers.len().max(2) - 1) as f64).sqrt()
            }
            (Self::ToList(_), State::Distinct(values)) => {
                return Ok(Value::List(values.into_iter().collect()));
            }
            (_, State::Distinct(values)) => values.len() as f64,
            (_, State::First(first)) => {
                return Ok(first
                    .map(|first| first.value)
                    .filter(Value::exists)
                    .unwrap_or(Value::Null));
            }
            (_, State::Sample(sample)) => return Ok(Value::List(sample.into_values().collect())),
        }))
    }
}

impl State {
    pub fn encode(&self, out: &mut Encoder) {
        match self {
            State::Count(count) => [0, *count].into_iter().for_each(|integer| out.integer(integer)),
            State::Sum(sum) => {
                out.integer(1);
                sum.encode(out);
            }
            State::Extreme(number) => {
                out.integer(2);
                out.number(*number);
            }
            State::Numbers(numbers) => {
                out.integer(3);
                out.list(numbers.iter().copied(), Encoder::number);
            }
            State::Distinct(values) => {
                out.integer(4);
                out.list(values, |out, value| value.encode(out));
            }
            State::First(first) => {
                out.integer(5);
                out.list(first, |out, first| {
                    first.order.encode(out);
                    out.bytes(&first.origin);
                    first.value.encode(out);
                });
            }
            State::Sample(sample) => {
                out.integer(6);
                out.list(sample, |out, (hash, value)| {
                    out.integer(*hash);
                    value.encode(out);
                });
            }
        }
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let value = |input: &mut Decoder<'_>| Value::decode(input, false);
        let element = |input: &mut Decoder<'_>| Value::decode(input, true);
        let first = |input: &mut Decoder<'_>| {
            Ok(Box::new(First {
                order: value(input)?,
                origin: input.bytes()?,
                value: value(input)?,
            }))
        };
        Ok(match input.integer()? {
            0 => State::Count(input.integer()?),
            1 => State::Sum(Sum::decode(input)?),
            2 => State::Extreme(input.number()?),
            3 => State::Numbers(input.list(Decoder::number)?),
            4 => State::Distinct(input.list(element)?),
            5 => State::First(input.list::<_, Vec<_>>(first)?.pop()),
            6 => State::Sample(input.list(|input| Ok((input.integer()?, element(input)?)))?),
            _ => return Err(Error::Malformed),
        })
    }
}
