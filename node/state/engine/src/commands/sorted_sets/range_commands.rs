//! `ZRANGE` and the older commands that it supersedes.

use quoris_resp::Writer;

use super::range::{RangeBy, RangeQuery, RangeSyntax};
use crate::command::context::ReadCx;
use crate::command::spec::{
    Arg, Group, ReplySize, Spec, block, double, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Run};
use crate::error::Result;
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] =
    &[ZRANGE, ZREVRANGE, ZRANGEBYSCORE, ZREVRANGEBYSCORE, ZRANGEBYLEX, ZREVRANGEBYLEX];

const LIMIT: Arg = block("limit", &[integer("offset"), integer("count")]).after("LIMIT").optional();
const WITH_SCORES: Arg = token("withscores", "WITHSCORES").optional();
const COMPLEXITY: &str = "O(log N + M) where M is the number of members returned";

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
const ZRANGE: Command = Command {
    spec: Spec::new(
        "zrange",
        Group::SortedSet,
        "1.2.0",
        "Returns the members in a rank, score or lexicographic range.",
    )
    .args(&[
        key("key"),
        string("start"),
        string("stop"),
        one_of("sortby", &[token("byscore", "BYSCORE"), token("bylex", "BYLEX")]).optional(),
        token("rev", "REV").optional(),
        LIMIT,
        WITH_SCORES,
    ])
    .complexity(COMPLEXITY)
    .reply_size(ReplySize::IndexRange),
    run: Run::Read(|cx, args, reply| reply_range(cx, args, reply, None, None)),
};

/// `ZREVRANGE key start stop [WITHSCORES]`
const ZREVRANGE: Command = Command {
    spec: Spec::new(
        "zrevrange",
        Group::SortedSet,
        "1.2.0",
        "Returns the members in a range of ranks, from the highest score to the lowest.",
    )
    .args(&[key("key"), integer("start"), integer("stop"), WITH_SCORES])
    .complexity(COMPLEXITY)
    .reply_size(ReplySize::IndexRange),
    run: Run::Read(|cx, args, reply| reply_range(cx, args, reply, Some(RangeBy::Rank), Some(true))),
};

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
const ZRANGEBYSCORE: Command = Command {
    spec: Spec::new(
        "zrangebyscore",
        Group::SortedSet,
        "1.0.5",
        "Returns the members in a range of scores, ascending.",
    )
    .args(&[key("key"), double("min"), double("max"), WITH_SCORES, LIMIT])
    .complexity(COMPLEXITY),
    run: Run::Read(|cx, args, reply| {
        reply_range(cx, args, reply, Some(RangeBy::Score), Some(false))
    }),
};

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
const ZREVRANGEBYSCORE: Command = Command {
    spec: Spec::new(
        "zrevrangebyscore",
        Group::SortedSet,
        "2.2.0",
        "Returns the members in a range of scores, descending.",
    )
    .args(&[key("key"), double("max"), double("min"), WITH_SCORES, LIMIT])
    .complexity(COMPLEXITY),
    run: Run::Read(|cx, args, reply| {
        reply_range(cx, args, reply, Some(RangeBy::Score), Some(true))
    }),
};

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
const ZRANGEBYLEX: Command = Command {
    spec: Spec::new(
        "zrangebylex",
        Group::SortedSet,
        "2.8.9",
        "Returns the members in a lexicographic range, ascending.",
    )
    .args(&[key("key"), string("min"), string("max"), LIMIT])
    .complexity(COMPLEXITY),
    run: Run::Read(|cx, args, reply| reply_range(cx, args, reply, Some(RangeBy::Lex), Some(false))),
};

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
const ZREVRANGEBYLEX: Command = Command {
    spec: Spec::new(
        "zrevrangebylex",
        Group::SortedSet,
        "2.8.9",
        "Returns the members in a lexicographic range, descending.",
    )
    .args(&[key("key"), string("max"), string("min"), LIMIT])
    .complexity(COMPLEXITY),
    run: Run::Read(|cx, args, reply| reply_range(cx, args, reply, Some(RangeBy::Lex), Some(true))),
};

fn reply_range(
    cx: &ReadCx<'_>,
    args: Args<'_>,
    reply: &mut Writer<'_>,
    by: Option<RangeBy>,
    reversed: Option<bool>,
) -> Result {
    let range =
        RangeQuery::parse(&args, 2, RangeSyntax { by, reversed, allows_with_scores: true })?;
    range.write(cx.get::<SortedSet>(&cx.key(&args, 1))?, reply);
    Ok(())
}
