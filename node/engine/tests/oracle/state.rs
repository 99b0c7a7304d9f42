//! Compares the state of both sides: the type, encoding, expiration time and contents of every key.
//! Also checks that each side can restore the other's `DUMP` payloads.

use std::ops::RangeInclusive;

use super::compare::{
    equate_encodings, mask_hll_cache, normalize_scores, sort_pairs, sort_recursively,
};
use super::grammar::Request;
use super::pair::Pair;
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

fn make_request(words: &[&[u8]]) -> Request {
    words.iter().map(|arg| arg.to_vec()).collect()
}

/// Compares all keys and describes the first difference.
pub fn compare(pair: &mut Pair) -> Result<(), String> {
    let product = pair.product;
    let normalize = |reply| reply;
    for_each_key(pair, &mut |pair, key| {
        compare_key(pair, product, key, normalize).and_then(|()| compare_encoding(pair, key))
    })
}

/// Like [`compare`], but ignores encodings, the stream fields of newer releases, and consumer group
/// lag, which releases compute differently.
pub fn compare_values(pair: &mut Pair) -> Result<(), String> {
    for_each_key(pair, &mut |pair, key| compare_key(pair, Product::Redis7, key, without_lag))
}

fn without_lag(reply: Reply) -> Reply {
    let Reply::Array(elements) = reply else { return reply };
    let is_lag = |index: usize| matches!(&elements[index], Reply::Bulk(name) if name == b"lag");
    let kept =
        (0..elements.len()).filter(|index| !is_lag(*index) && (*index == 0 || !is_lag(*index - 1)));
    Reply::Array(kept.map(|index| without_lag(elements[index].clone())).collect())
}

/// Compares one key on both sides.
type Compare<'a> = dyn FnMut(&mut Pair, &[u8]) -> Result<(), String> + 'a;

fn for_each_key(pair: &mut Pair, compare: &mut Compare<'_>) -> Result<(), String> {
    for db in DATABASES {
        pair.select(db);
        let result = keys(pair).and_then(|keys| keys.iter().try_for_each(|key| compare(pair, key)));
        pair.select(0);
        result.map_err(|text| format!("database {db}: {text}"))?;
    }
    Ok(())
}

/// Restores each side's `DUMP` payloads on the other side and compares the results.
pub fn check_dump_restore(pair: &mut Pair) -> Result<(), String> {
    for key in keys(pair)? {
        let result = restore_on_server(pair, &key).and_then(|()| restore_on_engine(pair, &key));
        pair.select(0);
        result?;
    }
    check_function_dump_restore(pair)
}

/// Restores each side's `FUNCTION DUMP` on the other side.
fn check_function_dump_restore(pair: &mut Pair) -> Result<(), String> {
    let (dump, list) =
        (make_request(&[b"FUNCTION", b"DUMP"]), make_request(&[b"FUNCTION", b"LIST"]));
    let (actual, expected) =
        (bulk(pair.call_engine(&dump), "the engine's DUMP")?, pair.call_server(&dump));
    let expected = bulk(expected, "the server's DUMP")?;
    let restore = |payload: &[u8]| make_request(&[b"FUNCTION", b"RESTORE", payload, b"FLUSH"]);
    let restored = (pair.call_engine(&restore(&expected)), pair.call_server(&restore(&actual)));
    check_equal("FUNCTION RESTORE", &restored.0, &restored.1)?;
    check_equal(
        "the functions",
        &sort_recursively(pair.call_engine(&list)),
        &sort_recursively(pair.call_server(&list)),
    )
}

