//! Argument parsing and reply writing shared by the `ZRANGE` family.

use quoris_resp::Writer;

use super::bounds::{LexBound, ScoreBound, Selection};
use super::{write_members_header, write_scored_member};
use crate::command::Args;
use crate::command::options;
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::SortedSet;

const LIMIT_NEEDS_BY: CommandError = CommandError::fixed(
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
);
const WITHSCORES_WITH_BYLEX: CommandError =
    CommandError::fixed("ERR syntax error, WITHSCORES not supported in combination with BYLEX");

/// How the bounds of a range are interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeBy {
    Rank,
    Score,
    Lex,
}

/// The options that a command implies or accepts.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeSyntax {
    /// `None` if the client chooses with `BYSCORE` or `BYLEX`.
    pub by: Option<RangeBy>,
    /// `None` if the client chooses with `REV`.
    pub reversed: Option<bool>,
    /// Whether `WITHSCORES` is accepted.
    pub allows_with_scores: bool,
}

/// A parsed range request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RangeQuery<'a> {
    selection: Selection<'a>,
    reversed: bool,
    /// The `LIMIT` offset. A negative value selects nothing.
    offset: i64,
    /// The `LIMIT` count. A negative value means no limit.
    count: i64,
    with_scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Parses `min max [options]`, starting at `min_index`.
    pub fn parse(args: &Args<'a>, min_index: usize, syntax: RangeSyntax) -> Result<RangeQuery<'a>> {
        let mut by = syntax.by;
        let mut reversed = syntax.reversed;
        let (mut with_scores, mut limit) = (false, None);
        let mut parser = args.options(min_index + 2);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"withscores" if syntax.allows_with_scores => with_scores = true,
                b"limit" if parser.remaining() >= 2 => {
                    limit = Some((parser.integer()?, parser.integer()?));
                }
                b"rev" if reversed.is_none() => reversed = Some(true),
                b"bylex" if by.is_none() => by = Some(RangeBy::Lex),
                b"byscore" if by.is_none() => by = Some(RangeBy::Score),
                _ => return Err(SYNTAX),
            }
        }
        let by = by.unwrap_or(RangeBy::Rank);
        let reversed = reversed.unwrap_or(false);
        if limit.is_some_and(|(_, count)| count != -1) && by == RangeBy::Rank {
            return Err(LIMIT_NEEDS_BY);
        }
        if with_scores && by == RangeBy::Lex {
            return Err(WITHSCORES_WITH_BYLEX);
        }
        let (offset, count) = limit.filter(|_| by != RangeBy::Rank).unwrap_or((0, -1));
        let selection =
            parse_selection(by, args.get(min_index), args.get(min_index + 1), reversed)?;
        Ok(RangeQuery { selection, reversed, offset, count, with_scores })
    }

    /// Returns the half-open range of ranks that remains after `LIMIT`.
    fn ranks(&self, set: &SortedSet) -> (usize, usize) {
        let (first, end) = self.selection.ranks(set, self.reversed);
        let Ok(offset) = usize::try_from(self.offset) else { return (0, 0) };
        let remaining = (end - first).saturating_sub(offset);
        let count = usize::try_from(self.count).map_or(remaining, |count| count.min(remaining));
        if self.reversed {
            let end = end - (end - first).min(offset);
            (end - count, end)
        } else {
            let first = first + (end - first).min(offset);
            (first, first + count)
        }
    }

    /// Calls `visit` for the selected members in the requested order and returns their number.
    pub fn visit(&self, set: &SortedSet, visit: impl FnMut(&[u8], f64)) -> usize {
        let (first, end) = self.ranks(set);
        if self.reversed {
            set.descend(first, end, visit)
        } else {
            set.ascend(first, end, visit)
        }
        end - first
    }

    /// Writes the selected members.
    pub fn write(&self, set: Option<&SortedSet>, reply: &mut Writer<'_>) {
        let Some(set) = set else { return reply.array(0) };
        let (first, end) = self.ranks(set);
        write_members_header(reply, end - first, self.with_scores);
        let with_scores = self.with_scores;
        self.visit(set, |member, score| {
            if with_scores { write_scored_member(reply, member, score) } else { reply.bulk(member) }
        });
    }
}

pub(super) fn parse_selection<'a>(
    by: RangeBy,
    min: &'a [u8],
    max: &'a [u8],
    reversed: bool,
) -> Result<Selection<'a>> {
    // A reversed score or lexicographic range gives its upper bound first.
    let (low, high) = if reversed && by != RangeBy::Rank { (max, min) } else { (min, max) };
    Ok(match by {
        RangeBy::Rank => Selection::Ranks(options::integer(low)?, options::integer(high)?),
        RangeBy::Score => Selection::Scores(ScoreBound::parse(low)?, ScoreBound::parse(high)?),
        RangeBy::Lex => Selection::Lex(LexBound::parse(low)?, LexBound::parse(high)?),
    })
}
