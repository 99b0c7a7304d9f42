//! Merges that end late, caches and memory, in an index with segments of many sizes.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use quoris_engine::types::geohash::{Point, distance_m};
use quoris_resp::Protocol;
use quoris_search::{Kind, UpdateError, UpdateLimits};

use crate::examples::{run, run_on, show};
use crate::shards::changes;
use crate::store::{Store, words};

const SCHEMA: &str = "i STOPWORDS 0 SCHEMA t TEXT NOSTEM g TAG n NUMERIC p GEO";
const KEYS: usize = 6000;

struct Document {
    words: Vec<String>,
    number: u32,
    point: Point,
}

/// Short words are frequent, and most long ones occur once.
fn word(rng: &mut Rng) -> String {
    (0..rng.usize(1..8)).map(|_| rng.choice(['a', 'b', 'c', 'é', 'ა']).unwrap()).collect()
}

fn point(rng: &mut Rng) -> Point {
    let (longitude, latitude) = (rng.f64() * 360.0 - 180.0, rng.f64() * 170.0 - 85.0);
    match rng.u8(..10) {
        0 => Point { longitude: 180.0_f64.copysign(longitude), latitude },
        1..5 => Point { longitude: longitude / 1000.0, latitude: latitude / 1000.0 },
        _ => Point { longitude, latitude },
    }
}

/// Writes or deletes random keys, and then updates the index once.
fn change(
    rng: &mut Rng,
    store: &mut Store,
    documents: &mut BTreeMap<String, Document>,
    count: usize,
) {
    let keys: Vec<_> = (0..count).map(|_| format!("k{}", rng.usize(..KEYS))).collect();
    for key in &keys {
        if rng.u8(..5) == 0 {
            documents.remove(key);
            store.write_unindexed(&words(&format!("DEL {key}")));
            continue;
        }
        let text: Vec<_> = (0..rng.usize(..30)).map(|_| word(rng)).collect();
        let (number, point) = (rng.u32(..500), point(rng));
        let fields = format!(
            "t '{}' g g{} n {number} p {},{}",
            text.join(" "),
            number % 7,
            point.longitude,
            point.latitude
        );
        store.write_unindexed(&words(&format!("HSET {key} {fields}")));
        documents.insert(
            key.clone(),
            Document { words: text, number, point: Point::from_score(point.score()) },
        );
    }
    store.update(keys.iter().map(String::as_bytes));
}

type Test = Box<dyn Fn(&Document) -> bool>;

fn query(rng: &mut Rng) -> (String, Test) {
    let (first, second) = (word(rng), word(rng));
    match rng.u8(..4) {
        0 => {
            let distance = rng.usize(1..=3);
            let marks = "%".repeat(distance);
            let query = format!("{marks}{first}{second}{marks}");
            let is_near = move |word: &String| {
                strsim::levenshtein(word, &format!("{first}{second}")) <= distance
            };
            (query, Box::new(move |it| it.words.iter().any(&is_near)))
        }
        1 => (
            format!("*a{first}*"),
            Box::new(move |it| it.words.iter().any(|it| it.contains(&format!("a{first}")))),
        ),
        2 => (
            format!("\"a {first}\""),
            Box::new(move |it| it.words.windows(2).any(|it| it[0] == "a" && it[1] == first)),
        ),
        _ => {
            let (center, radius_m) = (point(rng), 10.0_f64.powf(3.0 + 4.4 * rng.f64()));
            let query = format!("@p:[{} {} {radius_m} m]", center.longitude, center.latitude);
            (query, Box::new(move |it| distance_m(center, it.point) <= radius_m))
        }
    }
}

fn check(rng: &mut Rng, store: &Store, documents: &BTreeMap<String, Document>) {
    let (query, test) = query(rng);
    let mut expected: Vec<_> = documents.iter().filter(|(_, document)| test(document)).collect();
    expected.sort_by_key(|(_, document)| std::cmp::Reverse(document.number));
    let search = |options: &str| {
        let line = format!("i '{query}' NOCONTENT DIALECT 2 {options}");
        show(&store.reply(Kind::Search, &words(&line), Protocol::Resp2))
    };
    let page: String = expected.iter().take(10).map(|(key, _)| format!(" {key}")).collect();
    assert_eq!(search("SORTBY n DESC"), format!("[{}{page}]", expected.len()), "{query}");
    let (top, all) = (search("WITHSCORES"), search("WITHSCORES LIMIT 0 10000"));
    assert!(all.starts_with(top.trim_end_matches(']')), "{query}");
}

