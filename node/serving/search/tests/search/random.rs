//! Random updates and queries, compared with a scan; and random input for the parsers.

use std::collections::BTreeMap;

use fastrand::Rng;
use quoris_resp::{Protocol, Reply};
use quoris_search::{Definition, Kind, Part, Statistics};
use quoris_types::{Slot, SlotSet};

use crate::shards::{apply, changes, slot_sets};
use crate::store::{Store, words};

const SCHEMA: &str = "i SCHEMA t TEXT WEIGHT 1.7 u TEXT g TAG n NUMERIC INDEXMISSING p GEO v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
const KEYS: usize = 300;
/// Words with their stems.
const WORDS: &[(&str, &str)] = &[
    ("walk", "walk"),
    ("walks", "walk"),
    ("walking", "walk"),
    ("wall", "wall"),
    ("pear", "pear"),
    ("pears", "pear"),
    ("red", "red"),
];

const GROUPINGS: &[&str] = &[
    "GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE MIN 1 @n REDUCE STDDEV 1 @n",
    "GROUPBY 2 @n @g REDUCE TOLIST 1 @t REDUCE FIRST_VALUE 1 @u REDUCE MAX 1 @n",
    "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @g REDUCE QUANTILE 2 @n 0.3 REDUCE FIRST_VALUE 4 @g BY @n DESC",
    "ADDSCORES GROUPBY 1 @n REDUCE SUM 1 @__score AS s SORTBY 2 @s DESC",
    "APPLY matched_terms() AS m GROUPBY 1 @m REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE TOLIST 1 @m",
];

struct Model {
    texts: [Vec<usize>; 2],
    tag: u8,
    number: Option<i32>,
    longitude: u8,
    vector: u8,
}

type Test = Box<dyn Fn(&Model) -> bool>;

fn any_word(model: &Model, test: impl Fn(&(&str, &str)) -> bool) -> bool {
    model.texts.iter().flatten().any(|word| test(&WORDS[*word]))
}

/// Returns a query, and its meaning.
fn query(rng: &mut Rng, depth: usize) -> (String, Test) {
    let (first, second) = (rng.usize(..WORDS.len()), rng.usize(..WORDS.len()));
    let ((word, stem), other) = (WORDS[first], WORDS[second].0);
    let (min, max, small) = (rng.i32(-20..20), rng.i32(-20..20), rng.u8(..30));
    match rng.usize(..if depth == 0 { 10 } else { 20 }) {
        0 => (word.into(), Box::new(move |it| any_word(it, |word| word.1 == stem))),
        1 => (format!("@u:\"{word}\""), Box::new(move |it| it.texts[1].contains(&first))),
        2 => (
            format!("{}*", &word[..3]),
            Box::new(move |it| any_word(it, |it| it.0[..3] == word[..3])),
        ),
        3 => (
            format!("\"{word} {other}\""),
            Box::new(move |it| {
                it.texts.iter().any(|text| text.windows(2).any(|it| it == [first, second]))
            }),
        ),
        4 => (format!("@g:{{t{small}|t1}}"), Box::new(move |it| it.tag == small || it.tag == 1)),
        5 => (
            format!("@n:[({min} {max}]"),
            Box::new(move |it| it.number.is_some_and(|it| min < it && it <= max)),
        ),
        6 => ("ismissing(@n)".into(), Box::new(|it| it.number.is_none())),
        7 => (
            format!("@p:[{small} 0 250 km]"),
            Box::new(move |it| it.longitude.abs_diff(small) <= 2),
        ),
        8 => {
            (format!("@v:[VECTOR_RANGE {small} $q]"), Box::new(move |it| it.vector.pow(2) <= small))
        }
        9 => (
            format!("%{word}%"),
            Box::new(move |it| any_word(it, |it| strsim::levenshtein(it.0, word) <= 1)),
        ),
        operator => {
            let ((left, in_left), (right, in_right)) =
                (query(rng, depth - 1), query(rng, depth - 1));
            match operator % 5 {
                0 => (format!("({left} {right})"), Box::new(move |it| in_left(it) && in_right(it))),
                1 => {
                    (format!("({left} -{right})"), Box::new(move |it| in_left(it) && !in_right(it)))
                }
                2 => (format!("({left} ~{right})"), in_left),
                _ => (format!("({left}|{right})"), Box::new(move |it| in_left(it) || in_right(it))),
            }
        }
    }
}

