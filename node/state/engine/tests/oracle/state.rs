//! Compares the state of the engine and the real server: the type, encoding, expiration time and
//! contents of every key. Also checks that each side can restore the other's `DUMP` payloads.

use std::ops::RangeInclusive;

use super::compare::{
    equate_encodings, mask_hll_cache, normalize_scores, sort_pairs, sort_recursively,
};
use super::grammar::Request;
use super::harness::Harness;
use super::streams::normalize_info;
use crate::support::payload::{FOOTER_BYTES, with_footer};
use crate::support::reply::{Reply, quote};
use crate::support::server::Product;

/// The databases that requests can write to.
pub const DATABASES: [u16; 4] = [0, 1, 2, 15];
/// The RDB types that Redis 7.4 introduced for hashes with field TTLs.
const HASH_WITH_TTL_TYPES: RangeInclusive<u8> = 24..=25;
/// The database into which payloads are restored.
const SCRATCH_DB: u16 = 9;
/// The real server rejects longer arguments.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

fn make_request(args: &[&[u8]]) -> Request {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// Compares all keys and describes the first difference.
pub fn compare(harness: &mut Harness) -> Result<(), String> {
    let product = harness.product;
    let normalize = |reply| reply;
    for_each_key(harness, &mut |harness, key| {
        compare_key(harness, product, key, normalize).and_then(|()| compare_encoding(harness, key))
    })
}

/// Like [`compare`], but ignores encodings, the stream fields of newer releases, and consumer group
/// lag, which releases compute differently. The blocks of a stream can differ too, because
/// approximate trimming is propagated as exact trimming.
pub fn compare_values(harness: &mut Harness) -> Result<(), String> {
    for_each_key(harness, &mut |harness, key| {
        compare_key(harness, Product::Redis7, key, without_local_fields)
    })
}

fn without_local_fields(reply: Reply) -> Reply {
    let is_local = |name: &Reply| matches!(name, Reply::Bulk(name) if name == b"lag" || name == b"radix-tree-keys");
    match reply {
        Reply::Map(pairs) => {
            let kept = pairs.into_iter().filter(|(name, _)| !is_local(name));
            Reply::Map(kept.map(|(name, value)| (name, without_local_fields(value))).collect())
        }
        Reply::Array(elements) => {
            let is_kept =
                |index: &usize| !elements[index.saturating_sub(1)..=*index].iter().any(is_local);
            let kept = (0..elements.len()).filter(is_kept);
            Reply::Array(kept.map(|index| without_local_fields(elements[index].clone())).collect())
        }
        other => other,
    }
}

/// Compares one key on both sides.
type Compare<'a> = dyn FnMut(&mut Harness, &[u8]) -> Result<(), String> + 'a;

fn for_each_key(harness: &mut Harness, compare: &mut Compare<'_>) -> Result<(), String> {
    for db in DATABASES {
        harness.select(db);
        let result = compared_keys(harness)
            .and_then(|keys| keys.iter().try_for_each(|key| compare(harness, key)));
        harness.select(0);
        result.map_err(|text| format!("database {db}: {text}"))?;
    }
    Ok(())
}

/// Restores each side's `DUMP` payloads on the other side and compares the results.
pub fn check_dump_restore(harness: &mut Harness) -> Result<(), String> {
    for key in compared_keys(harness)? {
        let result =
            restore_on_server(harness, &key).and_then(|()| restore_on_engine(harness, &key));
        harness.select(0);
        result?;
    }
    check_function_dump_restore(harness)
}

/// Restores each side's `FUNCTION DUMP` on the other side.
fn check_function_dump_restore(harness: &mut Harness) -> Result<(), String> {
    let (dump, list) =
        (make_request(&[b"FUNCTION", b"DUMP"]), make_request(&[b"FUNCTION", b"LIST"]));
    let (actual, expected) =
        (expect_bulk(harness.call_engine(&dump), "the engine's DUMP")?, harness.call_server(&dump));
    let expected = expect_bulk(expected, "the server's DUMP")?;
    let restore = |payload: &[u8]| make_request(&[b"FUNCTION", b"RESTORE", payload, b"FLUSH"]);
    let restored =
        (harness.call_engine(&restore(&expected)), harness.call_server(&restore(&actual)));
    check_equal("FUNCTION RESTORE", &restored.0, &restored.1)?;
    check_equal(
        "the functions",
        &sort_recursively(harness.call_engine(&list)),
        &sort_recursively(harness.call_server(&list)),
    )
}

/// Returns the keys of the selected database, or an error if the two sides differ.
fn compared_keys(harness: &mut Harness) -> Result<Vec<Vec<u8>>, String> {
    let request = make_request(&[b"KEYS", b"*"]);
    let (actual, expected) =
        (harness.call_engine(&request).sorted(), harness.call_server(&request).sorted());
    check_equal("the keys", &actual, &expected)?;
    let Reply::Array(keys) = expected else { panic!("KEYS returns an array") };
    Ok(keys
        .into_iter()
        .map(|key| match key {
            Reply::Bulk(bytes) => bytes,
            other => panic!("a key is a string, not {other:?}"),
        })
        .collect())
}

fn compare_key(
    harness: &mut Harness,
    product: Product,
    key: &[u8],
    normalize: fn(Reply) -> Reply,
) -> Result<(), String> {
    let name = quote(key);
    let kind = make_request(&[b"TYPE", key]);
    let (actual, expected) = (harness.call_engine(&kind), harness.call_server(&kind));
    check_equal(&format!("the type of {name}"), &actual, &expected)?;
    let kind = type_name(&expected);
    let actual = contents(product, &kind, key, |request| harness.call_engine(request));
    let expected = contents(product, &kind, key, |request| harness.call_server(request));
    check_equal(&format!("the contents of {name}"), &normalize(actual), &normalize(expected))?;
    let expiry = make_request(&[b"PEXPIRETIME", key]);
    match (harness.call_engine(&expiry), harness.call_server(&expiry)) {
        (Reply::Integer(actual), Reply::Integer(expected))
            if harness.is_within_clock_drift(actual, expected)
                && (actual > 0) == (expected > 0) =>
        {
            Ok(())
        }
        (actual, expected) => check_equal(&format!("the expiry of {name}"), &actual, &expected),
    }
}

fn compare_encoding(harness: &mut Harness, key: &[u8]) -> Result<(), String> {
    let kind = type_name(&harness.call_server(&make_request(&[b"TYPE", key])));
    // `SORT` converts a sorted set in Redis, and `PFCOUNT` writes the value and makes it `raw`.
    // Quoris does neither.
    let may_be_converted = harness.has_run_sort && kind == "zset";
    let is_hyperloglog = kind == "string"
        && matches!(harness.call_engine(&make_request(&[b"GET", key])), Reply::Bulk(text) if text.starts_with(b"HYLL"));
    let encoding = make_request(&[b"OBJECT", b"ENCODING", key]);
    let (actual, expected) = equate_encodings(
        harness.product,
        harness.call_engine(&encoding),
        harness.call_server(&encoding),
    );
    let actual = if is_hyperloglog || may_be_converted { expected.clone() } else { actual };
    check_equal(&format!("the encoding of {}", quote(key)), &actual, &expected)
}

fn type_name(reply: &Reply) -> String {
    let Reply::Simple(kind) = reply else { panic!("TYPE returns a simple string, not {reply:?}") };
    kind.clone()
}

/// Returns the normalized contents of a value.
fn contents(
    product: Product,
    kind: &str,
    key: &[u8],
    mut call: impl FnMut(&Request) -> Reply,
) -> Reply {
    match kind {
        "string" => mask_hll_cache(call(&make_request(&[b"GET", key]))),
        "list" => call(&make_request(&[b"LRANGE", key, b"0", b"-1"])),
        "set" => call(&make_request(&[b"SMEMBERS", key])).sorted(),
        "hash" => sort_pairs(call(&make_request(&[b"HGETALL", key]))),
        "zset" => {
            normalize_scores(call(&make_request(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])))
        }
        "stream" => normalize_info(
            product,
            call(&make_request(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])),
        ),
        other => panic!("unknown type {other}"),
    }
}

