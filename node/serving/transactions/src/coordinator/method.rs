//! How each command runs when its keys are on several shards.

use quoris_engine::commands::blocking;
use quoris_engine::spec::AcrossShards;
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
    // Merged pops rely on each other's success.
    let is_valid = !blocking::has_invalid_timeout(&command.spec, args);
    let declared = command.spec.across_shards.filter(|_| is_valid);
    match declared.map(|it| it.resolve(args, key_count)) {
        Some(AcrossShards::Split(merge)) => Method::Split(merge),
        Some(AcrossShards::Inspect(inspection)) => Method::Inspect(inspection),
        _ => Method::Copy,
    }
}
