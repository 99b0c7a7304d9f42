//! Command sequences: a replica that starts from a snapshot behaves like the one that wrote it.
//!
//! The snapshot begins in the middle of the sequence and is written after its end, so it must
//! preserve the values that the second half modifies. A second replica loads it and executes the
//! second half. Replies, the stream for Redis replicas and the final state must be identical, and
//! that state must survive another snapshot and `DUMP`/`RESTORE`.
//!
//! An input has one command per line, as in the golden scripts of the engine, or one of these
//! directives:
//!
//! ```text
//! @now +ms   advances the clock           @small   lowers the limits of the compact encodings
//! @db n      selects a database           @feed    enables the stream for Redis replicas
//! @resp3     switches the protocol
//! ```

use std::sync::LazyLock;

use quoris_engine::snapshot::Loader;
use quoris_engine::spec::{Flags, Group};
use quoris_engine::{Command, Rng};
use quoris_resp::{Protocol, parse_i64};

use crate::replica::{DATABASES, Replica, assert_same_state, escape};
use crate::{generate, lines, pick, read_files, words};

const SMALL_ENCODINGS: &str = "quoris.setting stream-node-max-entries 2 list-max-listpack-size 2 \
    hash-max-listpack-entries 2 set-max-intset-entries 2 set-max-listpack-entries 2 \
    zset-max-listpack-entries 2 hll-sparse-max-bytes 30";
const DIRECTIVES: [&str; 7] =
    ["@now +1", "@now +1000", "@now +100000000", "@db 1", "@resp3", "@small", "@feed"];
const BOUNDARY_VALUES: &str = "0 -1 1 64 127 128 4096 65535 2147483647 -2147483648 4294967295 \
    4294967296 281474976710655 9007199254740993 4611686018427387904 9223372036854775807 \
    -9223372036854775807 -9223372036854775808 18446744073709551615 1700000000001 inf -inf nan -0 \
    1e308 5e-324 180 85.05112878 (1 [a - + * > $ 0-1 1-18446744073709551615 \
    18446744073709551615-18446744073709551615 \"\" i64 u63 #1";
/// Longer golden scripts are cut off here, and mutations do not add lines beyond it.
const LINES_MAX: usize = 40;

/// Clients cannot send internal commands, but a leader proposes expiry and eviction at any time.
/// Scripts have their own target, and `PFSELFTEST` takes seconds.
fn is_fuzzed(command: &Command) -> bool {
    let spec = &command.spec;
    let is_excluded = spec.flags.has(Flags::INTERNAL)
        || spec.group == Group::Scripting
        || spec.name == "pfselftest";
    !is_excluded || matches!(spec.name, "quoris.expire" | "quoris.evict" | "quoris.evict-volatile")
}

pub fn check(input: &[u8]) -> bool {
    let lines: Vec<&[u8]> = lines(input).collect();
    let (first_half, second_half) = lines.split_at(lines.len() / 2);
    let mut original = Replica::default();
    first_half.iter().for_each(|line| drop(run_line(&mut original, line)));

    let (digest, client) = (original.engine.digest(), original.client);
    original.propagated.clear();
    original.engine.begin_snapshot(true);
    let replies: Vec<_> = second_half.iter().map(|line| run_line(&mut original, line)).collect();
    let mut snapshot = Vec::new();
    while original.engine.write_snapshot(&mut snapshot) {}

    let mut loader = Loader::headerless();
    let engine = loader.push(&snapshot).and_then(|()| loader.finish());
    let mut restored = Replica::new(engine.expect("a snapshot must load"));
    restored.client = client;
    assert_eq!(
        restored.engine.digest(),
        digest,
        "the snapshot differs from the state at its start"
    );
    for (line, expected) in second_half.iter().zip(&replies) {
        let reply = run_line(&mut restored, line);
        assert!(
            reply == *expected,
            "{}: {} after a snapshot, {} before",
            escape(line),
            escape(&reply),
            escape(expected)
        );
    }
    assert!(restored.propagated == original.propagated, "the streams for Redis replicas differ");
    assert_same_state(&restored.engine, &original.engine);

    original.assert_snapshot_round_trip();
    original.keys().iter().for_each(|key| original.assert_dump_round_trip(key));
    replies.iter().any(|reply| reply.first().is_some_and(|kind| *kind != b'-'))
}

