//! Bloom filter commands. As in Redis, they send no keyspace notifications.

mod add;
mod chunks;
mod query;

use quoris_types::version::BLOOM_FILTERS;

use crate::command::Command;
use crate::command::spec::{Group, Spec};
use crate::error::CommandError;

pub(super) const FILES: &[&[Command]] = &[add::COMMANDS, chunks::COMMANDS, query::COMMANDS];

const NOT_FOUND: CommandError = CommandError::fixed("ERR not found");

/// The commands were in a module until Redis 8.0.
const fn spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Bloom, "8.0.0", summary).min_engine_version(BLOOM_FILTERS)
}
