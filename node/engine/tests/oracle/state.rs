//! Compares the state of both sides: the type, encoding, expiration time and contents of every key.
//! Also checks that each side can restore the other's `DUMP` payloads.

use std::ops::RangeInclusive;

use super::compare::{encodings, mask_hll_cache, normalize_scores, paired, unordered};
use super::grammar::Request;
use super::pair::Pair;
use super::streams::normalize_info;
use crate::support::payload::{FOOTER_BYTES, with_footer};
use crate::support::reply::{Reply, quote};
use crate::support::server::Product;

/// The databases that requests can write to.
pub const DATABASES: [u16; 4] = [0, 1, 2, 15];
/// The RDB types that Redis 7.4 introduced for hashes with field TTLs.
const HASHES_OF_7_4: RangeInclusive<u8> = 24..=25;
/// The database into which payloads are restored.
const SCRATCH: u16 = 9;
/// The real server rejects longer arguments.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

fn words(words: &[&[u8]]) -> Request {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Compares all keys and describes the first difference.
pub fn compare(pair: &mut Pair) -> Result<(), String> {
    let product = pair.product;
    let normalize = |reply| reply;
    for_each_key(pair, &mut |pair, key| {
        compare_key(pair, product, key, normalize).and_then(|()| encoding(pair, key))
    })
}

/// Like [`compare`], but ignores encodings, the stream fields of newer releases, and consumer group
/// lag, which releases compute differently.
pub fn compare_values(pair: &mut Pair) -> Result<(), String> {
    for_each_key(pair, &mut |pair, key| compare_key(pair, Product::Redis7, key, without_lag))
}

fn without_lag(reply: Reply) -> Reply {
    let Reply::Array(all) = reply else { return reply };
    let is_lag = |at: usize| matches!(&all[at], Reply::Bulk(name) if name == b"lag");
    let kept = (0..all.len()).filter(|at| !is_lag(*at) && (*at == 0 || !is_lag(*at - 1)));
    Reply::Array(kept.map(|at| without_lag(all[at].clone())).collect())
}

/// Compares one key on both sides.
type Compare<'a> = dyn FnMut(&mut Pair, &[u8]) -> Result<(), String> + 'a;

fn for_each_key(pair: &mut Pair, compare: &mut Compare<'_>) -> Result<(), String> {
    for db in DATABASES {
        pair.select(db);
        let outcome =
            keys(pair).and_then(|keys| keys.iter().try_for_each(|key| compare(pair, key)));
        pair.select(0);
        outcome.map_err(|text| format!("database {db}: {text}"))?;
    }
    Ok(())
}

/// Restores each side's `DUMP` payloads on the other side and compares the results.
pub fn exchange(pair: &mut Pair) -> Result<(), String> {
    for key in keys(pair)? {
        let outcome = restore_on_server(pair, &key).and_then(|()| restore_on_engine(pair, &key));
        pair.select(0);
        outcome?;
    }
    exchange_functions(pair)
}

/// Restores each side's `FUNCTION DUMP` on the other side.
fn exchange_functions(pair: &mut Pair) -> Result<(), String> {
    let (dump, list) = (words(&[b"FUNCTION", b"DUMP"]), words(&[b"FUNCTION", b"LIST"]));
    let (ours, theirs) = (bulk(pair.ours(&dump), "our DUMP")?, pair.theirs(&dump));
    let theirs = bulk(theirs, "their DUMP")?;
    let restore = |payload: &[u8]| words(&[b"FUNCTION", b"RESTORE", payload, b"FLUSH"]);
    let restored = (pair.ours(&restore(&theirs)), pair.theirs(&restore(&ours)));
    same("FUNCTION RESTORE", &restored.0, &restored.1)?;
    same("the functions", &unordered(pair.ours(&list)), &unordered(pair.theirs(&list)))
}

/// The keys of the selected database.
fn keys(pair: &mut Pair) -> Result<Vec<Vec<u8>>, String> {
    let all = words(&[b"KEYS", b"*"]);
    let (ours, theirs) = (pair.ours(&all).sorted(), pair.theirs(&all).sorted());
    same("the keys", &ours, &theirs)?;
    let Reply::Array(keys) = theirs else { panic!("KEYS returns an array") };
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
    let kind = words(&[b"TYPE", key]);
    let (ours, theirs) = (pair.ours(&kind), pair.theirs(&kind));
    same(&format!("the type of {name}"), &ours, &theirs)?;
    let kind = kind_of(&theirs);
    let ours = contents(product, &kind, key, |request| pair.ours(request));
    let theirs = contents(product, &kind, key, |request| pair.theirs(request));
    same(&format!("the contents of {name}"), &normalize(ours), &normalize(theirs))?;
    let expiry = words(&[b"PEXPIRETIME", key]);
    match (pair.ours(&expiry), pair.theirs(&expiry)) {
        (Reply::Integer(ours), Reply::Integer(theirs))
            if pair.is_close(ours, theirs) && (ours > 0) == (theirs > 0) =>
        {
            Ok(())
        }
        (ours, theirs) => same(&format!("the expiry of {name}"), &ours, &theirs),
    }
}

fn encoding(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let kind = kind_of(&pair.theirs(&words(&[b"TYPE", key])));
    // In Redis, `PFCOUNT` writes the value and makes it `raw`. In Quoris it does not.
    let sorted = pair.sorted && kind == "zset";
    let counted = kind == "string"
        && matches!(pair.ours(&words(&[b"GET", key])), Reply::Bulk(text) if text.starts_with(b"HYLL"));
    let encoding = words(&[b"OBJECT", b"ENCODING", key]);
    let (ours, theirs) = encodings(pair.product, pair.ours(&encoding), pair.theirs(&encoding));
    let ours = if counted || sorted { theirs.clone() } else { ours };
    same(&format!("the encoding of {}", quote(key)), &ours, &theirs)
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
    mut ask: impl FnMut(&Request) -> Reply,
) -> Reply {
    match kind {
        "string" => mask_hll_cache(ask(&words(&[b"GET", key]))),
        "list" => ask(&words(&[b"LRANGE", key, b"0", b"-1"])),
        "set" => ask(&words(&[b"SMEMBERS", key])).sorted(),
        "hash" => paired(ask(&words(&[b"HGETALL", key]))),
        "zset" => normalize_scores(ask(&words(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]))),
        "stream" => normalize_info(
            product,
            ask(&words(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])),
        ),
        other => panic!("unknown type {other}"),
    }
}

