//! Checks the list that records which Redis 8.8 commands are implemented.

use quoris_engine::{Args, Run};
use quoris_gateway::registry::Registry;
use quoris_resp::Span;

use super::lookup;

const LIST: &str = include_str!("redis_8_8_names.txt");

/// Returns each listed name, with the expected error reply if the command is not implemented.
fn listed_commands() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    let lines = LIST.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| match line.split_once(" -> ") {
        Some((name, error)) => (name, Some(error)),
        None => (line, None),
    })
}

/// Returns the error reply for a command sent without arguments.
fn error_reply(registry: &Registry, name: &str) -> String {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for part in name.split('|') {
        spans.push(Span { start: bytes.len() as u32, len: part.len() as u32 });
        bytes.extend_from_slice(part.as_bytes());
    }
    let (error, _) = registry.lookup_error(&Args::new(&bytes, &spans));
    error.as_str().trim_end().to_owned()
}

/// `UPDATE_GOLDENFILES=1 cargo test -p quoris-commands coverage::` brings the error replies up to date.
#[test]
fn implemented_commands_match_the_list() {
    let registry = crate::registry();
    let updated = LIST.lines().map(|line| {
        let name = line.split(" -> ").next().unwrap_or_default();
        if line.starts_with('#') || lookup(&registry, name.as_bytes()).is_some() {
            format!("{name}\n")
        } else {
            format!("{name} -> {}\n", error_reply(&registry, name))
        }
    });
    let updated: String = updated.collect();
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/handlers/command/redis_8_8_names.txt");
        return std::fs::write(path, updated).expect("the list is writable");
    }
    let changes: Vec<_> =
        LIST.lines().zip(updated.lines()).filter(|(old, new)| old != new).collect();
    assert!(changes.is_empty(), "the list is out of date: set UPDATE_GOLDENFILES=1\n{changes:#?}");
}

#[test]
fn list_is_sorted_and_unique() {
    let names: Vec<&str> = listed_commands().map(|(name, _)| name).collect();
    assert!(names.is_sorted_by(|previous, next| previous < next), "sort the list bytewise");
}

#[test]
fn implemented_commands_are_callable() {
    let registry = crate::registry();
    for (name, _) in listed_commands().filter(|(_, error)| error.is_none()) {
        let command = lookup(&registry, name.as_bytes()).expect("the list marks it as implemented");
        let has_subcommands = matches!(command.command.run, Run::Container(_));
        let can_run = registry.entries().iter().any(|entry| entry.full_name() == name);
        assert!(can_run || has_subcommands, "{name} cannot run");
    }
}
