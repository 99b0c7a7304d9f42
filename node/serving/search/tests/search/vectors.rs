//! `KNN` and `VECTOR_RANGE` on fields that are large enough for codes and graphs.

use std::collections::BTreeMap;

use fastrand::Rng;
use quoris_resp::{Protocol, Reply};
use quoris_search::Kind;
use quoris_types::SlotSet;

use crate::store::{Store, words};

const K: usize = 10;
const CLUSTERS: usize = 30;

/// Vectors in clusters. That of key `n` is in cluster `n % CLUSTERS`.
struct Fixture {
    store: Store,
    metric: &'static str,
    centers: Vec<Vec<f32>>,
    vectors: BTreeMap<usize, Vec<f32>>,
    random: Rng,
}

fn bytes_of(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|component| component.to_le_bytes()).collect()
}

impl Fixture {
    /// All components are near `offset`.
    fn new(
        algorithm: &str,
        metric: &'static str,
        dimensions: usize,
        offset: f32,
        count: usize,
    ) -> Self {
        let options = if algorithm == "HNSW" { "10 M 8 EF_CONSTRUCTION 64" } else { "6" };
        let schema = format!(
            "i SCHEMA n NUMERIC t TEXT v VECTOR {algorithm} {options} TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {metric}"
        );
        let mut random = Rng::with_seed(7);
        let mut center = |_| (0..dimensions).map(|_| offset + random.f32() - 0.5).collect();
        let centers = (0..CLUSTERS).map(&mut center).collect();
        let mut fixture = Self {
            store: Store::new(&words(&schema)),
            metric,
            centers,
            vectors: BTreeMap::new(),
            random,
        };
        fixture.replace(0..count);
        fixture
    }

    fn near(&mut self, key: usize) -> Vec<f32> {
        self.centers[key % CLUSTERS].iter().map(|x| x + self.random.f32() - 0.5).collect()
    }

    fn set(&mut self, vectors: Vec<(usize, Vec<f32>)>) {
        let keys: Vec<_> = vectors.iter().map(|(key, _)| key.to_string()).collect();
        for (key, vector) in vectors {
            let command = words(&format!("HSET {key} n {} v", key % 101));
            self.store.write_unindexed(&[command, vec![bytes_of(&vector)]].concat());
            self.vectors.insert(key, vector);
        }
        self.store.update(keys.iter().map(String::as_bytes));
    }

    fn replace(&mut self, keys: impl Iterator<Item = usize>) {
        let vectors = keys.map(|key| (key, self.near(key))).collect();
        self.set(vectors);
    }

    /// Returns the keys of the results, and their distances.
    fn search(&self, query: &str, vector: &[f32]) -> Vec<(usize, f64)> {
        let line = format!("i '{query}' RETURN 1 d SORTBY d LIMIT 0 10000 DIALECT 2 PARAMS 2 q");
        let arguments = [words(&line), vec![bytes_of(vector)]].concat();
        let reply = Store::request(
            &[(&self.store.index, &SlotSet::all())],
            Kind::Search,
            &arguments,
            Protocol::Resp2,
        );
        let reply = Reply::parse(&reply.unwrap()).unwrap().unwrap().0;
        let number = |reply: &Reply| reply.as_str().unwrap().parse::<f64>().unwrap();
        let rows = reply.as_slice().unwrap()[1..].chunks(2);
        rows.map(|row| (number(&row[0]) as usize, number(&row[1].as_slice().unwrap()[1]))).collect()
    }

    fn scan(&self, query: &[f32], percent: usize) -> Vec<usize> {
        let sum = |a: &[f32], b: &[f32], term: fn(f64, f64) -> f64| {
            a.iter().zip(b).map(|(a, b)| term((*a).into(), (*b).into())).sum::<f64>()
        };
        let distance = |vector: &[f32]| match self.metric {
            "COSINE" => {
                -sum(query, vector, |a, b| a * b) / sum(vector, vector, |a, b| a * b).sqrt()
            }
            "IP" => -sum(query, vector, |a, b| a * b),
            _ => sum(query, vector, |a, b| (a - b) * (a - b)),
        };
        let eligible = self.vectors.iter().filter(|(key, _)| *key % 101 < percent);
        let mut ranked: Vec<_> = eligible.map(|(key, vector)| (distance(vector), *key)).collect();
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
        ranked.iter().take(K).map(|pair| pair.1).collect()
    }

