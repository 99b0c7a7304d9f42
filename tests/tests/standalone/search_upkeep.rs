//! The effect of searches and builds on other clients, and the cache for restarts.

use std::fs;
use std::path::PathBuf;

use quoris_tests::client::wait_for_field;
use quoris_tests::node::Node;
use quoris_tests::wait;

use super::Client;
use super::search::{CREATE, NO_TIMEOUT, count, fill};
use super::shards::{connect, start};

/// The cache file of the only index, once it is complete.
fn cache_file(node: &Node) -> Option<PathBuf> {
    let files = fs::read_dir(node.data_dir().join("search-cache")).ok()?;
    files.map(|file| file.expect("it is listed").path()).find(|path| path.extension().is_none())
}

#[test]
fn restart_gives_the_same_results_from_a_stale_or_damaged_cache() {
    const QUERIES: &str = "FT.SEARCH i \"w1|w9|new\" WITHSCORES LIMIT 0 30; \
        FT.AGGREGATE i * GROUPBY 1 @g REDUCE SUM 1 @n AS sum SORTBY 2 @g ASC";
    let mut node = Node::start(&NO_TIMEOUT);
    let mut client = Client::connect(node.address());
    fill(&mut client, 20_000);
    assert_eq!(client.call(CREATE), "OK");
    let path = wait::until("the cache is written", || cache_file(&node));
    let stale = fs::read(&path).expect("it exists");
    let changes = "DEL d:1 d:8; HSET d:9 t new g other; HSET d:new t new n 5; PEXPIRE d:15 1";
    assert_eq!(client.call(&format!("{changes}; BLPOP none 0.01")), "2; 0; 2; 1; nil");
    let expected = client.call(QUERIES);

    let mut damaged = stale.clone();
    damaged[stale.len() / 2] ^= 1;
    let truncated = stale[..stale.len() / 3].to_vec();
    let (read, ignored) = ("read the cache of", "ignored the cache of");
    for (contents, message) in [(stale, read), (damaged, ignored), (truncated, ignored)] {
        node.kill();
        fs::write(&path, contents).expect("the directory exists");
        let earlier = node.log().matches(message).count();
        node.restart();
        client = Client::connect(node.address());
        client.wait_for("FT.SEARCH i * LIMIT 0 0", "[19998]");
        assert_eq!(client.call(QUERIES), expected);
        assert_eq!(node.log().matches(message).count(), earlier + 1);
    }
    wait::until("the cache is written again", || cache_file(&node));
    assert_eq!(client.call("FT.DROPINDEX i"), "OK");
    wait::until("the cache is deleted", || cache_file(&node).is_none().then_some(()));
}

#[test]
fn endless_search_delays_no_other_command_and_ends_with_its_client() {
    let cluster = start(1, 1, &[&NO_TIMEOUT[..], &["--standalone-timeout", "100000"]].concat());
    let client = &mut connect(&cluster, 0);
    fill(client, 50_000);
    assert_eq!(client.call(CREATE), "OK");
    client.wait_for("FT.SEARCH i * LIMIT 0 0", "[50000]");
    // Each row takes 600 passes over 30 kB, so that the aggregation has 900 GB to read.
    let steps = " FILTER 'strlen(upper($text)) > @n - 50000'".repeat(600);
    let endless = format!("FT.AGGREGATE i * PARAMS 2 text {}{steps}", "x".repeat(30_000));
    // These are more than the workers, so later rounds get one only if the earlier ones have ended.
    for round in 1..=6 {
        let mut searcher = connect(&cluster, 0);
        let id = searcher.call("CLIENT ID");
        searcher.send(&endless);
        wait::until("the aggregation has arrived", || {
            client.call(&format!("CLIENT LIST ID {id}")).contains("cmd=ft.aggregate").then_some(())
        });
        assert_eq!(client.call(&format!("HSET d:0 t round{round}; INCR n")), format!("0; {round}"));
        assert_eq!(count(client, &format!("round{round}|w1")), "[11040]");
        if round % 2 == 0 {
            assert_eq!(client.call(&format!("CLIENT KILL ID {id}")), "1");
        } else {
            drop(searcher);
            client.wait_for(&format!("CLIENT LIST ID {id}"), "");
        }
    }
}

#[test]
fn information_counts_the_writes_during_a_build() {
    let cluster = start(1, 1, &NO_TIMEOUT);
    let client = &mut connect(&cluster, 0);
    fill(client, 50_000);
    // Each build but the first starts while the writes of the previous index wait for their batch.
    for round in 0..20 {
        let create = format!("FT.CREATE i{round} PREFIX 1 new{round}: SCHEMA t TEXT");
        assert_eq!(client.call(&format!("{create}; HSET new{round}:a t x")), "OK; 1");
        let report = client.call(&format!("FT.INFO i{round}"));
        assert!(report.contains(" num_docs 1 "), "{report}");
        assert_eq!(client.call(&format!("FT.SEARCH i{round} y; HSET new{round}:b t x")), "[0]; 1");
    }
}

#[test]
fn indexes_with_nested_prefixes_see_their_writes() {
    let node = Node::start(&NO_TIMEOUT);
    let client = &mut Client::connect(node.address());
    let (prefixes, mut keys) = (["ab", "ad", "c", "a", "ac", "b"], Vec::new());
    for (round, new) in prefixes.iter().enumerate() {
        let create = format!("FT.CREATE {new} PREFIX 1 {new} SCHEMA t TEXT");
        assert_eq!(client.call(&create), "OK");
        wait_for_field(node.address(), "quoris_search_building_indexes", 0);
        for prefix in prefixes {
            keys.push(format!("{prefix}z{round}"));
            assert_eq!(client.call(&format!("HSET {prefix}z{round} t x")), "1");
        }
        for prefix in &prefixes[..=round] {
            let count = keys.iter().filter(|key| key.starts_with(prefix)).count();
            assert_eq!(
                client.call(&format!("FT.SEARCH {prefix} * LIMIT 0 0")),
                format!("[{count}]")
            );
        }
    }
}
