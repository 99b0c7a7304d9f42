//! `LPOS`.

use quoris_resp::Writer;

use crate::command::context::ReadCx;
use crate::command::options;
use crate::command::spec::{Group, Spec, integer, key, string};
use crate::command::{Args, Command, Run};
use crate::error::{CommandError, Result, SYNTAX};
use crate::types::{End, List};

pub(super) const COMMANDS: &[Command] = &[LPOS];

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
const LPOS: Command = Command {
    spec: Spec::new(
        "lpos",
        Group::List,
        "6.0.6",
        "Returns the indexes of matching elements in a list.",
    )
    .args(&[
        key("key"),
        string("element"),
        integer("rank").after("RANK").optional(),
        integer("num-matches").after("COUNT").optional(),
        integer("len").after("MAXLEN").optional(),
    ])
    .complexity("O(N) where N is the number of elements scanned"),
    run: Run::Read(lpos),
};

const ZERO_RANK: CommandError = CommandError::fixed(
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
     negative to start from the end of the list",
);
const NEGATIVE_COUNT: CommandError = CommandError::fixed("ERR COUNT can't be negative");
const NEGATIVE_MAXLEN: CommandError = CommandError::fixed("ERR MAXLEN can't be negative");

/// The `RANK`, `COUNT` and `MAXLEN` options.
struct PositionOptions {
    from: End,
    /// Number of matches to skip.
    skip: usize,
    /// Maximum number of matches to return. `None` returns a single index instead of an array.
    count: Option<usize>,
    /// Maximum number of elements to scan.
    max_len: usize,
}

fn lpos(cx: &ReadCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let search = parse_options(&args)?;
    let list = cx.get::<List>(&cx.key(&args, 1))?;
    let positions = list
        .iter()
        .flat_map(|list| list.positions(args.get(2), search.from, search.max_len))
        .skip(search.skip);
    let Some(max_matches) = search.count else {
        match { positions }.next() {
            Some(index) => reply.count(index),
            None => reply.null(),
        }
        return Ok(());
    };
    let (array, mut len) = (reply.open(), 0);
    for index in positions.take(max_matches) {
        reply.count(index);
        len += 1;
    }
    reply.close_array(array, len);
    Ok(())
}

fn parse_options(args: &Args<'_>) -> Result<PositionOptions> {
    let mut search =
        PositionOptions { from: End::Front, skip: 0, count: None, max_len: usize::MAX };
    let mut parser = args.options(3);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"rank" => {
                let rank = options::negatable_integer(parser.value()?)?;
                search.from = if rank < 0 { End::Back } else { End::Front };
                search.skip = rank.unsigned_abs().checked_sub(1).ok_or(ZERO_RANK)? as usize;
            }
            b"count" => search.count = Some(parser.limit(NEGATIVE_COUNT)?),
            b"maxlen" => search.max_len = parser.limit(NEGATIVE_MAXLEN)?,
            _ => return Err(SYNTAX),
        }
    }
    Ok(search)
}
