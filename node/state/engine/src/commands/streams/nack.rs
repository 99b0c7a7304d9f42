//! `XNACK`: releases pending entries back to the group, with the semantics of Redis 8.8.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{delete, no_such_key_or_group, unrecognized_option};
use crate::command::context::WriteCx;
use crate::command::options::{self, Keyword};
use crate::command::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{CommandError, Result};
use crate::types::Stream;
use crate::types::stream::StreamId;

pub(super) const COMMANDS: &[Command] = &[XNACK];

/// `XNACK key group SILENT | FAIL | FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]`
const XNACK: Command = Command {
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
    run: Run::Write(Propagation::Deferred, xnack),
};

const BAD_MODE: CommandError = CommandError::fixed("ERR mode must be SILENT, FAIL, or FATAL");
const INVALID_NUMIDS: CommandError = CommandError::fixed("ERR numids must be a positive integer");
const COUNT_MISMATCH: CommandError = CommandError::fixed("ERR number of IDs doesn't match numids");
const INVALID_RETRYCOUNT: CommandError =
    CommandError::fixed("ERR Invalid RETRYCOUNT value, must be >= 0");
const NO_IDS: CommandError = CommandError::fixed("ERR syntax error, expected IDS keyword");

/// How the delivery count of a released entry changes.
#[derive(Clone, Copy, Debug)]
enum DeliveryCountUpdate {
    /// `SILENT`: the last delivery is not counted.
    Decrement,
    Keep,
    Exactly(u64),
}

/// The maximum delivery count, which `FATAL` sets.
const DELIVERY_COUNT_MAX: u64 = i64::MAX as u64;

impl DeliveryCountUpdate {
    fn parse(arg: &[u8]) -> Result<DeliveryCountUpdate> {
        match &*Keyword::new(arg) {
            b"silent" => Ok(DeliveryCountUpdate::Decrement),
            b"fail" => Ok(DeliveryCountUpdate::Keep),
            b"fatal" => Ok(DeliveryCountUpdate::Exactly(DELIVERY_COUNT_MAX)),
            _ => Err(BAD_MODE),
        }
    }

    fn apply(self, previous: u64) -> u64 {
        match self {
            DeliveryCountUpdate::Decrement => previous.saturating_sub(1),
            DeliveryCountUpdate::Keep => previous,
            DeliveryCountUpdate::Exactly(count) => count,
        }
    }
}

struct Request {
    deliveries: DeliveryCountUpdate,
    ids: Vec<StreamId>,
    /// `FORCE`: entries that are not pending are added to the pending list.
    force: bool,
}

impl Request {
    fn parse(args: &Args<'_>) -> Result<Request> {
        let mut deliveries = DeliveryCountUpdate::parse(args.get(3))?;
        let (mut ids, mut force) = (None, false);
        let mut parser = args.options(4);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"force" => force = true,
                b"retrycount" if parser.has_more() => {
                    let count = parser.integer_in(0.., INVALID_RETRYCOUNT)?;
                    deliveries = DeliveryCountUpdate::Exactly(count);
                }
                b"ids" if parser.has_more() => {
                    let count = options::bounded(parser.value()?, 1..=i32::MAX, INVALID_NUMIDS)?;
                    ids = Some(parser.values(count as usize).map_err(|_| COUNT_MISMATCH)?);
                }
                _ => return Err(unrecognized_option("XNACK", parser.previous())),
            }
        }
        Ok(Request { deliveries, ids: delete::parse_ids(args, ids.ok_or(NO_IDS)?)?, force })
    }
}

fn xnack(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (key, group_name) = (cx.key(&args, 1), args.get(2));
    let stream = cx.get_mut::<Stream>(&key)?.filter(|stream| stream.group(group_name).is_some());
    let stream = stream.ok_or_else(|| no_such_key_or_group(key.bytes, group_name))?;
    let Request { deliveries, ids, force } = Request::parse(&args)?;
    let mut released = 0;
    for id in ids {
        let group = stream.group(group_name).expect("the group exists");
        let previous = match group.pending().get(&id) {
            Some(pending) => pending.deliveries,
            None if force && stream.contains(id) => 0,
            None => continue,
        };
        let group = stream.group_mut(group_name).expect("the group exists");
        group.release(id, deliveries.apply(previous));
        released += 1;
    }
    if released > 0 {
        cx.record_silent_change();
    }
    reply.count(released);
    Ok(())
}
