//! The common format of `HELP` subcommand replies.

use quoris_engine::Result;
use quoris_engine::spec::{Flags, Group, Spec};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

/// Writes `lines` between Redis's standard header and footer.
pub(super) fn write_help(
    reply: &mut Writer<'_>,
    container: &str,
    lines: &[&str],
) -> Result<Outcome> {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| reply.simple(line));
    reply.simple("HELP");
    reply.simple("    Print this help.");
    Ok(Outcome::Done)
}

/// The spec of a `HELP` subcommand in the server group.
pub(super) const fn spec(since: &'static str) -> Spec {
    Spec::new("help", Group::Server, since, "Lists the subcommands.")
        .sub_args(&[])
        .flags(Flags::LOADING.or(Flags::STALE))
}
