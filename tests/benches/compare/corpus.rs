//! Search on a generated corpus of realistic size, against tantivy and faiss.
//!
//! `corpus.py` generates the documents and the queries, and measures the peers. Every count is compared
//! with tantivy's. `corpus:10` has ten times as many documents and vectors.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quoris_resp::{Reply, encode_command};
use quoris_tests::binaries::root;
use quoris_tests::client::{RespConnection, info, query, text, wait_for_field};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use serde_json::Value;

use crate::page::report;
use crate::servers::{self, Durability};
use crate::{BenchOptions, load, plot, table};

const DOCUMENTS: usize = 300_000;
const VECTORS: usize = 50_000;
const VECTOR_BYTES: usize = 768 * 4;
const FIELDS: [&str; 5] = ["text", "category", "brand", "price", "location"];
const TEXT_INDEX: &str =
    "FT.CREATE text PREFIX 1 d: SCHEMA text TEXT category TAG brand TAG price NUMERIC location GEO";
const VECTOR_INDEX: &str = "FT.CREATE vectors PREFIX 1 v: SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 768 DISTANCE_METRIC COSINE";
const FACETS: &str = "FT.AGGREGATE text * GROUPBY 1 @brand REDUCE AVG 1 @price";
const RECALL_MIN: f64 = 0.98;
const INDEXES: usize = 2000;

struct Corpus {
    documents: String,
    vectors: Vec<u8>,
    /// The output of `corpus.py`.
    peers: Value,
}

/// Runs the benchmarks and prints their tables.
pub fn run(options: BenchOptions, scale: &str) -> Result<()> {
    let scale = if scale.is_empty() { 1 } else { scale.parse()? };
    let corpus = Corpus::generate(scale)?;
    let arguments =
        [&servers::quoris_arguments(Durability::Log)[..], &["--search-timeout", "0"]].concat();
    let mut node = Node::start(&arguments);
    let summary = index_text(&node, &corpus)?;
    let cluster = Cluster::bootstrap(3, (0..3).map(|_| Node::start_gateway(&arguments)).collect());
    call(cluster.nodes[0].standalone_address(), TEXT_INDEX)?;
    corpus.fill(cluster.nodes[0].standalone_address())?;
    wait_until_idle(&cluster.nodes);
    run_queries(&node, &cluster, &corpus, options)?;
    drop(cluster);
    report!("\n{summary}");
    run_bystanders(&node, &corpus, options)?;
    run_vectors(&node, &corpus)?;
    run_restart(&mut node)?;
    run_definitions()
}

impl Corpus {
    fn generate(scale: usize) -> Result<Self> {
        let status = Command::new(root().join(".ci/tools")).arg("embeddings").status()?;
        ensure!(status.success(), "failed to install the Python packages");
        let dir = tempfile::tempdir()?;
        let mut python = Command::new(root().join("target/embeddings/python/bin/python"));
        python.arg(root().join("tests/benches/corpus.py")).arg(dir.path());
        let output =
            python.args([DOCUMENTS, VECTORS].map(|count| (scale * count).to_string())).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Corpus {
            documents: fs::read_to_string(dir.path().join("documents"))?,
            vectors: fs::read(dir.path().join("vectors"))?,
            peers: serde_json::from_slice(&output.stdout)?,
        })
    }

    fn fill(&self, address: SocketAddr) -> Result<()> {
        let lines: Vec<_> = self.documents.lines().collect();
        load::fill(address, lines.len() as u64, |out, number| {
            let key = format!("d:{number}");
            let fields = FIELDS
                .into_iter()
                .zip(lines[number as usize].split('\t'))
                .flat_map(<[&str; 2]>::from);
            let words: Vec<_> = ["HSET", &key].into_iter().chain(fields).collect();
            encode_command(out, words.iter().map(|word| word.as_bytes()));
        })
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn encode<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, words.into_iter().collect::<Vec<_>>().into_iter());
    bytes
}

fn encode_line(line: &str) -> Vec<u8> {
    encode(line.split(' ').map(str::as_bytes))
}

fn send(connection: &mut RespConnection, request: &[u8]) -> Result<Reply> {
    connection.send(request)?;
    let reply = connection.reply()?;
    ensure!(
        reply.as_error().is_none(),
        "{}: {reply:?}",
        request[..request.len().min(200)].escape_ascii()
    );
    Ok(reply)
}

fn call(address: SocketAddr, line: &str) -> Result<Reply> {
    send(&mut RespConnection::connect(address)?, &encode_line(line))
}

