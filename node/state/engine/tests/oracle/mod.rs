//! Differential tests against redis-server 7.0 and 8.8 and valkey-server 9.1: random request
//! sequences must get equal replies.
//!
//! Each command family has a grammar in `grammar/`. Its value space is small, so requests
//! constantly hit existing keys, wrong types and edge cases. The seed determines the sequence, the
//! protocol version and the encoding thresholds.
//!
//! Replies are compared after every request ([`compare`]). All keys are compared periodically, with
//! type, encoding, expiration time and contents. At the end, each side restores the other's `DUMP`
//! of every value ([`state`]). A failing sequence is shrunk until no request can be removed.
//!
//! ```sh
//! make oracle SEEDS=200                    # every family, seeds 1 to 200
//! make oracle SEEDS=1 FROM=77 FAMILY=sets SERVER=Redis8  # one sequence
//! ```
//!
//! Rules for specific servers are in the subdirectories of `grammar/`. Intentional differences are
//! listed in [`tolerances`].

#![allow(
    clippy::disallowed_methods,
    reason = "these tests drive real servers, which do not run on simulated time"
)]

mod compare;
mod grammar;
mod harness;
mod replication;
mod scripted;
mod sequence;
mod state;
mod streams;
mod tolerances;

use std::collections::BTreeSet;

use grammar::{Grammar, Request};
use harness::{Harness, Profile};
use quoris_engine::Rng;
use quoris_tests::seeds;
use scripted::wrap_in_script;

use crate::support::server::{Product, Server};

/// Number of requests per sequence.
const REQUESTS: usize = 200;
/// One in this many requests is sent through a script.
const SCRIPTED_ONE_IN: usize = 12;
/// Default number of sequences.
const SEEDS: u64 = 8;
/// Default number of sequences for the replication tests, each of which covers all families.
const REPLICATION_SEEDS: u64 = 2;
/// The command families that modify keys.
const FAMILIES: [&str; 12] = [
    "bitmaps",
    "geo",
    "hashes",
    "hyperloglogs",
    "keys",
    "lists",
    "scripts",
    "sets",
    "sorting",
    "sorted_sets",
    "streams",
    "strings",
];
/// Maximum number of failures to shrink and print.
const REPORTED_FAILURES_MAX: usize = 30;