    /// With a filter that about `percent` of the documents pass.
    fn recall(&mut self, percent: usize) -> f64 {
        let mut hits = 0;
        for cluster in 0..CLUSTERS {
            let query = self.near(cluster);
            let found = self.search(&format!("@n:[0 ({percent}]=>[KNN {K} @v $q AS d]"), &query);
            let exact = self.scan(&query, percent);
            hits += found.iter().filter(|(key, _)| exact.contains(key)).count();
        }
        hits as f64 / (CLUSTERS * K) as f64
    }

    fn total_bytes(&self) -> usize {
        self.store.index.memory_bytes() + self.store.index.dead_bytes()
    }
}

#[test]
fn graphs_find_the_nearest_vectors() {
    let cases = [
        ("COSINE", 40, 0.0),
        ("COSINE", 3, 0.0),
        ("L2", 21, 0.0),
        ("L2", 40, 1000.0),
        ("IP", 21, 0.0),
        ("IP", 40, 0.0),
    ];
    for (metric, dimensions, offset) in cases {
        let mut fixture = Fixture::new("HNSW", metric, dimensions, offset, 2000);
        assert_eq!(fixture.recall(101), 1.0, "without a graph, all vectors are compared");
        let bytes = fixture.store.index.memory_bytes();
        fixture.store.settle();
        assert!(fixture.store.index.memory_bytes() > bytes + 2000 * 60, "the graph is counted");
        let recall = fixture.recall(101);
        assert!(recall >= 0.98, "{metric} in {dimensions} dimensions: {recall}");
    }
}

#[test]
fn filters_keep_the_recall() {
    let mut fixture = Fixture::new("HNSW", "COSINE", 32, 0.0, 5000);
    fixture.store.settle();
    for percent in [1, 10, 40, 60, 90] {
        let recall = fixture.recall(percent);
        assert!(recall >= 0.97, "{percent}%: {recall}");
    }
}

/// A `KNN` of all documents computes every distance, and so does not depend on the codes.
#[test]
fn codes_hide_no_neighbor_from_a_scan() {
    let extremes = [0.0, f32::NAN, f32::INFINITY, f32::MIN, f32::MIN_POSITIVE, 1e-20, 1e-10, 1e18];
    for (metric, offset) in
        [("COSINE", 0.0), ("COSINE", 300.0), ("IP", 0.0), ("IP", 5.0), ("L2", 0.0), ("L2", 1e6)]
    {
        let mut fixture = Fixture::new("FLAT", metric, 48, offset, 300);
        let scaled = (300..).zip(extremes.repeat(3));
        let scaled: Vec<(_, Vec<_>)> = scaled
            .map(|(key, scale)| (key, fixture.near(key).iter().map(|x| x * scale).collect()))
            .collect();
        let queries = scaled
            .iter()
            .map(|it| it.1.clone())
            .chain((0..10).map(|key| fixture.near(key)))
            .collect::<Vec<_>>();
        fixture.set(scaled);
        for query in queries {
            let all = fixture.search("*=>[KNN 1000 @v $q AS d]", &query);
            assert_eq!(
                fixture.search(&format!("*=>[KNN {K} @v $q AS d]"), &query),
                all[..K],
                "{metric} {query:?}"
            );
            if let radius @ 0.0..1e30 = all[2 * K].1 {
                let range = format!("@v:[VECTOR_RANGE {radius} $q]=>{{$YIELD_DISTANCE_AS: d}}");
                let inside = all.partition_point(|(_, distance)| *distance <= radius);
                assert_eq!(fixture.search(&range, &query), all[..inside], "{metric} {query:?}");
            }
        }
    }
}

