//! The sizes by which a node admits data bound what it takes to save, load, migrate and colocate it.
//!
//! The node compares these sizes with its limits. Here they are compared with the real encoding and
//! the real allocations, for generated values of every type that share storage with their copies.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use quoris_engine::keyspace::Sizes;
use quoris_engine::snapshot::Loader;
use quoris_engine::spec::Group;
use quoris_engine::{Engine, Rng, Slot, SlotSet, WorkBudget};

use crate::colocation::set_rules;
use crate::support::allocator::measure;
use crate::support::reply::Reply;
use crate::support::session::Session;

const TYPES: [Group; 9] = [
    Group::String,
    Group::List,
    Group::Set,
    Group::SortedSet,
    Group::Hash,
    Group::Stream,
    Group::Bloom,
    Group::Json,
    Group::Suggestion,
];
/// A value, and its copies.
const KEYS: [&str; 3] = ["{k}", "{k}1", "{k}2"];
/// What a slot's tables, an input buffer and the decoding of one element may take.
const SLACK_BYTES: usize = 512 << 10;

/// The text of an element.
#[derive(Clone, Copy, Debug)]
enum Shape {
    SmallInteger,
    /// Takes 8 bytes in memory, and 20 as text.
    LargeInteger,
    /// Takes 4 bytes in a JSON array, and about 19 as text.
    Single,
    Double,
    Text(usize),
}

impl Shape {
    const ALL: [Shape; 7] = [
        Shape::SmallInteger,
        Shape::LargeInteger,
        Shape::Single,
        Shape::Double,
        Shape::Text(1),
        Shape::Text(60),
        Shape::Text(9000),
    ];

    /// Returns valid JSON.
    fn element(self, index: usize) -> String {
        match self {
            Shape::SmallInteger => index.to_string(),
            Shape::LargeInteger => (i64::MIN + index as i64).to_string(),
            Shape::Single => format!("{:?}", f64::from((index as f32 + 0.5).sqrt())),
            Shape::Double => format!("{:?}", (index as f64 + 0.5).sqrt()),
            Shape::Text(len) => format!("\"{}{index}\"", "x".repeat(len)),
        }
    }
}

fn run(session: &mut Session, line: &str) {
    let reply = session.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    assert!(!matches!(reply, Reply::Error(_)), "{line:.80}: {reply:?}");
}

/// Returns the requests that build `{k}` from `count` elements. `is_variant` selects another form of
/// the type, such as one with expiring elements.
fn requests(group: Group, shape: Shape, count: usize, is_variant: bool) -> Vec<String> {
    let join = |separator: &str, item: &dyn Fn(usize, String) -> String| {
        let items = (0..count).map(|index| item(index, shape.element(index)));
        items.collect::<Vec<_>>().join(separator)
    };
    let plain = |separator| join(separator, &|_, element| element);
    let pairs = || join(" ", &|_, element| format!("{element} {element}"));
    let lines = match (group, is_variant) {
        (Group::String, false) => format!("SET {{k}} {}", plain("")),
        (Group::String, true) => format!("SET {{k}} 1 EX 9999\nAPPEND {{k}} {}", plain("")),
        (Group::List, false) => format!("RPUSH {{k}} {}", plain(" ")),
        (Group::List, true) => format!("LPUSH {{k}} {}", join(" ", &|_, it| format!("{it} 1"))),
        (Group::Set, false) => format!("SADD {{k}} {}", plain(" ")),
        (Group::Set, true) => format!("SADDEX {{k}} EX 9999 MEMBERS {count} {}", plain(" ")),
        (Group::Hash, false) => format!("HSET {{k}} {}", pairs()),
        (Group::Hash, true) => format!("HSETEX {{k}} EX 9999 FIELDS {count} {}", pairs()),
        (Group::SortedSet, _) => {
            let score = if is_variant { Shape::Double } else { Shape::SmallInteger };
            format!("ZADD {{k}} {}", join(" ", &|at, it| format!("{} {it}", score.element(at))))
        }
        (Group::Stream, _) => {
            let entries = join("\n", &|at, it| format!("XADD {{k}} {}-1 f {it}", at + 1));
            let read = "\nXGROUP CREATE {k} g 0\nXREADGROUP GROUP g c STREAMS {k} >";
            entries + if is_variant { read } else { "" }
        }
        (Group::Bloom, _) => {
            let capacity = if is_variant { 10 } else { 30 * count };
            format!("BF.INSERT {{k}} CAPACITY {capacity} ITEMS {}", plain(" "))
        }
        (Group::Json, false) => format!("JSON.SET {{k}} $ [{}]", plain(",")),
        (Group::Json, true) => {
            format!("JSON.SET {{k}} $ {{{}}}", join(",", &|at, it| format!("\"{at}\":{it}")))
        }
        (Group::Suggestion, false) => {
            join("\n", &|at, it| format!("FT.SUGADD {{k}} {at}{it:.200} 1"))
        }
        (Group::Suggestion, true) => {
            join("\n", &|at, it| format!("FT.SUGADD {{k}} É{at} 1 PAYLOAD {it}"))
        }
        _ => unreachable!("not a type"),
    };
    lines.lines().map(str::to_owned).collect()
}