/// The keys of the selected database.
fn keys(pair: &mut Pair) -> Result<Vec<Vec<u8>>, String> {
    let request = make_request(&[b"KEYS", b"*"]);
    let (actual, expected) =
        (pair.call_engine(&request).sorted(), pair.call_server(&request).sorted());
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
    pair: &mut Pair,
    product: Product,
    key: &[u8],
    normalize: fn(Reply) -> Reply,
) -> Result<(), String> {
    let name = quote(key);
    let kind = make_request(&[b"TYPE", key]);
    let (actual, expected) = (pair.call_engine(&kind), pair.call_server(&kind));
    check_equal(&format!("the type of {name}"), &actual, &expected)?;
    let kind = kind_of(&expected);
    let actual = contents(product, &kind, key, |request| pair.call_engine(request));
    let expected = contents(product, &kind, key, |request| pair.call_server(request));
    check_equal(&format!("the contents of {name}"), &normalize(actual), &normalize(expected))?;
    let expiry = make_request(&[b"PEXPIRETIME", key]);
    match (pair.call_engine(&expiry), pair.call_server(&expiry)) {
        (Reply::Integer(actual), Reply::Integer(expected))
            if pair.is_close(actual, expected) && (actual > 0) == (expected > 0) =>
        {
            Ok(())
        }
        (actual, expected) => check_equal(&format!("the expiry of {name}"), &actual, &expected),
    }
}

fn compare_encoding(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let kind = kind_of(&pair.call_server(&make_request(&[b"TYPE", key])));
    // In Redis, `PFCOUNT` writes the value and makes it `raw`. In Quoris it does not.
    let may_be_converted = pair.has_run_sort && kind == "zset";
    let is_hyperloglog = kind == "string"
        && matches!(pair.call_engine(&make_request(&[b"GET", key])), Reply::Bulk(text) if text.starts_with(b"HYLL"));
    let encoding = make_request(&[b"OBJECT", b"ENCODING", key]);
    let (actual, expected) =
        equate_encodings(pair.product, pair.call_engine(&encoding), pair.call_server(&encoding));
    let actual = if is_hyperloglog || may_be_converted { expected.clone() } else { actual };
    check_equal(&format!("the encoding of {}", quote(key)), &actual, &expected)
}

fn kind_of(reply: &Reply) -> String {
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

fn bulk(reply: Reply, what: &str) -> Result<Vec<u8>, String> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        other => Err(format!("{what} returned {}", other.render())),
    }
}

/// Restores the engine's payload on the real server.
fn restore_on_server(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let payload = bulk(pair.call_engine(&make_request(&[b"DUMP", key])), "the engine's DUMP")?;
    let payload =
        if pair.product == Product::Redis7 { to_redis_7_0_format(payload) } else { Some(payload) };
    let Some(payload) = payload else { return Ok(()) };
    // Valkey has its own format for field TTLs and does not accept Redis's.
    let is_known = pair.product != Product::Valkey9 || !HASH_WITH_TTL_TYPES.contains(&payload[0]);
    if !is_known || payload.len() > REQUEST_BYTES_MAX {
        return Ok(());
    }
    let kind = kind_of(&pair.call_server(&make_request(&[b"TYPE", key])));
    let expected = contents(pair.product, &kind, key, |request| pair.call_server(request));
    pair.select(SCRATCH_DB);
    let reply = pair.call_server(&make_request(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!(
            "the server rejected the engine's DUMP of {}: {reply:?}: {payload}",
            quote(key)
        ));
    }
    let restored = contents(pair.product, &kind, key, |request| pair.call_server(request));
    pair.select(0);
    check_equal(
        &format!("the engine's DUMP of {}, restored on the server", quote(key)),
        &expected,
        &restored,
    )
}

/// Restores the real server's payload on the engine.
fn restore_on_engine(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let payload = bulk(pair.call_server(&make_request(&[b"DUMP", key])), "the server's DUMP")?;
    let kind = kind_of(&pair.call_engine(&make_request(&[b"TYPE", key])));
    let expected = contents(pair.product, &kind, key, |request| pair.call_engine(request));
    pair.select(SCRATCH_DB);
    let reply = pair.call_engine(&make_request(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!(
            "the engine rejected the server's DUMP of {}: {reply:?}: {payload}",
            quote(key)
        ));
    }
    let restored = contents(pair.product, &kind, key, |request| pair.call_engine(request));
    check_equal(
        &format!("the server's DUMP of {}, restored on the engine", quote(key)),
        &restored,
        &expected,
    )?;
    pair.select(0);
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
