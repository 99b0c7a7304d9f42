//! Range bounds, by score (`1.5`, `(1.5`, `-inf`) or lexicographic (`[a`, `(a`, `-`, `+`).

use crate::command::options;
use crate::error::{CommandError, Result};
use crate::types::SortedSet;

const INVALID_SCORE_BOUND: CommandError = CommandError::fixed("ERR min or max is not a float");
const INVALID_LEX_BOUND: CommandError =
    CommandError::fixed("ERR min or max not valid string range item");

/// One end of a range of scores.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScoreBound {
    score: f64,
    exclusive: bool,
}

impl ScoreBound {
    /// # Errors
    /// `ERR min or max is not a float`.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let (exclusive, digits) = match text {
            [b'(', rest @ ..] => (true, rest),
            _ => (false, text),
        };
        let score = options::range_bound(digits).ok_or(INVALID_SCORE_BOUND)?;
        Ok(ScoreBound { score, exclusive })
    }
}

/// One end of a lexicographic range.
#[derive(Clone, Copy, Debug)]
pub(super) enum LexBound<'a> {
    /// `-`: before every member.
    Min,
    /// `+`: after every member.
    Max,
    /// `[member`.
    Inclusive(&'a [u8]),
    /// `(member`.
    Exclusive(&'a [u8]),
}

impl<'a> LexBound<'a> {
    /// # Errors
    /// `ERR min or max not valid string range item`.
    pub fn parse(text: &'a [u8]) -> Result<Self> {
        match text {
            b"-" => Ok(Self::Min),
            b"+" => Ok(Self::Max),
            [b'[', member @ ..] => Ok(Self::Inclusive(member)),
            [b'(', member @ ..] => Ok(Self::Exclusive(member)),
            _ => Err(INVALID_LEX_BOUND),
        }
    }
}

/// A range of a sorted set.
#[derive(Clone, Copy, Debug)]
pub(super) enum Selection<'a> {
    /// By rank; negative ranks count from the end.
    Ranks(i64, i64),
    /// By score.
    Scores(ScoreBound, ScoreBound),
    /// Lexicographic. Meaningful only if all scores are equal.
    Lex(LexBound<'a>, LexBound<'a>),
}

impl Selection<'_> {
    /// Returns the selected ranks as an ascending half-open range. `reversed` affects only
    /// [`Selection::Ranks`], which then count from the highest score.
    pub fn ranks(&self, set: &SortedSet, reversed: bool) -> (usize, usize) {
        let (first, end) = match *self {
            Selection::Ranks(start, stop) => {
                return resolve_ranks(start, stop, set.len(), reversed);
            }
            Selection::Scores(min, max) => (
                set.partition_point(|score| {
                    score < min.score || min.exclusive && score <= min.score
                }),
                set.partition_point(|score| {
                    score < max.score || !max.exclusive && score <= max.score
                }),
            ),
            Selection::Lex(min, max) => (
                set.member_partition_point(|member| match min {
                    LexBound::Min => false,
                    LexBound::Max => true,
                    LexBound::Inclusive(bound) => member < bound,
                    LexBound::Exclusive(bound) => member <= bound,
                }),
                set.member_partition_point(|member| match max {
                    LexBound::Min => false,
                    LexBound::Max => true,
                    LexBound::Inclusive(bound) => member <= bound,
                    LexBound::Exclusive(bound) => member < bound,
                }),
            ),
        };
        (first, end.max(first))
    }
}

/// Converts inclusive, possibly negative ranks to an ascending half-open range.
fn resolve_ranks(start: i64, stop: i64, len: usize, reversed: bool) -> (usize, usize) {
    let len = len as i64;
    let from_end = |rank: i64| if rank < 0 { rank.saturating_add(len) } else { rank };
    let start = from_end(start).max(0);
    let stop = from_end(stop).min(len - 1);
    if start > stop || start >= len {
        return (0, 0);
    }
    let (first, last) = if reversed { (len - 1 - stop, len - 1 - start) } else { (start, stop) };
    (first as usize, last as usize + 1)
}