/// Includes the threads that have ended. Its resolution is 10 ms.
fn cpu_ms(nodes: &[Node]) -> f64 {
    let of_node = |node: &Node| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid()?)).ok()?;
        let ticks = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
        ticks.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>()
    };
    10.0 * nodes.iter().filter_map(of_node).sum::<f64>()
}

/// Waits until the nodes have finished their background work, including what starts once per second.
fn wait_until_idle(nodes: &[Node]) {
    loop {
        let before = cpu_ms(nodes);
        std::thread::sleep(Duration::from_millis(2500));
        if cpu_ms(nodes) - before <= 50.0 * nodes.len() as f64 {
            return;
        }
    }
}

/// The times of one request, in milliseconds.
#[derive(Clone, Copy, Default)]
struct Times {
    median: f64,
    cpu: f64,
}

/// Sends the requests one at a time, again and again for `duration`.
fn measure(
    nodes: &[Node],
    address: SocketAddr,
    requests: &[Vec<u8>],
    duration: Duration,
) -> Result<Times> {
    let connection = &mut RespConnection::connect(address)?;
    let (started_at, cpu_before, mut times) = (Instant::now(), cpu_ms(nodes), Vec::new());
    while started_at.elapsed() < duration {
        for request in requests {
            let sent_at = Instant::now();
            send(connection, request)?;
            times.push(sent_at.elapsed().as_secs_f64() * 1e3);
        }
    }
    Ok(Times {
        cpu: (cpu_ms(nodes) - cpu_before) / times.len() as f64,
        median: table::median(times),
    })
}

/// Like [`measure`], without the times of a `PING`.
fn measure_net(
    nodes: &[Node],
    address: SocketAddr,
    requests: &[Vec<u8>],
    duration: Duration,
) -> Result<Times> {
    let ping = measure(nodes, address, &[encode_line("PING")], duration / 5)?;
    let Times { median, cpu } = measure(nodes, address, requests, duration)?;
    Ok(Times { median: median - ping.median, cpu: cpu - ping.cpu })
}

fn used_memory(node: &Node) -> Result<f64> {
    info(node.address(), "used_memory").context("the node does not reply")
}

/// Returns a sentence on the cost of the index.
fn index_text(node: &Node, corpus: &Corpus) -> Result<String> {
    let (nodes, count) = (std::slice::from_ref(node), corpus.documents.lines().count());
    corpus.fill(node.address())?;
    wait_until_idle(nodes);
    let (bytes, cpu, started_at) = (used_memory(node)?, cpu_ms(nodes), Instant::now());
    call(node.address(), TEXT_INDEX)?;
    wait_for_builds(node);
    let elapsed = started_at.elapsed().as_secs_f64();
    wait_until_idle(nodes);
    Ok(format!(
        "The index of {count} documents is built in {elapsed:.1} s, with **{:.1} s** of CPU time including its merges. It takes **{:.0} bytes** per document.",
        (cpu_ms(nodes) - cpu) / 1e3,
        (used_memory(node)? - bytes) / count as f64
    ))
}