fn read_rules_file(family: &str) -> Option<String> {
    let path = format!("{}/tests/oracle/grammar/{family}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).ok()
}

/// Builds the grammar for a server: the family's rules plus those specific to that server.
fn grammar(product: Product, family: &str) -> Grammar {
    let folders: &[&str] = match product {
        Product::Redis7 => &["redis_7"],
        Product::Redis8 => &["newer", "redis_8"],
        Product::Valkey9 => &["newer", "valkey_9"],
    };
    let server_rules =
        folders.iter().filter_map(|folder| read_rules_file(&format!("{folder}/{family}")));
    let shared_rules =
        ["common", family].map(|name| read_rules_file(name).expect("every family has its grammar"));
    let texts: Vec<String> = shared_rules.into_iter().chain(server_rules).collect();
    Grammar::parse(&texts.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Runs all seeds against the servers whose names contain the value of `SERVER`.
fn check_family(family: &str) {
    let server_filter = std::env::var("SERVER").unwrap_or_default();
    let mut products = Product::ALL.to_vec();
    products.retain(|product| format!("{product:?}").contains(&server_filter));
    assert!(!products.is_empty(), "SERVER={server_filter} matches none of {:?}", Product::ALL);
    let failed: Vec<String> = products
        .iter()
        .filter_map(|product| check_family_against(*product, family).err())
        .collect();
    assert!(failed.is_empty(), "{family}: {}", failed.join("; "));
}

/// Whether a mutated request adds another score to a key for lexicographic ranges, which would make
/// their results unspecified.
fn mixes_scores(request: &Request) -> bool {
    let [name, key, pairs @ ..] = &request[..] else { return false };
    name.eq_ignore_ascii_case(b"zadd")
        && matches!(&key[..], b"l1" | b"l2")
        && pairs.iter().step_by(2).any(|score| score != b"0")
}

/// Prints each distinct failure after shrinking it. The error lists the failing seeds.
fn check_family_against(product: Product, family: &str) -> Result<(), String> {
    // The smallest allowed value, so that tests reach the limit without using much memory.
    let settings = ["--proto-max-bulk-len", "1048576"];
    let server = Server::start(product, &settings, None);
    let mut harness = Harness::new(product, server);
    let grammar = grammar(product, family);
    // Failures are deduplicated by their last command and their text.
    let (mut reported, mut failed) = (BTreeSet::new(), Vec::new());
    for seed in seeds::range(1, SEEDS) {
        let (profile, mut rng) = (Profile::from_seed(seed), Rng::new(seed));
        let requests: Vec<Request> = (0..REQUESTS)
            .filter_map(|_| {
                let request = grammar.request("command", &mut rng);
                let is_scripted = rng.below(SCRIPTED_ONE_IN) == 0;
                if mixes_scores(&request) {
                    None
                } else if is_scripted && compare::may_be_scripted(&request) {
                    Some(wrap_in_script(request))
                } else {
                    Some(request)
                }
            })
            .collect();
        let Err(failure) = sequence::run(&mut harness, profile, &requests) else { continue };
        failed.push(seed);
        if reported.len() == REPORTED_FAILURES_MAX {
            continue;
        }
        let (shrunk, failure) = sequence::shrink(&mut harness, profile, requests, failure);
        let last_command =
            shrunk.last().expect("a failing sequence has a request")[0].to_ascii_lowercase();
        if reported.insert((last_command, failure.text.clone())) {
            let transcript = sequence::format_requests(&shrunk);
            eprintln!(
                "=== {family}, {product:?}, seed {seed}, {profile:?}\n{transcript}{}",
                failure.text
            );
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("{product:?} differs with seeds {failed:?}"))
    }
}

#[test]
fn bitmaps_match_redis() {
    check_family("bitmaps");
}

#[test]
fn functions_match_redis() {
    check_family("functions");
}

#[test]
fn geo_matches_redis() {
    check_family("geo");
}

#[test]
fn hashes_match_redis() {
    check_family("hashes");
}

#[test]
fn hyperloglogs_match_redis() {
    check_family("hyperloglogs");
}

#[test]
fn keys_match_redis() {
    check_family("keys");
}

#[test]
fn lists_match_redis() {
    check_family("lists");
}

#[test]
fn scripts_match_redis() {
    check_family("scripts");
}

#[test]
fn sets_match_redis() {
    check_family("sets");
}

#[test]
fn sorting_matches_redis() {
    check_family("sorting");
}

#[test]
fn sorted_sets_match_redis() {
    check_family("sorted_sets");
}

#[test]
fn streams_match_redis() {
    check_family("streams");
}

#[test]
fn strings_match_redis() {
    check_family("strings");
}

/// Replays the replication stream of `requests` on a real server. Returns a report of the shrunk
/// failure, if any.
fn replicate_and_shrink(
    harness: &mut Harness,
    name: &str,
    seed: u64,
    requests: Vec<Request>,
    propagated: &mut BTreeSet<String>,
) -> Option<String> {
    let profile = Profile::from_seed(seed);
    let failure = replication::run(harness, profile, &requests, propagated).err()?;
    let mut rerun = |harness: &mut Harness, subset: &[Request]| {
        replication::run(harness, profile, subset, propagated)
    };
    let (shrunk, failure) = sequence::shrink_with(harness, requests, failure, &mut rerun);
    Some(format!(
        "=== {name}, seed {seed}, {profile:?}\n{}{}",
        sequence::format_requests(&shrunk),
        failure.text
    ))
}

/// The most seeds that are added to those requested until every command has been propagated.
const COVERAGE_SEEDS_MAX: u64 = 200;

/// Tests replication with requests from every family's grammar and from every command spec.
fn check_replication(product: Product) {
    // A replica must accept any value that its master holds, which can exceed a client's limit.
    let settings = ["--proto-max-bulk-len", "16777216"];
    let server = Server::start(product, &settings, None);
    let mut harness = Harness::new(product, server);
    let (mut propagated, mut failed) = (BTreeSet::new(), Vec::new());
    let seeds = seeds::range(1, REPLICATION_SEEDS);
    for seed in seeds.clone() {
        for family in FAMILIES {
            let (grammar, mut rng) = (grammar(product, family), Rng::new(seed));
            let requests = (0..REQUESTS).map(|_| grammar.request("command", &mut rng)).collect();
            failed.extend(replicate_and_shrink(
                &mut harness,
                family,
                seed,
                requests,
                &mut propagated,
            ));
        }
    }
    let mut all_commands = BTreeSet::new();
    // A small number of sequences does not cover every command.
    let is_thorough = seeds::count("SEEDS", REPLICATION_SEEDS) >= 20;
    for seed in seeds.start..seeds.end + if is_thorough { COVERAGE_SEEDS_MAX } else { 0 } {
        if !seeds.contains(&seed) && all_commands.is_subset(&propagated) {
            break;
        }
        let (requests, names) =
            replication::requests_for_all_writes(&harness, 10 * REQUESTS, &mut Rng::new(seed));
        all_commands = names;
        failed.extend(replicate_and_shrink(
            &mut harness,
            "all commands",
            seed,
            requests,
            &mut propagated,
        ));
    }
    failed.truncate(REPORTED_FAILURES_MAX);
    assert!(failed.is_empty(), "{product:?}: {} fail\n{}", failed.len(), failed.join("\n"));
    let never_propagated: Vec<&String> = all_commands.difference(&propagated).collect();
    assert!(
        never_propagated.is_empty() || !is_thorough,
        "these commands were never propagated: {never_propagated:?}"
    );
}

#[test]
fn replicates_to_redis_7() {
    check_replication(Product::Redis7);
}

#[test]
fn replicates_to_redis_8() {
    check_replication(Product::Redis8);
}

#[test]
fn replicates_to_valkey() {
    check_replication(Product::Valkey9);
}

#[test]
fn replica_keeps_the_ttl_of_a_list_that_is_moved_onto_itself() {
    let mut harness = Harness::new(Product::Redis7, Server::start(Product::Redis7, &[], None));
    let requests = ["rpush l a", "expireat l 99999999999", "lmovem l l LEFT RIGHT COUNT 1 BULK"]
        .map(|line| line.split(' ').map(Vec::from).collect());
    let failure =
        replicate_and_shrink(&mut harness, "lmovem", 1, requests.into(), &mut BTreeSet::new());
    assert_eq!(failure, None);
}
