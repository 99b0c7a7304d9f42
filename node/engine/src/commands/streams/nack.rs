//! `XNACK`: releases pending entries back to the group, with the semantics of Redis 8.8.

use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{codec, delete, display_name, no_such_key_or_group};
use crate::command::{Args, Command, Run};
use crate::commands::options::{self, is};
use crate::context::WriteCx;
use crate::error::{CommandError, Result};
use crate::spec::{
    Flags, Group as CommandGroup, KeyAccess, Spec, integer, key, one_of, string, token,
};
use crate::types::Stream;
use crate::types::stream::StreamId;

/// `XNACK key group SILENT | FAIL | FATAL IDS numids id [id …] [RETRYCOUNT count] [FORCE]`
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
        match arg {
            _ if is(arg, "silent") => Ok(DeliveryCountUpdate::Decrement),
            _ if is(arg, "fail") => Ok(DeliveryCountUpdate::Keep),
            _ if is(arg, "fatal") => Ok(DeliveryCountUpdate::Exactly(DELIVERY_COUNT_MAX)),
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
        let (mut ids, mut force, mut index) = (None, false, 4);
        while let Some(arg) = args.try_get(index) {
            let value = args.try_get(index + 1);
            index += 1;
            if is(arg, "force") {
                force = true;
            } else if is(arg, "retrycount")
                && let Some(value) = value
            {
                let count =
                    u64::try_from(options::integer(value)?).map_err(|_| INVALID_RETRYCOUNT)?;
                deliveries = DeliveryCountUpdate::Exactly(count);
                index += 1;
            } else if is(arg, "ids")
                && ids.is_none()
                && let Some(value) = value
            {
                let count = i32::try_from(options::integer_or_error(value, INVALID_NUMIDS)?);
                let count = count.ok().filter(|count| *count > 0).ok_or(INVALID_NUMIDS)? as usize;
                index += 1;
                if count > args.len() - index {
                    return Err(COUNT_MISMATCH);
                }
                ids = Some(index..index + count);
                index += count;
            } else {
                let arg = display_name(arg);
                return Err(CommandError::text(format!("ERR Unrecognized XNACK option '{arg}'")));
            }
        }
        let texts = args.range(ids.ok_or(NO_IDS)?);
        let ids = texts.map(|text| codec::parse_id(text, 0)).collect::<Result<_>>()?;
        Ok(Request { deliveries, ids, force })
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