fn check_equal(what: &str, actual: &Reply, expected: &Reply) -> Result<(), String> {
    if actual == expected {
        return Ok(());
    }
    Err(format!("{what}\n--- engine\n{}--- server\n{}", actual.render(), expected.render()))
}

fn expect_bulk(reply: Reply, what: &str) -> Result<Vec<u8>, String> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        other => Err(format!("{what} returned {}", other.render())),
    }
}

/// Restores the engine's payload on the real server.
fn restore_on_server(harness: &mut Harness, key: &[u8]) -> Result<(), String> {
    let payload =
        expect_bulk(harness.call_engine(&make_request(&[b"DUMP", key])), "the engine's DUMP")?;
    let payload = if harness.product == Product::Redis7 {
        to_redis_7_0_format(payload)
    } else {
        Some(payload)
    };
    let Some(payload) = payload else { return Ok(()) };
    // Valkey has its own format for field TTLs and does not accept Redis's.
    let is_known =
        harness.product != Product::Valkey9 || !HASH_WITH_TTL_TYPES.contains(&payload[0]);
    if !is_known || payload.len() > REQUEST_BYTES_MAX {
        return Ok(());
    }
    let kind = type_name(&harness.call_server(&make_request(&[b"TYPE", key])));
    let expected = contents(harness.product, &kind, key, |request| harness.call_server(request));
    harness.select(SCRATCH_DB);
    let reply = harness.call_server(&make_request(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!(
            "the server rejected the engine's DUMP of {}: {reply:?}: {payload}",
            quote(key)
        ));
    }
    let restored = contents(harness.product, &kind, key, |request| harness.call_server(request));
    harness.select(0);
    check_equal(
        &format!("the engine's DUMP of {}, restored on the server", quote(key)),
        &expected,
        &restored,
    )
}

/// Restores the real server's payload on the engine.
fn restore_on_engine(harness: &mut Harness, key: &[u8]) -> Result<(), String> {
    let payload =
        expect_bulk(harness.call_server(&make_request(&[b"DUMP", key])), "the server's DUMP")?;
    let kind = type_name(&harness.call_engine(&make_request(&[b"TYPE", key])));
    let expected = contents(harness.product, &kind, key, |request| harness.call_engine(request));
    harness.select(SCRATCH_DB);
    let reply = harness.call_engine(&make_request(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!(
            "the engine rejected the server's DUMP of {}: {reply:?}: {payload}",
            quote(key)
        ));
    }
    let restored = contents(harness.product, &kind, key, |request| harness.call_engine(request));
    check_equal(
        &format!("the server's DUMP of {}, restored on the engine", quote(key)),
        &restored,
        &expected,
    )?;
    harness.select(0);
    Ok(())
}

/// Relabels a payload with the RDB version of Redis 7.0. Returns `None` if it uses a type added in
/// 7.2.
fn to_redis_7_0_format(mut payload: Vec<u8>) -> Option<Vec<u8>> {
    const STREAM_OF_7_0: u8 = 19;
    if payload[0] > STREAM_OF_7_0 {
        return None;
    }
    payload.truncate(payload.len() - FOOTER_BYTES);
    Some(with_footer(payload, 10))
}
