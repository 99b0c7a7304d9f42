//! Generates Markdown command tables from command specs.

use std::fmt::Write as _;

use quoris_engine::spec::{Arg, ArgKind, Flags, Group};
use quoris_engine::{Command, Run};

/// A command or subcommand with its full name.
pub struct NamedCommand {
    pub name: String,
    pub command: &'static Command,
}

/// Returns all commands and subcommands that clients can call, sorted by name.
pub fn named_commands(commands: impl Iterator<Item = &'static Command>) -> Vec<NamedCommand> {
    let mut entries = Vec::new();
    for command in commands {
        let name = command.spec.name;
        if let Run::Container(subs) = command.run {
            let sub = |sub: &'static Command| NamedCommand {
                name: format!("{name} {}", sub.spec.name),
                command: sub,
            };
            entries.extend(subs.iter().map(sub));
        } else if !command.spec.flags.has(Flags::INTERNAL) {
            entries.push(NamedCommand { name: name.into(), command });
        }
    }
    entries.sort_by(|left, right| left.name.cmp(&right.name));
    entries
}

/// Renders the introduction and one table per non-empty group.
pub fn markdown(introduction: &str, groups: &[(Group, &str)], entries: &[NamedCommand]) -> String {
    let mut page = String::from(introduction);
    for (group, title) in groups {
        let mut members =
            entries.iter().filter(|entry| entry.command.spec.group == *group).peekable();
        if members.peek().is_none() {
            continue;
        }
        let _ = write!(page, "\n## {title}\n\n");
        page.push_str("| Command | Since | Complexity | Description | Differences from Redis |\n");
        page.push_str("|---|---|---|---|---|\n");
        members.for_each(|named| page.push_str(&row(named)));
    }
    page
}

/// Compares a generated page with the checked-in file, or overwrites the file if
/// `UPDATE_GOLDENFILES` is set.
pub fn check(path: &str, page: &str) {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(path, page).expect("failed to write the page");
    }
    let checked_in = std::fs::read_to_string(path).expect("the page exists");
    assert!(checked_in == page, "{path} is out of date: set UPDATE_GOLDENFILES=1");
}

fn row(named: &NamedCommand) -> String {
    let spec = &named.command.spec;
    let mut syntax = named.name.to_ascii_uppercase();
    for argument in spec.args {
        syntax.push(' ');
        syntax.push_str(&format_syntax(argument));
    }
    let cells = [
        format!("`{}`", syntax.replace('|', "\\|")),
        spec.since.into(),
        spec.complexity.replace('|', "\\|"),
        spec.summary.replace('|', "\\|"),
        spec.redis_difference.replace('|', "\\|"),
    ];
    format!("| {} |\n", cells.join(" | "))
}

/// Shows an empty token as `""`.
fn display_token(token: &str) -> &str {
    if token.is_empty() { "\"\"" } else { token }
}

/// Formats an argument in the syntax of the Redis documentation: `[EX seconds | PX milliseconds]`.
fn format_syntax(argument: &Arg) -> String {
    let inner = |separator: &str| {
        argument.children.iter().map(format_syntax).collect::<Vec<_>>().join(separator)
    };
    let mut text = match argument.kind {
        ArgKind::Token => display_token(argument.token.unwrap_or(argument.name)).to_owned(),
        ArgKind::OneOf => inner(" | "),
        ArgKind::Block => inner(" "),
        _ => argument.name.to_owned(),
    };
    let repeated = |text: String| format!("{text} [{text} …]");
    if argument.multiple && !argument.repeats_token {
        text = repeated(text);
    }
    if let (Some(token), true) = (argument.token, argument.kind != ArgKind::Token) {
        text = format!("{} {text}", display_token(token));
    }
    if argument.repeats_token {
        text = repeated(text);
    }
    match (argument.optional, argument.kind) {
        (true, _) => format!("[{text}]"),
        (false, ArgKind::OneOf) => format!("<{text}>"),
        _ => text,
    }
}
