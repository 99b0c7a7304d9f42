//! RDB interoperability with redis-server 7.0.15 and 8.8 and valkey-server 9.1, in both directions.
//!
//! Each server writes random data of every type under several settings, so that all of its
//! encodings appear. The engine loads the file, and each compatible server then loads the engine's
//! snapshot. All must report the same contents for every key.

#[path = "../support/mod.rs"]
mod support;

mod contents;

use std::collections::BTreeMap;

use contents::{describe, fill};
use quoris_engine::snapshot::Loader;
use quoris_engine::{Engine, RdbError, Rng, Seeds};
use support::server::{Make, Server};
use support::session::Session;

/// Settings under which no, some, or nearly all collections use a compact encoding.
const SETTINGS: [&[&str]; 3] = [
    &[
        "--hash-max-listpack-entries",
        "0",
        "--zset-max-listpack-entries",
        "0",
        "--set-max-intset-entries",
        "0",
        "--list-max-listpack-size",
        "2",
        "--stream-node-max-entries",
        "3",
        "--rdbcompression",
        "no",
    ],
    &[],
    &[
        "--hash-max-listpack-entries",
        "5000",
        "--hash-max-listpack-value",
        "100000",
        "--zset-max-listpack-entries",
        "5000",
        "--zset-max-listpack-value",
        "100000",
        "--set-max-intset-entries",
        "5000",
        "--list-max-listpack-size",
        "-5",
    ],
];

fn assert_same(
    what: &str,
    expected: &BTreeMap<String, Vec<String>>,
    found: &BTreeMap<String, Vec<String>>,
) {
    assert!(expected.keys().eq(found.keys()), "{what}: the keys");
    for (key, expected) in expected {
        assert_eq!(expected, &found[key], "{what}: {key}");
    }
}

fn load(file: &[u8]) -> Result<Engine, RdbError> {
    let mut loader = Loader::of_file(Seeds { hash: [5; 16] });
    file.chunks(5003).try_for_each(|piece| loader.take(piece))?;
    loader.finish()
}

fn exchange(make: Make, fields_expire: bool) {
    for (nth, settings) in SETTINGS.iter().enumerate() {
        let mut rng = Rng::new(nth as u64 + 1);
        let Some(mut server) = Server::start(make, settings, None) else { return };
        fill(&mut rng, fields_expire, &mut |words| server.words(words));
        let expected = describe(fields_expire, &mut |words| server.words(words));
        let mut session = Session::new(1);
        session.engine = load(&server.save()).expect("a file of a real server");
        drop(server);
        let found = describe(fields_expire, &mut |words| session.words(words));
        assert_same(&format!("loaded from {make:?}, settings {nth}"), &expected, &found);
        let file = session.engine.snapshot();
        for reader in Make::ALL {
            if fields_expire && reader != make {
                continue;
            }
            let Some(mut server) = Server::start(reader, settings, Some(&file)) else { continue };
            let found = describe(fields_expire, &mut |words| server.words(words));
            assert_same(&format!("{make:?} to {reader:?}, settings {nth}"), &expected, &found);
        }
    }
}

#[test]
fn files_of_redis_7_0() {
    exchange(Make::Redis7, false);
}

#[test]
fn files_of_redis_8() {
    exchange(Make::Redis8, false);
}

#[test]
fn files_of_valkey_9() {
    exchange(Make::Valkey9, false);
}

#[test]
fn files_with_fields_that_expire() {
    exchange(Make::Redis8, true);
}