fn same(what: &str, ours: &Reply, theirs: &Reply) -> Result<(), String> {
    if ours == theirs {
        return Ok(());
    }
    Err(format!("{what}\n--- ours\n{}--- theirs\n{}", ours.render(), theirs.render()))
}

fn bulk(reply: Reply, what: &str) -> Result<Vec<u8>, String> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        other => Err(format!("{what} returned {}", other.render())),
    }
}

/// Restores the engine's payload on the real server.
fn restore_on_server(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let payload = bulk(pair.ours(&words(&[b"DUMP", key])), "our DUMP")?;
    let payload = if pair.product == Product::Redis7 { as_of_7_0(payload) } else { Some(payload) };
    let Some(payload) = payload else { return Ok(()) };
    // Valkey has its own format for field TTLs and does not accept Redis's.
    let is_known = pair.product != Product::Valkey9 || !HASHES_OF_7_4.contains(&payload[0]);
    if !is_known || payload.len() > REQUEST_BYTES_MAX {
        return Ok(());
    }
    let kind = kind_of(&pair.theirs(&words(&[b"TYPE", key])));
    let expected = contents(pair.product, &kind, key, |request| pair.theirs(request));
    pair.select(SCRATCH);
    let reply = pair.theirs(&words(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!("our DUMP of {} is refused: {reply:?}: {payload}", quote(key)));
    }
    let found = contents(pair.product, &kind, key, |request| pair.theirs(request));
    pair.select(0);
    same(&format!("our DUMP of {}, loaded there", quote(key)), &expected, &found)
}

/// Restores the real server's payload on the engine.
fn restore_on_engine(pair: &mut Pair, key: &[u8]) -> Result<(), String> {
    let payload = bulk(pair.theirs(&words(&[b"DUMP", key])), "their DUMP")?;
    let kind = kind_of(&pair.ours(&words(&[b"TYPE", key])));
    let expected = contents(pair.product, &kind, key, |request| pair.ours(request));
    pair.select(SCRATCH);
    let reply = pair.ours(&words(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]));
    if reply != Reply::Simple("OK".into()) {
        let payload = quote(&payload);
        return Err(format!("their DUMP of {} is refused: {reply:?}: {payload}", quote(key)));
    }
    let found = contents(pair.product, &kind, key, |request| pair.ours(request));
    same(&format!("their DUMP of {}, loaded here", quote(key)), &found, &expected)?;
    pair.select(0);
    Ok(())
}

/// Relabels a payload with the RDB version of Redis 7.0. Returns `None` if it uses a type added in
/// 7.2.
fn as_of_7_0(mut payload: Vec<u8>) -> Option<Vec<u8>> {
    const STREAM_OF_7_0: u8 = 19;
    if payload[0] > STREAM_OF_7_0 {
        return None;
    }
    payload.truncate(payload.len() - FOOTER_BYTES);
    Some(with_footer(payload, 10))
}
