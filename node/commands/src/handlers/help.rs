//! The common format of `HELP` subcommand replies.

use quoris_resp::Writer;

/// Writes `lines` between Redis's standard header and footer.
pub(super) fn write_help(reply: &mut Writer<'_>, container: &str, lines: &[&str]) {
    reply.array(lines.len() + 3);
    reply.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| reply.simple(line));
    reply.simple("HELP");
    reply.simple("    Print this help.");
}
