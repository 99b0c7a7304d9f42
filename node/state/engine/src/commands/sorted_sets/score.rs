//! `ZSCORE`, `ZMSCORE`, `ZRANK` and `ZREVRANK`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::spec::{Flags, Group, Spec, key, string, token};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, Result};
use crate::types::SortedSet;

pub(super) const COMMANDS: &[Command] = &[ZSCORE, ZMSCORE, ZRANK, ZREVRANK];

/// ZSCORE key member
const ZSCORE: Command = Command {
    spec: Spec::new("zscore", Group::SortedSet, "1.2.0", "Returns the score of a member.")
        .args(&[key("key"), string("member")])
        .flags(Flags::FAST),
    run: Run::Read(zscore),
};

/// `ZMSCORE key member [member …]`
const ZMSCORE: Command = Command {
    spec: Spec::new("zmscore", Group::SortedSet, "6.2.0", "Returns the scores of several members.")
        .args(&[key("key"), string("member").multiple()])
        .complexity("O(N) where N is the number of specified members")
        .flags(Flags::FAST),
    run: Run::Read(zmscore),
};

/// `ZRANK key member [WITHSCORE]`
const ZRANK: Command = Command {
    spec: Spec::new(
        "zrank",
        Group::SortedSet,
        "2.0.0",
        "Returns the rank of a member by ascending score.",
    )
    .args(&[key("key"), string("member"), token("withscore", "WITHSCORE").optional()])
    .complexity("O(log N)")
    .flags(Flags::FAST),
    run: Run::Read(|cx, args, reply| reply_rank(cx, args, reply, false)),
};

/// `ZREVRANK key member [WITHSCORE]`
const ZREVRANK: Command = Command {
    spec: ZRANK.spec.sibling(
        "zrevrank",
        "2.0.0",
        "Returns the rank of a member by descending score.",
    ),
    run: Run::Read(|cx, args, reply| reply_rank(cx, args, reply, true)),
};

fn zscore(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    write_score(reply, set, &args[2]);
    Ok(())
}

fn zmscore(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let set = cx.get::<SortedSet>(&cx.key(&args, 1))?;
    reply.array(args.len() - 2);
    args.from(2).for_each(|member| write_score(reply, set, member));
    Ok(())
}

fn write_score(reply: &mut Writer<'_>, set: Option<&SortedSet>, member: &[u8]) {
    match set.and_then(|set| set.score(member)) {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

fn reply_rank(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>, reversed: bool) -> Result {
    if args.len() > 4 {
        return Err(CommandError::arity(if reversed { "zrevrank" } else { "zrank" }));
    }
    let with_score = args.options(3).final_flag("withscore")?;
    let rank_and_score = cx.get::<SortedSet>(&cx.key(&args, 1))?.and_then(|set| {
        let rank = set.rank(&args[2])?;
        Some((if reversed { set.len() - 1 - rank } else { rank }, set.score(&args[2])?))
    });
    match rank_and_score {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.count(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.count(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}
