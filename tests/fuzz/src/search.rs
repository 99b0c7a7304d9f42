//! Index definitions, queries, aggregations and the indexer. An index that has followed the writes
//! gives the replies of a fresh build, and three shards give those of one.
//!
//! The first line of an input has the arguments of `FT.CREATE`. Each other line is `FT.SEARCH`,
//! `FT.AGGREGATE`, `FT.HYBRID`, `FT.SPELLCHECK`, `FT.TAGVALS`, `FT.INFO`, `FT.ALTER`, or a line of the
//! [`commands`] target.

use std::sync::{Arc, LazyLock};

use quoris_engine::Rng;
use quoris_search::{Definition, Error, Index, Kind};
use quoris_types::SlotSet;

use crate::replica::{Replica, assert_one_reply, escape};
use crate::{commands, lines, pick, read_files, shards, with_memory_limit, words};

const RESULT_BYTES_MAX: usize = 1 << 20;
/// A result exists in several copies, and the expansion of a query has its own limit.
const REQUEST_BYTES_MAX: usize = 32 << 20;

/// Returns whether the definition and all requests were valid.
pub fn check(input: &[u8]) -> bool {
    let mut lines = lines(input);
    let Ok(definition) = Definition::parse(&words(lines.next().unwrap_or_default())) else {
        return false;
    };
    let mut replica = Replica::default();
    let mut index = build(&definition, &mut replica);
    let mut is_valid = true;
    for line in lines {
        let words = words(line);
        let Some((name, arguments)) = words.split_first() else { continue };
        let mut request = |kind| is_valid &= check_request(&index, &mut replica, kind, arguments);
        match &name[..] {
            b"FT.SEARCH" => request(Kind::Search),
            b"FT.AGGREGATE" => request(Kind::Aggregate),
            b"FT.HYBRID" => request(Kind::Hybrid),
            b"FT.SPELLCHECK" => request(Kind::Spellcheck),
            b"FT.TAGVALS" => request(Kind::TagValues),
            b"FT.INFO" => request(Kind::Info),
            b"FT.ALTER" => match index.definition().altered(arguments) {
                Ok(definition) => index = build(&definition, &mut replica),
                Err(_) => is_valid = false,
            },
            _ => {
                commands::run_line(&mut replica, line);
                let known = index.known_keys().into_iter().map(|it| it.key.to_vec());
                let keys = if name == b"@now" {
                    Vec::new()
                } else {
                    known.chain(replica.keys()).collect()
                };
                update(&mut index, &replica, &keys);
            }
        }
    }
    is_valid
}

/// Builds an index from the stored form of its definition.
fn build(definition: &Definition, replica: &mut Replica) -> Index {
    let stored = Definition::parse(&definition.to_arguments()).expect("a stored definition parses");
    assert_eq!(stored, *definition);
    let mut index = Index::new(Arc::new(stored), replica.engine.keyspace().hasher().clone());
    let keys = replica.keys();
    update(&mut index, replica, &keys);
    index
}

fn update(index: &mut Index, Replica { engine, client, .. }: &Replica, keys: &[Vec<u8>]) {
    let keys = keys.iter().map(Vec::as_slice).filter(|key| index.definition().covers(key));
    let changes =
        shards::changes(engine, client.db, keys, client.now_ms.max(engine.last_stamp().now_ms));
    shards::apply(index, &changes);
}

fn check_request(index: &Index, replica: &mut Replica, kind: Kind, arguments: &[Vec<u8>]) -> bool {
    static THIRDS: LazyLock<Vec<SlotSet>> = LazyLock::new(|| shards::slot_sets(3));
    let fresh = build(index.definition(), replica);
    let client = &replica.client;
    let run = |shards: &[(&Index, &SlotSet)]| {
        let reply = with_memory_limit(REQUEST_BYTES_MAX, || {
            shards::request(shards, (kind, arguments), client.protocol, RESULT_BYTES_MAX)
        });
        reply.inspect(|bytes| assert_one_reply(bytes)).map(|bytes| escape(&bytes))
    };
    let expected = run(&[(index, &SlotSet::all())]);
    let divided: Vec<_> = THIRDS.iter().map(|slots| (&fresh, slots)).collect();
    let actual = run(&divided);
    match (&actual, &expected) {
        (Err(Error::Malformed), _) | (_, Err(Error::Malformed)) => panic!("a part is malformed"),
        // The limit applies to each shard, and the first document that fails decides the error.
        (Err(Error::TooLarge), _) | (_, Err(Error::TooLarge)) | (Err(_), Err(_)) => {}
        // It reports memory, and the order of failures.
        _ if kind == Kind::Info => assert_eq!(actual.is_ok(), expected.is_ok()),
        _ => assert_eq!(actual, expected, "{}", escape(&arguments.join(&b' '))),
    }
    expected.is_ok()
}

/// Each file has a definition and writes, an empty line, and requests. A seed has one of those.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (_, text) in read_files("src/search") {
        let text = String::from_utf8(text).expect("the seeds are UTF-8");
        let (writes, requests) = text.split_once("\n\n").expect("a file has requests");
        seeds.extend(requests.lines().map(|line| format!("{writes}\n{line}").into_bytes()));
    }
    seeds
}

/// Inserts a piece of a seed at the start of a token, usually in the last line.
pub fn mutate(input: &[u8], seed: u64) -> Vec<u8> {
    static SEEDS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(seeds);
    let rng = &mut Rng::new(seed);
    let token_starts = |text: &[u8], rng: &mut Rng| {
        let last_line = text.iter().rposition(|byte| *byte == b'\n').filter(|_| rng.below(4) > 0);
        let is_start = |at: &usize| !text[*at].is_ascii_alphanumeric();
        (last_line.unwrap_or(0)..text.len())
            .filter(is_start)
            .chain([text.len()])
            .collect::<Vec<_>>()
    };
    let range = |text: &[u8], tokens_max: usize, rng: &mut Rng| {
        let starts = token_starts(text, rng);
        let first = rng.below(starts.len());
        starts[first]..starts[(first + rng.below(tokens_max + 1)).min(starts.len() - 1)]
    };
    let other = pick(&SEEDS, rng);
    let mut output = input.to_vec();
    output.splice(range(input, 2, rng), other[range(other, 12, rng)].iter().copied());
    output
}
