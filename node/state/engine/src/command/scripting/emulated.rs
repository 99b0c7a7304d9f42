//! The connection and node commands that behave differently when a script calls them.

use quoris_resp::Writer;

use super::rules::rejections::WRONG_ARITY;
use crate::command::Args;
use crate::error::{
    DB_OUT_OF_RANGE, MUST_BE_POSITIVE, NOT_INTEGER, OUT_OF_RANGE, Result, TIMEOUT_NEGATIVE,
    TIMEOUT_NOT_INTEGER,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EmulatedCommand {
    Echo,
    Ping,
    Publish {
        sharded: bool,
    },
    Select,
    Time,
    Wait,
    WaitAof,
    /// `READONLY`, `READWRITE` and `ASKING`. They do nothing, because a script's commands are not
    /// redirected.
    RoutingHint,
}

impl EmulatedCommand {
    /// Identifies an emulated command and checks its arity.
    pub(super) fn find(args: &Args<'_>) -> Result<Option<EmulatedCommand>> {
        const ALL: [(&str, EmulatedCommand, core::ops::RangeInclusive<usize>); 11] = [
            ("echo", EmulatedCommand::Echo, 2..=2),
            ("ping", EmulatedCommand::Ping, 1..=2),
            ("publish", EmulatedCommand::Publish { sharded: false }, 3..=3),
            ("spublish", EmulatedCommand::Publish { sharded: true }, 3..=3),
            ("select", EmulatedCommand::Select, 2..=2),
            ("time", EmulatedCommand::Time, 1..=1),
            ("wait", EmulatedCommand::Wait, 3..=3),
            ("waitaof", EmulatedCommand::WaitAof, 4..=4),
            ("readonly", EmulatedCommand::RoutingHint, 1..=1),
            ("readwrite", EmulatedCommand::RoutingHint, 1..=1),
            ("asking", EmulatedCommand::RoutingHint, 1..=1),
        ];
        let found = ALL.into_iter().find(|(name, ..)| args.is_keyword(0, name));
        let Some((_, command, arity)) = found else { return Ok(None) };
        if arity.contains(&args.len()) { Ok(Some(command)) } else { Err(WRONG_ARITY) }
    }
}

/// Writes the reply to `PING` or `ECHO`.
pub(super) fn echo(args: &Args<'_>, reply: &mut Writer<'_>) {
    match args.try_get(1) {
        Some(arg) => reply.bulk(arg),
        None => reply.simple("PONG"),
    }
}

/// Writes the reply to `TIME`, with millisecond resolution.
pub(super) fn time(now_ms: u64, reply: &mut Writer<'_>) {
    reply.array(2);
    reply.bulk_integer((now_ms / 1000) as i64);
    reply.bulk_integer((now_ms % 1000 * 1000) as i64);
}

/// Parses and range-checks the argument of `SELECT`.
pub(super) fn select(args: &Args<'_>, database_count: u16) -> Result<u16> {
    let number = quoris_resp::parse_i64(&args[1]).ok_or(NOT_INTEGER)?;
    u16::try_from(number).ok().filter(|number| *number < database_count).ok_or(DB_OUT_OF_RANGE)
}

/// Writes the reply to `WAIT`. A script cannot block, so it is always 0.
pub(super) fn wait(args: &Args<'_>, reply: &mut Writer<'_>) -> Result {
    quoris_resp::parse_i64(&args[1]).ok_or(NOT_INTEGER)?;
    check_timeout(&args[2])?;
    reply.integer(0);
    Ok(())
}

/// Writes the reply to `WAITAOF`. A script cannot block, so both counts are 0.
pub(super) fn wait_aof(args: &Args<'_>, reply: &mut Writer<'_>) -> Result {
    let number = |arg: &[u8]| quoris_resp::parse_i64(arg);
    number(&args[1]).filter(|count| (0..=1).contains(count)).ok_or(OUT_OF_RANGE)?;
    number(&args[2]).filter(|count| *count >= 0).ok_or(MUST_BE_POSITIVE)?;
    check_timeout(&args[3])?;
    reply.array(2);
    reply.integer(0);
    reply.integer(0);
    Ok(())
}

fn check_timeout(arg: &[u8]) -> Result {
    let millis = quoris_resp::parse_i64(arg).ok_or(TIMEOUT_NOT_INTEGER)?;
    if millis < 0 { Err(TIMEOUT_NEGATIVE) } else { Ok(()) }
}