fn update(rng: &mut Rng, store: &mut Store, models: &mut BTreeMap<String, Model>) {
    let key = format!("k{}", rng.usize(..KEYS));
    models.remove(&key);
    let text = |rng: &mut Rng| (0..rng.usize(..4)).map(|_| rng.usize(..WORDS.len())).collect();
    let number = (rng.u8(..5) > 0).then(|| rng.i32(-20..20));
    let model = Model {
        texts: [text(rng), text(rng)],
        tag: rng.u8(..30),
        number,
        longitude: rng.u8(..30),
        vector: rng.u8(..15),
    };
    let [t, u] = model
        .texts
        .each_ref()
        .map(|text| text.iter().map(|it| format!("{} ", WORDS[*it].0)).collect::<String>());
    let Model { tag, longitude, vector, .. } = model;
    let set = format!(
        "HSET {key} t '{t}' u '{u}' g t{tag} p {longitude},0 v \"\\x{vector:02x}\" n {}",
        number.unwrap_or(0)
    );
    let command = match rng.u8(..10) {
        0 => format!("DEL {key}"),
        1 => format!("{set} n mistyped"),
        _ => {
            models.insert(key.clone(), model);
            set
        }
    };
    store.write(&words(&command));
    if number.is_none() && models.contains_key(&key) {
        store.write(&words(&format!("HDEL {key} n")));
    }
}

#[test]
fn queries_match_a_scan_on_any_division_into_shards() {
    let (sets, all) = (slot_sets(3), SlotSet::all());
    let all_keys: Vec<_> = (0..KEYS).map(|key| format!("k{key}")).collect();
    for seed in 0..10 {
        let rng = &mut Rng::with_seed(seed);
        let (mut store, mut models) = (Store::new(&words(SCHEMA)), BTreeMap::new());
        let (mut cache, mut earlier) = (store.cache(), Vec::new());
        let everything = words("i * WITHSCORES LIMIT 0 1000");
        for _ in 0..rng.usize(..1500) {
            update(rng, &mut store, &mut models);
            match rng.usize(..300) {
                0 => cache = store.cache(),
                1 => store.restart(&cache, all_keys.iter().map(String::as_bytes)),
                2 => earlier.push((
                    store.index.clone(),
                    store.reply(Kind::Search, &everything, Protocol::Resp2),
                )),
                _ => {}
            }
        }
        for (index, reply) in earlier {
            let again =
                Store::request(&[(&index, &all)], Kind::Search, &everything, Protocol::Resp2);
            assert_eq!(
                Reply::parse(&again.unwrap()).unwrap().unwrap().0,
                reply,
                "an index never changes"
            );
        }
        // Each shard is built afresh, and also holds some keys of other shards.
        let indexes = sets.iter().map(|slots| {
            let keys = models.keys().map(String::as_bytes);
            let keys = keys
                .filter(|key| slots.contains(Slot::of_key(key)) || (seed % 2 == 0 && rng.bool()));
            let mut index = store.empty_index();
            apply(&mut index, &changes(&store.engine, 0, keys, 0));
            index
        });
        let indexes: Vec<_> = indexes.collect();
        let shards: Vec<_> = indexes.iter().zip(&sets).collect();
        for _ in 0..150 {
            let (mut text, matches) = query(rng, 3);
            let mut expected: Vec<_> = models.iter().filter(|(_, model)| matches(model)).collect();
            let mut sorts = vec!["", "", "SORTBY n DESC", "SORTBY t"];
            if rng.u8(..3) == 0 {
                let count = rng.usize(..20);
                text = format!("{text}=>[KNN {count} @v $q AS d]");
                expected.sort_by_key(|(_, model)| model.vector);
                expected.truncate(count);
                expected.sort_by_key(|(key, _)| *key);
                sorts.extend(["SORTBY d", "SORTBY d DESC"]);
            }
            let search = |options: &str| {
                words(&format!("i '{text}' DIALECT 2 PARAMS 2 q \"\\x00\" {options}"))
            };
            let reply =
                store.reply(Kind::Search, &search("NOCONTENT LIMIT 0 1000"), Protocol::Resp2);
            let (total, keys) = reply.as_slice().and_then(<[_]>::split_first).expect(&text);
            let mut keys: Vec<_> = keys.iter().map(|key| key.as_str().unwrap()).collect();
            keys.sort_unstable();
            assert_eq!(
                keys,
                expected.iter().map(|it| it.0).collect::<Vec<_>>(),
                "seed {seed}: {text}"
            );
            assert_eq!(total.as_integer(), Some(keys.len() as i64));

            let scorer =
                rng.choice(["BM25STD", "BM25STD.NORM", "BM25", "TFIDF", "DISMAX"]).unwrap();
            let (sort, offset) = (rng.choice(sorts).unwrap(), rng.u8(..5));
            let page = search(&format!("WITHSCORES SCORER {scorer} {sort} LIMIT {offset} 4"));
            let on = |shards| {
                Store::request(shards, Kind::Search, &page, Protocol::Resp3)
                    .unwrap()
                    .escape_ascii()
                    .to_string()
            };
            assert_eq!(
                on(&shards),
                on(&[(&store.index, &all)]),
                "seed {seed}: {text} {scorer} {sort}"
            );

            // One shard sends rows, and three send groups.
            let steps = rng.choice(GROUPINGS).unwrap();
            let on = |shards| {
                Store::request(shards, Kind::Aggregate, &search(steps), Protocol::Resp2)
                    .unwrap()
                    .escape_ascii()
                    .to_string()
            };
            assert_eq!(on(&shards), on(&[(&store.index, &all)]), "seed {seed}: {text} {steps}");
        }
        all_keys.iter().for_each(|key| store.write(&words(&format!("DEL {key}"))));
        store.settle();
        assert_eq!(
            (store.index.memory_bytes(), store.index.dead_bytes()),
            (store.empty_index().memory_bytes(), 0)
        );
    }
}