#[test]
fn queries_match_a_scan_while_merges_end_late() {
    let (rng, mut documents) = (&mut Rng::with_seed(1), BTreeMap::new());
    let (mut store, mut late, mut merges) = (Store::new(&words(SCHEMA)), Vec::new(), 0);
    for _ in 0..150 {
        let count = rng.choice([1, 3, 20, 500]).unwrap();
        change(rng, &mut store, &mut documents, count);
        late.extend(store.run_tasks());
        if rng.u8(..4) == 0 {
            merges += late.len();
            store.install(std::mem::take(&mut late));
        }
        check(rng, &store, &documents);
    }
    assert!(merges >= 5, "{merges}");
    store.install(late);
    store.settle();
    assert!(store.index.dead_bytes() < store.index.memory_bytes() / 3);
}

#[test]
fn a_cache_saves_the_work_for_unchanged_documents() {
    let (rng, mut documents) = (&mut Rng::with_seed(2), BTreeMap::new());
    let mut store = Store::new(&words(SCHEMA));
    [2000, 300, 5].into_iter().for_each(|count| change(rng, &mut store, &mut documents, count));
    let cache = store.cache();
    change(rng, &mut store, &mut documents, 100);
    store.restart(&cache, documents.keys().map(String::as_bytes));
    assert!((50..=200).contains(&store.index.progress()), "{}", store.index.progress());
    let known: BTreeSet<_> = store.index.known_keys().iter().map(|it| it.key.to_vec()).collect();
    assert!(known.iter().eq(documents.keys().map(String::as_bytes)));
    (0..30).for_each(|_| check(rng, &store, &documents));
}

#[test]
fn a_damaged_or_foreign_cache_is_refused() {
    let schema = "i SCHEMA t TEXT g TAG v VECTOR HNSW 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
    let mut store = Store::new(&words(schema));
    store.write(&words("HSET a t 'walking tours' g x v a"));
    let (cache, empty) = (store.cache(), store.empty_index());
    let is_read = |bytes: &[u8]| empty.read_cache(&mut &*bytes, bytes.len() as u64).is_ok();
    assert!(is_read(&cache));
    for position in 0..cache.len() {
        let mut damaged = cache.clone();
        damaged[position] ^= 1 << (position % 8);
        assert!(!is_read(&damaged) && !is_read(&cache[..position]), "{position}");
    }
    assert!(!is_read(&Store::new(&words(&schema.replace("TEXT", "TEXT NOSTEM"))).cache()));
}

#[test]
fn a_hot_document_keeps_the_memory_level() {
    let (rng, mut documents) = (&mut Rng::with_seed(3), BTreeMap::new());
    let mut store = Store::new(&words(SCHEMA));
    change(rng, &mut store, &mut documents, 1000);
    let total_bytes = |store: &Store| store.index.memory_bytes() + store.index.dead_bytes();
    let initial = total_bytes(&store);
    for round in 0..2000 {
        store.write(&words(&format!("HSET hot t 'hot word{round}' n {round}")));
        assert!(total_bytes(&store) < initial + 4096, "{round}");
    }
    let progress = store.index.progress();
    ["HSET hot unindexed 1", "EXPIRE hot 5"].into_iter().for_each(|line| store.write(&words(line)));
    assert_eq!(store.index.progress(), progress, "it is not indexed again");
    let reply = store.reply(Kind::Search, &words("i hot RETURN 2 n unindexed"), Protocol::Resp2);
    assert_eq!(show(&reply), "[1 hot [n 1999 unindexed 1]]");
}

#[test]
fn an_update_stops_at_its_limits() {
    let mut store = Store::new(&words(SCHEMA));
    let tags: Vec<_> = (0..60_000).map(|number| number.to_string()).collect();
    store.write_unindexed(&words(&format!("HSET large g {}", tags.join(","))));
    store.write_unindexed(&words("HSET small g x"));
    let unlimited = UpdateLimits::default();
    let cases = [
        ("large", UpdateLimits { document: 100_000, ..unlimited }, true),
        ("large", UpdateLimits { working: 1 << 20, ..unlimited }, true),
        ("small", UpdateLimits { growth: 10, ..unlimited }, false),
    ];
    for (name, limits, is_blamed) in cases {
        let update = changes(&store.engine, 0, [name.as_bytes()], 0);
        let Err(UpdateError::OutOfMemory { key, .. }) =
            store.index.updated(&update, limits, &mut |_| Ok(()))
        else {
            panic!("{limits:?} has been exceeded")
        };
        assert_eq!(key.as_deref(), is_blamed.then_some(name.as_bytes()));
    }
    store.update([&b"large"[..], b"small"]);
    let bytes = store.index.memory_bytes();
    store.write(&words("DEL large"));
    assert!(store.index.memory_bytes() < bytes / 100, "a removed document counts as freed");
}

#[test]
fn filter_accepts_a_hash_once_a_field_has_expired() {
    let script = "HSET a g x hold 1\nHPEXPIRE a 100 FIELDS 1 hold\n? * -> [0]";
    let mut store = run("i FILTER !exists(@hold) SCHEMA g TAG hold TAG", script);
    store.now_ms += 101;
    store.update([]);
    run_on(store, "? * -> [1 a]");
}
