//! RDB interoperability with redis-server 7.0 and 8.8 and valkey-server 9.1, in both directions.
//!
//! Each server writes random data of every type under several settings, so that all of its
//! encodings appear. The engine loads the file, and each compatible server then loads the engine's
//! snapshot. All must report the same contents for every key.

mod contents;

use std::collections::BTreeMap;

use contents::{describe, fill};
use quoris_engine::snapshot::Loader;
use quoris_engine::{Engine, RdbError, Rng, Seeds};

use crate::support::server::{Product, Server};
use crate::support::session::Session;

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
    context: &str,
    expected: &BTreeMap<String, Vec<String>>,
    actual: &BTreeMap<String, Vec<String>>,
) {
    assert!(expected.keys().eq(actual.keys()), "{context}: the keys differ");
    for (key, expected) in expected {
        assert_eq!(expected, &actual[key], "{context}: {key}");
    }
}

fn load(file: &[u8]) -> Result<Engine, RdbError> {
    let mut loader = Loader::for_rdb_file(Seeds { hash: [5; 16] });
    file.chunks(5003).try_for_each(|chunk| loader.push(chunk))?;
    loader.finish()
}

fn check_round_trip(product: Product, fields_expire: bool) {
    for (index, settings) in SETTINGS.iter().enumerate() {
        let mut rng = Rng::new(index as u64 + 1);
        let mut server = Server::start(product, settings, None);
        fill(&mut rng, fields_expire, &mut |args| server.call(args));
        let expected = describe(fields_expire, &mut |args| server.call(args));
        let mut session = Session::new(1);
        session.engine = load(&server.save()).expect("the server's RDB file should load");
        drop(server);
        let actual = describe(fields_expire, &mut |args| session.call(args));
        assert_same(&format!("loaded from {product:?}, settings {index}"), &expected, &actual);
        let file = session.engine.snapshot();
        for reader in Product::ALL {
            if fields_expire && reader != product {
                continue;
            }
            let mut server = Server::start(reader, settings, Some(&file));
            let actual = describe(fields_expire, &mut |args| server.call(args));
            assert_same(
                &format!("{product:?} to {reader:?}, settings {index}"),
                &expected,
                &actual,
            );
        }
    }
}

#[test]
fn rdb_round_trips_with_redis_7_0() {
    check_round_trip(Product::Redis7, false);
}

#[test]
fn rdb_round_trips_with_redis_8() {
    check_round_trip(Product::Redis8, false);
}

#[test]
fn rdb_round_trips_with_valkey_9() {
    check_round_trip(Product::Valkey9, false);
}

#[test]
fn rdb_round_trips_with_field_expiration() {
    check_round_trip(Product::Redis8, true);
}
