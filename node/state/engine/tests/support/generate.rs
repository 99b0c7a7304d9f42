//! Generates random requests for any command from its spec.

use quoris_engine::spec::{Arg, ArgKind};
use quoris_engine::{Command, Rng, Run};

/// A small set of keys, so that commands operate on each other's values.
const KEYS: [&str; 7] = ["a", "b", "c", "{t}d", "{t}e", "f", "g"];
const TEXTS: [&str; 10] = [
    "x",
    "y",
    "1",
    "-7",
    "2.5",
    "70000",
    "",
    "members",
    "a-text-that-is-too-long-for-compact-values-of-sixty-four-bytes!!",
    "inf",
];
const INTEGERS: [&str; 9] = ["0", "1", "2", "3", "-1", "-2", "10", "100", "5000"];
/// Glob patterns, and the `BY` and `GET` patterns of `SORT`.
const PATTERNS: [&str; 5] = ["*", "*", "*->x", "#", "[a-c]*"];
/// A small set of stream IDs and special ID arguments.
const IDS: [&str; 12] =
    ["1-1", "1-2", "2", "3-0", "5-*", "*", "1700000000000-0", "0", "$", "-", "+", "(2"];
const PATHS: [&str; 10] =
    ["$", "$", ".", "$.x", ".y", "$..*", "$.x[-1]", "$.x[1:]", "$..[?(@>1)]", "$["];
const GROUPS: [&str; 2] = ["g", "h"];
const DOUBLES: [&str; 6] = ["0", "1", "-1.5", "2.25", "1e10", "(3"];

/// Generates the arguments of a request for `command`. Most requests are valid.
pub fn request(command: &Command, subcommand_of: Option<&str>, rng: &mut Rng) -> Vec<String> {
    request_with(command, subcommand_of, rng, &|_, _| None)
}

/// Chooses the value of an argument, or returns `None` to leave it to the generator.
pub type ChooseValue<'a> = &'a dyn Fn(&Arg, &mut Rng) -> Option<&'static str>;

/// Like [`request`], with values from `choose`.
pub fn request_with(
    command: &Command,
    subcommand_of: Option<&str>,
    rng: &mut Rng,
    choose: ChooseValue<'_>,
) -> Vec<String> {
    let mut argv: Vec<String> = subcommand_of.into_iter().map(String::from).collect();
    argv.push(command.spec.name.into());
    append_args(command.spec.args, rng, choose, &mut argv);
    argv
}

fn append_args(declared: &[Arg], rng: &mut Rng, choose: ChooseValue<'_>, argv: &mut Vec<String>) {
    let mut has_count = false;
    for arg in declared {
        append_arg(arg, has_count, rng, choose, argv);
        has_count = arg.name.starts_with("num");
    }
}

fn append_arg(
    arg: &Arg,
    has_count: bool,
    rng: &mut Rng,
    choose: ChooseValue<'_>,
    argv: &mut Vec<String>,
) {
    if arg.optional && rng.below(3) > 0 {
        return;
    }
    let repetitions = if arg.multiple { 1 + rng.below(3) } else { 1 };
    // Make a preceding `num*` argument match the number of repetitions.
    if arg.multiple && has_count {
        *argv.last_mut().expect("the count argument should precede the repeated one") =
            repetitions.to_string();
    }
    for _ in 0..repetitions {
        if let (Some(token), true) = (arg.token, arg.kind != ArgKind::Token) {
            argv.push(token.into());
        }
        if let Some(value) = choose(arg, rng) {
            argv.push(value.into());
            continue;
        }
        let pick = |candidates: &[&str], rng: &mut Rng| {
            candidates[rng.below(candidates.len())].to_string()
        };
        match arg.kind {
            ArgKind::Key => argv.push(pick(&KEYS, rng)),
            ArgKind::String => argv.push(pick(string_candidates(arg.name), rng)),
            ArgKind::Integer => argv.push(pick(&INTEGERS, rng)),
            ArgKind::Double => argv.push(pick(&DOUBLES, rng)),
            ArgKind::UnixTime => argv.push((1_700_000_000_000 + rng.below(100_000)).to_string()),
            ArgKind::Pattern => argv.push(pick(&PATTERNS, rng)),
            ArgKind::Token => argv.push(arg.token.expect("a token argument has a token").into()),
            ArgKind::OneOf => {
                append_arg(&arg.children[rng.below(arg.children.len())], false, rng, choose, argv)
            }
            ArgKind::Block => append_args(arg.children, rng, choose, argv),
        }
    }
}

/// Returns the candidate values for a string argument with this name.
fn string_candidates(name: &str) -> &'static [&'static str] {
    match name {
        "id" | "start" | "end" | "last-id" | "lastid" | "max-deleted-id" | "threshold" => &IDS,
        "group" | "consumer" => &GROUPS,
        "min-idle-time" => &INTEGERS,
        "path" => &PATHS,
        _ => &TEXTS,
    }
}

/// Returns all engine commands, with the container name for subcommands. Excludes those that flush
/// the keyspace, reset the replication stream or crash on purpose.
pub fn commands(engine: &quoris_engine::Engine) -> Vec<(Option<&'static str>, &'static Command)> {
    let mut commands = Vec::new();
    for command in engine.table().iter() {
        match command.run {
            Run::Read(_) | Run::Write(..) | Run::Script(_) => commands.push((None, command)),
            Run::Container(subcommands) => {
                commands.extend(subcommands.iter().map(|sub| (Some(command.spec.name), sub)));
            }
            Run::Node => {}
        }
    }
    let excluded = ["flushall", "flushdb", "quoris.replication-stream", "quoris.abort"];
    commands.retain(|(_, command)| !excluded.contains(&command.spec.name));
    commands
}