/// The memory that the accountant keeps for loading data of these sizes.
fn load_bytes_max(sizes: Sizes) -> usize {
    sizes.loaded / 4 * 5 + Sizes::PIECE_COPIES * sizes.piece + SLACK_BYTES
}

/// The sum over the keys, with the exact size of their pieces.
fn key_sizes(engine: &Engine) -> Sizes {
    let piece = KEYS.iter().map(|key| engine.key_sizes(0, key.as_bytes()).piece).max();
    Sizes { piece: piece.unwrap_or(0), ..engine.data_sizes() }
}

/// Returns the snapshot of the session's engine, the loaded engine and the peak memory of the load.
fn save_and_load(session: &mut Session) -> (Vec<u8>, Engine, usize) {
    let (snapshot, mut loader) = (session.engine.snapshot(), Loader::default());
    let (engine, allocations) = measure(|| {
        snapshot.chunks(64 << 10).for_each(|chunk| loader.push(chunk).expect("it is valid"));
        loader.finish().expect("the snapshot is complete")
    });
    (snapshot, engine, allocations.peak)
}

/// A session whose database has its tables.
fn new_session() -> Session {
    let mut session = Session::new(1);
    run(&mut session, "SET other 1");
    session
}

fn check_snapshot(session: &mut Session) {
    let (base, _, base_peak) = save_and_load(&mut new_session());
    let (sizes, (snapshot, loaded, peak)) = (key_sizes(&session.engine), save_and_load(session));
    // An auxiliary field has the total of the charged bytes.
    let encoded = snapshot.len() - base.len();
    assert!(encoded <= sizes.encoded + 32, "{encoded} bytes are encoded of {sizes:?}");
    let useful_bound = (3 * encoded).max(2 * sizes.memory) + 4096;
    assert!(sizes.encoded <= useful_bound, "only {encoded} bytes are encoded of {sizes:?}");
    assert!(peak <= base_peak + load_bytes_max(sizes), "{peak} bytes load {sizes:?}");
    let after = loaded.data_sizes();
    assert!(after.memory <= sizes.loaded / 8 * 9 + 4096, "{sizes:?} have become {after:?}");
}