fn pieces(rng: &mut Rng, alphabet: &[Vec<u8>], count_max: usize) -> Vec<Vec<u8>> {
    (0..rng.usize(..=count_max)).map(|_| rng.choice(alphabet).unwrap().clone()).collect()
}

#[test]
fn random_queries_and_options_never_panic() {
    let rng = &mut Rng::with_seed(1);
    let mut store = Store::new(&words(SCHEMA));
    (0..20).for_each(|_| update(rng, &mut store, &mut BTreeMap::new()));
    let tokens = words(
        r#"@t: @g:{ @n:[ @p:[ @n @v @v:[ ( ) [ ] { } | - ~ * % "'" '"' "\\" " " " " => =>[ =>{ KNN VECTOR_RANGE $q $weight: $slop: ; 1 -inf 1e999 km walk w é ’ ® "\xe2\x80" "\xff" >= ismissing( the ?"#,
    );
    let options = words(
        "LIMIT RETURN SORTBY AS FILTER GEOFILTER INKEYS INFIELDS SLOP INORDER PARAMS WITHSORTKEYS 0 1 2 -1 18446744073709551615 n t v p $",
    );
    let (all, mut accepted) = (SlotSet::all(), 0);
    for _ in 0..50_000 {
        let mut text = query(rng, 1).0.into_bytes();
        let at = rng.usize(..=text.len());
        text.splice(at..rng.usize(at..=text.len()), pieces(rng, &tokens, 5).concat());
        let mut arguments = vec![b"i".to_vec(), text];
        arguments.extend(words(&format!("PARAMS 2 q 1 DIALECT {}", rng.u8(1..4))));
        if rng.bool() {
            arguments.extend(pieces(rng, &options, 4));
        }
        let reply =
            Store::request(&[(&store.index, &all)], Kind::Search, &arguments, Protocol::Resp2);
        accepted += usize::from(reply.is_ok());
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn random_definitions_round_trip() {
    let rng = &mut Rng::with_seed(1);
    let split = |text: &str| text.split(',').map(Vec::from).collect::<Vec<_>>();
    let options = split(
        "ON JSON,PREFIX 1 a,PREFIX 0,LANGUAGE german,SCORE 0.1,SCORE_FIELD s,STOPWORDS 2 B a,STOPWORDS 0,NOHL,PREFIX",
    );
    let fields = split(
        "a TEXT,b AS c TAG,AS AS d GEO,NOSTEM NUMERIC,WEIGHT AS WEIGHT TAG,SORTABLE,UNF,NOINDEX,INDEXMISSING,WEIGHT 0.3,SEPARATOR ;,v VECTOR HNSW 8 TYPE INT8 DIM 2 DISTANCE_METRIC IP M 4,9",
    );
    let mut accepted = 0;
    for _ in 0..20_000 {
        let line = [
            vec!["i".into()],
            pieces(rng, &options, 3),
            vec!["SCHEMA".into()],
            pieces(rng, &fields, 4),
        ];
        let arguments = words(str::from_utf8(&line.concat().join(&b' ')).unwrap());
        if let Ok(definition) = Definition::parse(&arguments) {
            let again = Definition::parse(&definition.to_arguments()).unwrap();
            assert_eq!(format!("{again:?}"), format!("{definition:?}"));
            accepted += 1;
        }
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn random_messages_never_panic() {
    let rng = &mut Rng::with_seed(1);
    for _ in 0..100_000 {
        let bytes: Vec<_> = (0..rng.usize(..40))
            .map(|_| rng.choice([0, 0, 1, 1, 2, 3, 5, 0x7f, 0xff]).unwrap())
            .collect();
        if let Ok(part) = Part::decode(&bytes) {
            assert_eq!(Part::decode(&part.encode()).map(|it| it.encode()), Ok(part.encode()));
        }
        if let Ok(statistics) = Statistics::decode(&bytes) {
            assert_eq!(Statistics::decode(&statistics.encode()), Ok(statistics));
        }
    }
}