#[test]
fn recall_and_memory_hold_during_three_turnovers() {
    const COUNT: usize = 2400;
    const STEP: usize = 300;
    let mut fixture = Fixture::new("HNSW", "COSINE", 32, 0.0, COUNT);
    fixture.store.settle();
    let initial_bytes = fixture.total_bytes();
    for write in (0..3 * COUNT).step_by(STEP) {
        // The tasks end after further writes, and rebuilds take several.
        let outcomes = fixture.store.run_tasks();
        fixture.replace((write..write + STEP).map(|key| key % COUNT));
        fixture.store.install(outcomes);
        let recall = fixture.recall(101);
        assert!(recall >= 0.97, "after {write} writes: {recall}");
        assert!(fixture.total_bytes() < 3 * initial_bytes, "after {write} writes");
    }
    (0..COUNT).for_each(|key| fixture.store.write(&words(&format!("DEL {key}"))));
    fixture.store.settle();
    assert_eq!(fixture.total_bytes(), fixture.store.empty_index().memory_bytes());
}

#[test]
fn unchanged_and_hot_vectors_leave_the_graph_alone() {
    let mut fixture = Fixture::new("HNSW", "L2", 32, 0.0, 1100);
    fixture.store.settle();
    let bytes = fixture.total_bytes();
    for round in 0..1000 {
        fixture.store.write(&words(&format!("HSET {} t changed{round}", round % 100)));
        fixture.replace([0].into_iter());
    }
    assert!(fixture.store.run_tasks().is_empty());
    assert!(fixture.total_bytes() < bytes + bytes / 4);
    assert_eq!(fixture.search("*=>[KNN 1 @v $q AS d]", &fixture.vectors[&0]), [(0, 0.0)]);
}

#[test]
fn equal_vectors_neither_hide_others_nor_each_other() {
    let mut fixture = Fixture::new("HNSW", "COSINE", 32, 0.0, 1500);
    let common = fixture.near(0);
    fixture.set((1500..2000).map(|key| (key, common.clone())).collect());
    fixture.store.settle();
    for key in 1500..1600 {
        fixture.store.write(&words(&format!("DEL {key}")));
        fixture.vectors.remove(&key);
    }
    let found = fixture.search("*=>[KNN 3 @v $q AS d]", &common);
    assert_eq!(found.iter().map(|it| it.0).collect::<Vec<_>>(), [1600, 1601, 1602]);
    assert!(fixture.recall(101) >= 0.97);
}

#[test]
fn a_stale_cache_keeps_its_graph() {
    let mut fixture = Fixture::new("HNSW", "L2", 32, 3.0, 2000);
    fixture.store.settle();
    let cache = fixture.store.cache();
    fixture.replace(1990..2020);
    fixture.store.write(&words("DEL 5"));
    fixture.vectors.remove(&5);
    let keys: Vec<_> = fixture.vectors.keys().map(usize::to_string).collect();
    fixture.store.restart(&cache, keys.iter().map(String::as_bytes));
    assert_eq!(fixture.store.index.document_count(), 2019);
    assert!(fixture.store.run_tasks().is_empty(), "the graph lacks only a few vectors");
    assert!(fixture.recall(101) >= 0.98);
    assert_eq!(fixture.search("*=>[KNN 1 @v $q AS d]", &fixture.vectors[&1995]), [(1995, 0.0)]);
}

#[test]
fn a_document_with_several_vectors_is_one_neighbor() {
    let schema =
        "i ON JSON SCHEMA $[*] AS v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 4";
    let mut store = Store::new(&words(schema));
    for key in 0..8 {
        let vectors: Vec<_> = (0..200).map(|step| format!("[{},{step}]", 1000 * key)).collect();
        store.write(&words(&format!("JSON.SET {key} $ [{}]", vectors.join(","))));
    }
    store.settle();
    let line = "i '*=>[KNN 3 @v $q AS d]' RETURN 1 d SORTBY d DIALECT 2 PARAMS 2 q";
    let reply = store.reply(
        Kind::Search,
        &[words(line), vec![bytes_of(&[0.0, 1.0])]].concat(),
        Protocol::Resp2,
    );
    assert_eq!(crate::examples::show(&reply), "[3 0 [d 0] 1 [d 1000000] 2 [d 4000000]]");
}