/// The target admits each chunk by its size and by what the source reserves for it.
fn check_migration(source: &mut Session) {
    let (mut target, job) = (new_session(), "07".repeat(20));
    let slots: SlotSet = [Slot::of_key(b"k")].into_iter().collect();
    run(&mut target, &format!("quoris.slots stage {job} 1 {slots}"));
    source.engine.begin_export([7; 20], slots);
    let mut reserved_before = 0;
    loop {
        let (mut chunk, work) = (Vec::new(), &mut WorkBudget::with_limit(100));
        let progress = source.engine.export([7; 20], &mut chunk, work).expect("it has begun");
        let reserved = (progress.bytes_reserved - reserved_before) as usize;
        reserved_before = progress.bytes_reserved;
        let staged_bytes = Sizes::PIECE_COPIES * key_sizes(&target.engine).piece;
        if !chunk.is_empty() {
            let (reply, allocations) =
                measure(|| target.call(&[b"quoris.import", job.as_bytes(), b"1", &chunk]));
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            let bytes_max = 4 * chunk.len() + reserved + staged_bytes + SLACK_BYTES;
            assert!(allocations.peak <= bytes_max, "{allocations:?} for {} bytes", chunk.len());
        }
        if progress.keys_left == 0 {
            break;
        }
    }
    assert_eq!(target.engine.content_digest(), source.engine.content_digest());
}

fn check_colocation(source: &Session) {
    let mut target = new_session();
    set_rules(&mut target, "version 2\npending db 0\nmoved 2\n");
    for key in KEYS {
        let sizes = source.engine.key_sizes(0, key.as_bytes());
        let (chunk, _) = source.engine.export_keys(&[(0, key.into())]);
        assert!(chunk.len() <= sizes.encoded + 8, "a chunk of {} for {sizes:?}", chunk.len());
        let (reply, allocations) = measure(|| target.call(&[b"quoris.move-keys", b"2", &chunk]));
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        // The session copies the request.
        let bytes_max = chunk.len() + load_bytes_max(sizes);
        assert!(allocations.peak <= bytes_max, "{allocations:?} to store {sizes:?}");
    }
    assert_eq!(target.engine.content_digest(), source.engine.content_digest());
}

fn check(requests: &[String]) {
    let mut session = new_session();
    requests.iter().for_each(|line| run(&mut session, line));
    KEYS[1..].iter().for_each(|key| run(&mut session, &format!("COPY {{k}} {key}")));
    check_snapshot(&mut session);
    check_migration(&mut session);
    check_colocation(&session);
}

#[test]
fn sizes_bound_the_cost_of_saving_loading_and_moving_every_type() {
    let (mut rng, mut failures) = (Rng::new(1), Vec::new());
    for group in TYPES {
        for (index, shape) in Shape::ALL.into_iter().enumerate() {
            let large_count = 500_000 / (shape.element(9999).len() + 10);
            let small_count = 1 + rng.below(large_count.min(128));
            let large = (large_count + rng.below(large_count), index.is_multiple_of(2));
            for (count, is_variant) in [(small_count, false), (small_count, true), large] {
                if catch_unwind(|| check(&requests(group, shape, count, is_variant))).is_err() {
                    failures.push((group, count, shape, is_variant));
                }
            }
        }
    }
    assert!(failures.is_empty(), "(type, count, shape, is_variant): {failures:?}");
}

#[test]
fn floats_that_a_load_cannot_pack_again_count_as_their_text() {
    // Each append fills a run with floats or has an integer. A load cuts the runs elsewhere.
    let floats = vec![Shape::Single.element(2); 53].join(" ");
    let appends = [floats, "1".repeat(18)].map(|items| format!("JSON.ARRAPPEND {{k}} $ {items}"));
    let mut requests = vec!["JSON.SET {k} $ []".to_owned()];
    requests.extend(appends.iter().cycle().take(2000).cloned());
    requests.push(format!("JSON.ARRINSERT {{k}} $ 0 {}", Shape::Text(500).element(0)));
    check(&requests);
}

#[test]
fn every_type_is_generated() {
    let groups = quoris_engine::commands::all().map(|command| command.spec.group);
    let others: BTreeSet<_> =
        groups.filter(|group| !TYPES.contains(group)).map(|group| format!("{group:?}")).collect();
    let without_a_type =
        ["Bitmap", "Cluster", "Generic", "Geo", "HyperLogLog", "Scripting", "Server"];
    assert_eq!(others, without_a_type.map(str::to_owned).into());
}