fn wait_for_builds(node: &Node) {
    while info(node.address(), "quoris_search_building_indexes") != Some(0) {
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn run_queries(
    node: &Node,
    cluster: &Cluster,
    corpus: &Corpus,
    options: BenchOptions,
) -> Result<()> {
    let (nodes, gateway) = (std::slice::from_ref(node), cluster.nodes[0].standalone_address());
    let duration = Duration::from_millis(options.round_ms);
    report!(
        "| query | Quoris | tantivy | ratio | CPU time | on three shards |\n|---|---|---|---|---|---|"
    );
    for kind in items(&corpus.peers["queries"]) {
        let request = |instance: &Value, option: &[&str]| {
            let words: Vec<_> = items(instance).iter().filter_map(Value::as_str).collect();
            encode(
                [&[words[0], "text", words[1]], option, &words[2..]]
                    .concat()
                    .into_iter()
                    .map(str::as_bytes),
            )
        };
        let (instances, peer) = (items(&kind["instances"]), &kind["tantivy"]);
        for (instance, count) in instances.iter().zip(items(&peer["counts"])) {
            for address in [node.address(), gateway] {
                // tantivy does not stem.
                let reply = send(
                    &mut RespConnection::connect(address)?,
                    &request(instance, &["VERBATIM"]),
                )?;
                let found = reply.as_slice().and_then(|items| items[0].as_integer());
                ensure!(
                    found == count.as_i64(),
                    "{instance} has {found:?} matches, and {count} in tantivy"
                );
            }
        }
        let requests: Vec<_> = instances.iter().map(|instance| request(instance, &[])).collect();
        let one = measure_net(nodes, node.address(), &requests, duration)?;
        let three = measure_net(&cluster.nodes, gateway, &requests, duration)?;
        let peer = peer["ms"]
            .as_f64()
            .map_or("|".into(), |ms| format!("{ms:.2} ms | **{:.2}×**", one.median / ms));
        let name = kind["name"].as_str().unwrap_or_default();
        report!(
            "| {name} | {:.2} ms | {peer} | {:.2} ms | {:.2} ms |",
            one.median,
            one.cpu,
            three.cpu
        );
    }
    let texts = corpus.documents.lines().filter_map(|line| line.split('\t').next()).take(500);
    let (mut writes, mut searches) = (Vec::new(), Vec::new());
    for (number, text) in texts.enumerate() {
        let (key, brand) = (format!("d:{}", 1 + number % 499), format!("new{number}"));
        writes.push(encode(["HSET", &key, "text", text, "brand", &brand].map(str::as_bytes)));
        searches.push(encode_line(&format!("FT.SEARCH text @brand:{{{brand}}}")));
    }
    let ping = measure(nodes, node.address(), &[encode_line("PING")], duration / 5)?.median;
    let (connection, mut times) = (&mut RespConnection::connect(node.address())?, Vec::new());
    for (write, search) in writes.iter().zip(&searches) {
        send(connection, write)?;
        let sent_at = Instant::now();
        ensure!(
            send(connection, search)?.as_slice().is_some_and(|items| items.len() == 3),
            "a write is missing"
        );
        times.push(sent_at.elapsed().as_secs_f64() * 1e3 - ping);
    }
    report!("| the document that has just been written | {:.2} ms | | | | |", table::median(times));
    Ok(())
}

/// Returns the latencies of alternating `GET`s and `SET`s until `is_done`, in ascending milliseconds.
fn latencies(address: SocketAddr, is_done: impl Fn(Duration) -> bool) -> Result<Vec<f64>> {
    let (connection, mut times) = (&mut RespConnection::connect(address)?, Vec::new());
    let (requests, started_at) =
        (["SET other value", "GET other"].map(encode_line), Instant::now());
    for request in requests.iter().cycle().take_while(|_| !is_done(started_at.elapsed())) {
        // With a pause, a stall delays as many requests as it would for independent clients.
        std::thread::sleep(Duration::from_millis(1));
        let sent_at = Instant::now();
        send(connection, request)?;
        times.push(sent_at.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

fn run_bystanders(node: &Node, corpus: &Corpus, options: BenchOptions) -> Result<()> {
    let (address, duration) = (node.address(), Duration::from_millis(3 * options.round_ms));
    let idle = latencies(address, |elapsed| elapsed > duration)?;
    let is_done = AtomicBool::new(false);
    let aggregating = std::thread::scope(|scope| {
        let aggregate = || {
            while !is_done.load(Relaxed) {
                call(address, FACETS).expect("the aggregation succeeds");
            }
        };
        let _clients = [scope.spawn(aggregate), scope.spawn(aggregate)];
        let times = latencies(address, |elapsed| elapsed > duration);
        is_done.store(true, Relaxed);
        times
    })?;
    let large = &corpus.documents.as_bytes()[..100_000_000];
    send(
        &mut RespConnection::connect(address)?,
        &encode([&b"HSET"[..], b"d:large", b"text", large]),
    )?;
    let indexing = std::thread::scope(|scope| {
        let search = scope.spawn(|| while call(address, "FT.SEARCH text * LIMIT 0 0").is_err() {});
        latencies(address, |elapsed| search.is_finished() && elapsed > duration / 10)
    })?;
    call(address, "DEL d:large")?;
    let cases = [
        ("nothing", idle),
        ("two aggregating clients", aggregating),
        ("indexing 100 MB in one key", indexing),
    ];
    report!("\n![Latency beside searches](../pictures/beside-search.svg)\n");
    report!("| `GET` and `SET` beside | median | p99 |\n|---|---|---|");
    for (name, times) in &cases {
        report!(
            "| {name} | {:.2} ms | **{:.2} ms** |",
            times[times.len() / 2],
            times[times.len() * 99 / 100]
        );
    }
    if !options.quick {
        fs::write(root().join("docs/pictures/beside-search.svg"), plot::percentile_curves(&cases))?;
    }
    Ok(())
}

fn run_vectors(node: &Node, corpus: &Corpus) -> Result<()> {
    let (nodes, faiss) = (std::slice::from_ref(node), &corpus.peers["faiss"]);
    let (vectors, exact): (Vec<_>, _) =
        (corpus.vectors.chunks(VECTOR_BYTES).collect(), items(&faiss["exact"]));
    let (documents, queries) = vectors.split_at(vectors.len() - exact.len());
    wait_until_idle(nodes);
    let dataset =
        || info::<f64>(node.address(), "used_memory_dataset").context("the node does not reply");
    let bytes = dataset()?;
    call(node.address(), VECTOR_INDEX)?;
    load::fill(node.address(), documents.len() as u64, |out, number| {
        out.extend(encode([
            b"HSET",
            format!("v:{number}").as_bytes(),
            b"v",
            documents[number as usize],
        ]));
    })?;
    wait_until_idle(nodes);
    let bytes = (dataset()? - bytes) / documents.len() as f64;
    let number = |point: &Value, name: &str| point[name].as_f64().unwrap_or_default();
    let mut ours = None;
    for point in items(&faiss["curve"]) {
        let query = format!("*=>[KNN 10 @v $q EF_RUNTIME {}]", point["ef"]);
        let words =
            ["FT.SEARCH", "vectors", &query, "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "q"]
                .map(str::as_bytes);
        let requests: Vec<_> =
            queries.iter().map(|vector| encode(words.into_iter().chain([*vector]))).collect();
        let (connection, mut hits) = (&mut RespConnection::connect(node.address())?, 0);
        for (request, exact) in requests.iter().zip(exact) {
            let found: Vec<_> = send(connection, request)?
                .as_slice()
                .unwrap_or_default()
                .iter()
                .map(text)
                .collect();
            hits += items(exact).iter().filter(|id| found.contains(&format!("v:{id}"))).count();
        }
        if hits as f64 >= RECALL_MIN * (10 * exact.len()) as f64 {
            ours =
                Some(measure_net(nodes, node.address(), &requests, Duration::from_secs(1))?.median);
            break;
        }
    }
    let theirs = items(&faiss["curve"]).iter().find(|point| number(point, "recall") >= RECALL_MIN);
    let (ours, theirs) =
        ours.zip(theirs.map(|point| number(point, "ms"))).context("the recall is not reached")?;
    report!(
        "\nAmong {} vectors with 768 dimensions, `KNN 10` with a recall of {RECALL_MIN} takes {ours:.2} ms, **{:.2}×** the time of faiss's `IndexHNSWFlat`. A vector takes **{bytes:.0} bytes** with its key.",
        documents.len(),
        ours / theirs
    );
    Ok(())
}

fn run_restart(node: &mut Node) -> Result<()> {
    node.kill();
    let started_at = Instant::now();
    node.spawn();
    let answered_after = |line: &str| {
        while !query(node.address(), line).is_ok_and(|reply| reply.as_error().is_none()) {
            std::thread::sleep(Duration::from_millis(5));
        }
        started_at.elapsed().as_secs_f64()
    };
    let get = answered_after("GET other");
    answered_after("FT.SEARCH vectors * LIMIT 0 0");
    let search = answered_after("FT.SEARCH text * LIMIT 0 0");
    let cpu = cpu_ms(std::slice::from_ref(node));
    wait_until_idle(std::slice::from_ref(node));
    report!(
        "\nAfter that node is killed, it answers `GET` in {get:.1} s and searches in {search:.1} s, **{:.2}×** as long. Its graph and its merges then need {:.1} s more of CPU time.",
        search / get,
        (cpu_ms(std::slice::from_ref(node)) - cpu) / 1e3
    );
    Ok(())
}

fn run_definitions() -> Result<()> {
    const SAMPLE: usize = 50;
    let node = Node::start(&servers::quoris_arguments(Durability::Always));
    let (connection, mut times) = (&mut RespConnection::connect(node.address())?, Vec::new());
    for number in 0..INDEXES {
        let sent_at = Instant::now();
        send(
            connection,
            &encode_line(
                &TEXT_INDEX.replace("text PREFIX 1 d:", &format!("i{number} PREFIX 1 {number}:")),
            ),
        )?;
        times.push(sent_at.elapsed().as_secs_f64() * 1e3);
    }
    wait_for_field(node.address(), "quoris_search_building_indexes", 0);
    let [first, last] =
        [&times[..SAMPLE], &times[INDEXES - SAMPLE..]].map(|times| table::median(times.to_vec()));
    report!(
        "\nThe first `FT.CREATE` takes {first:.1} ms, and the {INDEXES}th **{:.1}×** as long.",
        last / first
    );
    Ok(())
}
