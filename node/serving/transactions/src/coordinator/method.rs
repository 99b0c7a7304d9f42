//! How each command runs when its keys are on several shards.

use quoris_engine::commands::blocking;
use quoris_engine::spec::{AcrossShards, Flags, Group};
pub(super) use quoris_engine::spec::{Inspection, KeyMerge as Merge};
use quoris_engine::{Args, Command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// All its keys are on one shard, which runs it unchanged.
    Whole,
    /// Each shard runs it for its own keys.
    Split(Merge),
    /// Small reads determine the commands for the shards.
    Inspect(Inspection),
    /// The gateway runs it on copies of its keys.
    Copy,
    /// A message, which joins the home's part.
    Publish,
}

/// Returns the declared method of a command with several keys. A malformed request is copied, so
/// that the ordinary handler produces its error.
pub(super) fn declared(command: &Command, args: &Args<'_>, key_count: usize) -> Method {
    let mut declared = command.spec.across_shards.filter(|_| !has_invalid_timeout(command, args));
    loop {
        match declared {
            Some(AcrossShards::ByArguments(select)) => declared = select(args, key_count),
            Some(AcrossShards::Split(merge)) => return Method::Split(merge),
            Some(AcrossShards::Inspect(inspection)) => return Method::Inspect(inspection),
            Some(AcrossShards::Copy) | None => return Method::Copy,
        }
    }
}

/// Merged pops rely on each other's success. A timeout that could be out of range at the shard's
/// time therefore counts as invalid too.
fn has_invalid_timeout(Command { spec, .. }: &Command, args: &Args<'_>) -> bool {
    let parse = || blocking::parse_timeout(args.get(blocking::timeout_index(spec, args)), 1 << 62);
    spec.flags.has(Flags::BLOCKING) && spec.group != Group::Stream && parse().is_err()
}
