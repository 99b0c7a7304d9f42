//! The benchmark of all commands has a case for each data command.

use quoris_engine::spec::{Flags, ScriptRole};
use quoris_engine::{Command, Run};

#[test]
fn every_data_command_has_a_case() {
    let cases = include_str!("../benches/compare/commands.txt").to_lowercase();
    let mut missing = Vec::new();
    let mut check = |name: String, command: &Command| {
        // These need a running script, return a constant, cannot be pipelined, are not sent by clients,
        // or have no counterpart in Redis.
        let is_exempt = command.spec.script_role == Some(ScriptRole::Kills)
            || ["help", "debug", "feed.record"].contains(&command.spec.name)
            || command.spec.flags.has(Flags::INTERNAL);
        if !is_exempt && !cases.contains(&format!("\n{name} ")) {
            missing.push(name);
        }
    };
    for command in quoris_engine::commands::all() {
        match command.run {
            Run::Container(subcommands) => subcommands
                .iter()
                .for_each(|it| check(format!("{} {}", command.spec.name, it.spec.name), it)),
            _ => check(command.spec.name.to_owned(), command),
        }
    }
    assert_eq!(missing, [""; 0], "add these to tests/benches/compare/commands.txt");
}
