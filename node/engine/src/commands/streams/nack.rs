//! `XNACK`: releases pending entries back to the group, with the semantics of Redis 8.8.

use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{arguments, delete, no_group, text};
use crate::command::{Args, Command, Run};
use crate::commands::options::{self, is};
use crate::context::WriteCx;
use crate::error::{CommandError, Result};
use crate::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, integer, key, one_of, string, token,
};
use crate::types::Stream;
use crate::types::stream::StreamId;

/// XNACK key group SILENT | FAIL | FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]
pub(super) const XNACK: Command = Command {
    spec: Spec::new(
        "xnack",
        CommandGroup::Stream,
        "8.8.0",
        "Releases pending entries so that other consumers can claim them immediately.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        string("group"),
        one_of(
            "mode",
            &[token("silent", "SILENT"), token("fail", "FAIL"), token("fatal", "FATAL")],
        ),
        delete::IDS,
        integer("count").after("RETRYCOUNT").optional(),
        token("force", "FORCE").optional(),
    ])
    .complexity("O(log(N)) for each id, where N is the number of pending entries")
    .flags(Flags::FAST),
    run: Run::Write(xnack),
};

const BAD_MODE: CommandError = CommandError::fixed("ERR mode must be SILENT, FAIL, or FATAL");
const BAD_COUNT: CommandError = CommandError::fixed("ERR numids must be a positive integer");
const OTHER_COUNT: CommandError = CommandError::fixed("ERR number of IDs doesn't match numids");
const BAD_DELIVERIES: CommandError =
    CommandError::fixed("ERR Invalid RETRYCOUNT value, must be >= 0");
const NO_IDS: CommandError = CommandError::fixed("ERR syntax error, expected IDS keyword");

/// How the delivery count of a released entry changes.
#[derive(Clone, Copy, Debug)]
enum Deliveries {
    /// `SILENT`: the last delivery is not counted.
    Decrement,
    Keep,
    Exactly(u64),
}

/// The maximum delivery count, which `FATAL` sets.
const DELIVERY_COUNT_MAX: u64 = i64::MAX as u64;

impl Deliveries {
    fn parse(word: &[u8]) -> Result<Deliveries> {
        match word {
            _ if is(word, "silent") => Ok(Deliveries::Decrement),
            _ if is(word, "fail") => Ok(Deliveries::Keep),
            _ if is(word, "fatal") => Ok(Deliveries::Exactly(DELIVERY_COUNT_MAX)),
            _ => Err(BAD_MODE),
        }
    }

    fn after(self, before: u64) -> u64 {
        match self {
            Deliveries::Decrement => before.saturating_sub(1),
            Deliveries::Keep => before,
            Deliveries::Exactly(count) => count,
        }
    }
}

struct Request {
    deliveries: Deliveries,
    ids: Vec<StreamId>,
    /// `FORCE`: entries that are not pending are added to the pending list.
    force: bool,
}

impl Request {
    fn parse(args: &Args<'_>) -> Result<Request> {
        let mut deliveries = Deliveries::parse(args.get(3))?;
        let (mut ids, mut force, mut at) = (None, false, 4);
        while let Some(word) = args.try_get(at) {
            let value = args.try_get(at + 1);
            at += 1;
            if is(word, "force") {
                force = true;
            } else if is(word, "retrycount")
                && let Some(value) = value
            {
                let count = u64::try_from(options::integer(value)?).map_err(|_| BAD_DELIVERIES)?;
                deliveries = Deliveries::Exactly(count);
                at += 1;
            } else if is(word, "ids")
                && ids.is_none()
                && let Some(value) = value
            {
                let count = usize::try_from(options::integer_or(value, BAD_COUNT)?);
                let count = count.ok().filter(|count| *count > 0).ok_or(BAD_COUNT)?;
                at += 1;
                if count > args.len() - at {
                    return Err(OTHER_COUNT);
                }
                ids = Some(at..at + count);
                at += count;
            } else {
                let word = text(word);
                return Err(CommandError::text(format!("ERR Unrecognized XNACK option '{word}'")));
            }
        }
        let texts = args.range(ids.ok_or(NO_IDS)?);
        let ids = texts.map(|text| arguments::id(text, 0)).collect::<Result<_>>()?;
        Ok(Request { deliveries, ids, force })
    }
}

fn xnack(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (key, name) = (cx.key(&args, 1), args.get(2));
    let stream = cx.get_mut::<Stream>(&key)?.filter(|stream| stream.group(name).is_some());
    let stream = stream.ok_or_else(|| no_group(key.bytes, name))?;
    let Request { deliveries, ids, force } = Request::parse(&args)?;
    let mut released = 0;
    for id in ids {
        let group = stream.group(name).expect("the group exists");
        let before = match group.pending().get(&id) {
            Some(pending) => pending.deliveries,
            None if force && stream.contains(id) => 0,
            None => continue,
        };
        let group = stream.group_mut(name).expect("the group exists");
        group.release(id, deliveries.after(before));
        released += 1;
    }
    if released > 0 {
        cx.changed_silently();
    }
    reply.count(released);
    Ok(())
}
