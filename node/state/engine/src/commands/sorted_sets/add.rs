//! `ZADD` and `ZINCRBY`.

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::spec::{
    Arg, Flags, Group, KeyAccess, Spec, block, double, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::Key;
use crate::types::{SortedSet, SortedSetLimits};

pub(super) const COMMANDS: &[Command] = &[ZADD, ZINCRBY];

/// `NX` only adds members, and `XX` only updates them.
pub(in crate::commands) const CONDITION: Arg =
    one_of("condition", &[token("nx", "NX"), token("xx", "XX")]).optional();
/// `CH` includes updated members in the returned count.
pub(in crate::commands) const CHANGE: Arg = token("change", "CH").optional();

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]`
const ZADD: Command = Command {
    spec: Spec::new(
        "zadd",
        Group::SortedSet,
        "1.2.0",
        "Adds members to a sorted set or updates their scores.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        CONDITION,
        one_of("comparison", &[token("gt", "GT"), token("lt", "LT")]).optional(),
        CHANGE,
        token("increment", "INCR").optional(),
        block("data", &[double("score"), string("member")]).multiple(),
    ])
    .complexity("O(log N) for each member")
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| zadd(cx, args, reply, false)),
};

/// ZINCRBY key increment member
const ZINCRBY: Command = Command {
    spec: Spec::new(
        "zincrby",
        Group::SortedSet,
        "1.2.0",
        "Increments the score of a member, adding the member if it does not exist.",
    )
    .args(&[key("key").access(KeyAccess::UPDATE), integer("increment"), string("member")])
    .complexity("O(log N)")
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Verbatim, |cx, args, reply| zadd(cx, args, reply, true)),
};

const NX_AND_XX: CommandError =
    CommandError::fixed("ERR XX and NX options at the same time are not compatible");
const GT_LT_NX: CommandError =
    CommandError::fixed("ERR GT, LT, and/or NX options at the same time are not compatible");
const INCR_NEEDS_ONE_PAIR: CommandError =
    CommandError::fixed("ERR INCR option supports a single increment-element pair");
const SCORE_IS_NAN: CommandError = CommandError::fixed("ERR resulting score is not a number (NaN)");

/// The options of `ZADD`. `GEOADD` uses only the first three.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is an option of the command")]
pub(in crate::commands) struct Options {
    pub nx: bool,
    pub xx: bool,
    pub ch: bool,
    gt: bool,
    lt: bool,
    incr: bool,
}

impl Options {
    /// Parses the options after the key and returns them with the index of the next argument.
    /// `allows_score_options` enables `GT`, `LT` and `INCR`.
    pub fn parse_flags(args: &Args<'_>, allows_score_options: bool) -> (Options, usize) {
        let mut options = Options::default();
        let mut parser = args.options(2);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"nx" => options.nx = true,
                b"xx" => options.xx = true,
                b"ch" => options.ch = true,
                b"gt" if allows_score_options => options.gt = true,
                b"lt" if allows_score_options => options.lt = true,
                b"incr" if allows_score_options => options.incr = true,
                _ => return (options, parser.position() - 1),
            }
        }
        (options, parser.position())
    }

    /// Parses and validates the options of `ZADD`, and returns them with the index of the first
    /// score.
    fn parse(args: &Args<'_>) -> Result<(Options, usize)> {
        let (options, index) = Options::parse_flags(args, true);
        let remaining = args.len() - index;
        if remaining == 0 || !remaining.is_multiple_of(2) {
            return Err(SYNTAX);
        }
        if options.nx && options.xx {
            return Err(NX_AND_XX);
        }
        if options.gt && (options.lt || options.nx) || options.lt && options.nx {
            return Err(GT_LT_NX);
        }
        if options.incr && remaining > 2 {
            return Err(INCR_NEEDS_ONE_PAIR);
        }
        Ok((options, index))
    }

    /// Returns the member's new score, or `None` if the options forbid the change.
    fn new_score(self, old: Option<f64>, input_score: f64) -> Result<Option<f64>> {
        let Some(old) = old else { return Ok((!self.xx).then_some(input_score)) };
        if self.nx {
            return Ok(None);
        }
        let new = if self.incr { old + input_score } else { input_score };
        if new.is_nan() {
            return Err(SCORE_IS_NAN);
        }
        let allowed = (!self.gt || new > old) && (!self.lt || new < old);
        Ok(allowed.then_some(new))
    }
}

/// As in Redis, the arguments of `ZINCRBY` are parsed like those of `ZADD`, so an increment that
/// spells an option is treated as one.
fn zadd(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>, is_zincrby: bool) -> Result {
    let (mut options, first_score_index) = Options::parse(&args)?;
    options.incr |= is_zincrby;
    // Validate all scores before modifying the key.
    for score in args.from(first_score_index).step_by(2) {
        options::double(score)?;
    }
    let members = (first_score_index..args.len()).step_by(2).map(|index| {
        (options::double(&args[index]).expect("scores were validated above"), args.get(index + 1))
    });
    let key = cx.key(&args, 1);
    add(cx, &key, options, members, reply)
}

/// Adds or updates members according to `options` and writes the reply.
///
/// # Errors
/// Returns `WRONGTYPE`, or an error if an increment results in NaN.
pub(in crate::commands) fn add<'a>(
    cx: &mut WriteCx<'_>,
    key: &Key<'_>,
    options: Options,
    members: impl Iterator<Item = (f64, &'a [u8])>,
    reply: &mut Writer<'_>,
) -> Result {
    let limits = SortedSetLimits::new(cx.settings(), cx.hasher());
    if options.xx && cx.get::<SortedSet>(key)?.is_none() {
        if options.incr {
            reply.null()
        } else {
            reply.integer(0)
        }
        return Ok(());
    }
    let set = cx.get_or_new::<SortedSet>(key)?;
    let (mut added, mut updated, mut last_score) = (0, 0, None);
    for (input_score, member) in members {
        let old = set.score(member);
        let Some(new) = options.new_score(old, input_score)? else { continue };
        set.insert(member, new, &limits);
        last_score = Some(new);
        match old {
            None => added += 1,
            Some(old) if old != new => updated += 1,
            Some(_) => {}
        }
    }
    if added + updated > 0 {
        cx.record_change(key, EventClass::SortedSet, if options.incr { "zincr" } else { "zadd" });
    }
    match last_score {
        _ if !options.incr => reply.integer(if options.ch { added + updated } else { added }),
        Some(score) => reply.double(score),
        None => reply.null(),
    }
    Ok(())
}
