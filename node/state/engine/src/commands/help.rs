//! Shared code for `HELP` subcommands.

use quoris_resp::Writer;

use crate::command::spec::{DataScope, Flags, Group, Spec, Traits};
use crate::error::Result;

/// Returns the spec of a container command's `HELP` subcommand.
pub const fn spec(group: Group, since: &'static str) -> Spec {
    Spec::new("help", group, since, "Lists the subcommands.")
        .sub_args(&[])
        .flags(Flags::LOADING.or(Flags::STALE))
        .traits(Traits::NO_DATA)
        .scope(DataScope::AnyShard)
}

/// Replies with the lines of a help text.
///
/// # Errors
/// Never fails. Returns `Result` so that a handler can return it directly.
pub fn write(reply: &mut Writer<'_>, text: &[&str]) -> Result {
    reply.array(text.len());
    text.iter().for_each(|line| reply.simple(line));
    Ok(())
}