/// Returns the reply, or nothing if it may differ between replicas or the line is not executed.
pub(crate) fn run_line(replica: &mut Replica, line: &[u8]) -> Vec<u8> {
    let words = words(line);
    let Some(name) = words.first() else { return Vec::new() };
    let argument = words.get(1).map_or(&[][..], Vec::as_slice);
    let number = parse_i64(argument.strip_prefix(b"+").unwrap_or(argument)).unwrap_or(0) as u32;
    match &name[..] {
        b"@now" => replica.client.now_ms += u64::from(number),
        b"@db" => replica.client.db = number as u16 % DATABASES,
        b"@resp3" => replica.client.protocol = Protocol::Resp3,
        b"@small" => return replica.call_line(SMALL_ENCODINGS),
        b"@feed" => return replica.call_line("quoris.replication-stream name"),
        _ if replica.engine.table().find(name).is_some_and(|(_, command)| is_fuzzed(command)) => {
            let reply = replica.call(&words);
            // Access times are local to a node.
            if !argument.eq_ignore_ascii_case(b"idletime") {
                return reply;
            }
        }
        _ => {}
    }
    Vec::new()
}

/// Returns the request lines of each golden script below `dir`.
pub(crate) fn golden_scripts(dir: &str) -> Vec<Vec<Vec<u8>>> {
    let requests = |(_, text): (_, Vec<u8>)| {
        let request = |line: &[u8]| {
            // Tags in brackets may precede the prompt.
            let tags = line.iter().position(|byte| *byte == b']').filter(|_| line[0] == b'[');
            line[tags.map_or(0, |end| end + 1)..]
                .trim_ascii_start()
                .strip_prefix(b"> ")
                .map(<[u8]>::to_vec)
        };
        lines(&text).filter_map(request).collect()
    };
    read_files(format!("../../node/state/engine/tests/scripts/{dir}"))
        .into_iter()
        .map(requests)
        .collect()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let families = "bitmaps bloom geo hashes hyperloglogs json keys lists sets sorted_sets streams \
                    strings suggestions";
    let scripts = families.split(' ').flat_map(golden_scripts);
    scripts.map(|lines| lines[..lines.len().min(LINES_MAX)].join(&b'\n')).collect()
}

/// Inserts a request that is generated from the command table, or changes one line or argument.
pub fn mutate(input: &[u8], seed: u64) -> Vec<u8> {
    let rng = &mut Rng::new(seed);
    let split = |line| <[u8]>::split(line, |byte| *byte == b' ').map(<[u8]>::to_vec).collect();
    let mut lines: Vec<Vec<Vec<u8>>> = lines(input).map(split).collect();
    let (position, other) = (rng.below(lines.len()), pick(&lines, rng).clone());
    match rng.below(10) {
        0..=3 => lines.insert(position + 1, generate_request(&other, rng)),
        4 => lines.insert(position, vec![pick(&DIRECTIVES, rng).as_bytes().to_vec()]),
        5 => lines.insert(position, other),
        6 => drop(lines.remove(position)),
        choice => {
            let values: Vec<_> = BOUNDARY_VALUES.split(' ').map(str::as_bytes).collect();
            let word = if choice == 7 { pick(&other, rng) } else { *pick(&values, rng) };
            let line = &mut lines[position];
            // The position after the last argument appends one.
            let index = 1 + rng.below(line.len());
            line.splice(index..line.len().min(index + 1), [word.to_vec()]);
        }
    }
    if lines.len() > LINES_MAX {
        lines.remove(rng.below(lines.len()));
    }
    lines.iter().map(|line| line.join(&b' ')).collect::<Vec<_>>().join(&b'\n')
}

/// Generates a request that usually has the command group and the first key of `example`, and
/// shares some of its other arguments.
fn generate_request(example: &[Vec<u8>], rng: &mut Rng) -> Vec<Vec<u8>> {
    static COMMANDS: LazyLock<Vec<(Option<&str>, &Command)>> = LazyLock::new(|| {
        let mut commands = generate::commands(&Replica::default().engine);
        commands.retain(|(_, command)| is_fuzzed(command));
        commands
    });
    let is_example = |(container, command): &&(Option<&str>, &Command)| {
        example[0].eq_ignore_ascii_case(container.unwrap_or(command.spec.name).as_bytes())
    };
    let group = COMMANDS.iter().find(is_example).map(|(_, command)| command.spec.group);
    let group = group.filter(|_| rng.below(4) > 0);
    let candidates: Vec<_> = COMMANDS
        .iter()
        .filter(|(_, it)| group.is_none_or(|group| it.spec.group == group))
        .collect();
    let (container, command) = **pick(&candidates, rng);
    let name_len = 1 + usize::from(container.is_some());
    let args = generate::request(command, container, rng).into_iter().enumerate();
    args.map(|(index, arg)| match example.get(1) {
        Some(key) if index == name_len && rng.below(4) > 0 => key.clone(),
        _ if index > name_len && rng.below(6) == 0 => pick(example, rng).clone(),
        _ if arg.is_empty() => b"\"\"".to_vec(),
        _ => arg.into_bytes(),
    })
    .collect()
}
