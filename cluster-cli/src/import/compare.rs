//! Compares values on the source server and on the target cluster through ordinary read commands.

use std::collections::BTreeMap;

use quoris_resp::{Reply, encode_command};

use super::{
    difference::{contrast, describe, describe_bytes},
    info::fetch_info,
    key_types::{BITMAP_TYPE, BLOOM_TYPE, JSON_TYPE, SUGGESTIONS_TYPE},
    source::COMMAND_TIMEOUT,
};
use crate::{
    args::selection::{DbKey, Selection},
    connect::{Connection, ReplyExt as _},
    error::CliResult,
    writer::{Request, Writer},
};

/// The number of random keys sampled per database.
const SAMPLE_SIZE: usize = 500;
/// In a sample, larger collections are compared by length only.
pub const SAMPLED_ELEMENTS_MAX: i64 = 10_000;
/// The items of a Bloom filter are spread evenly, so its start shows most differences.
const FILTER_BYTES_MAX: usize = 16 << 20;

/// For each type: its name, the command that counts its elements, and the one that reads them.
const READ_COMMANDS: [(&str, &str, &[&str]); 10] = [
    ("string", "STRLEN", &["GET"]),
    ("list", "LLEN", &["LRANGE", "0", "-1"]),
    ("hash", "HLEN", &["HGETALL"]),
    ("set", "SCARD", &["SMEMBERS"]),
    ("zset", "ZCARD", &["ZRANGE", "0", "-1", "WITHSCORES"]),
    ("stream", "XLEN", &["XRANGE", "-", "+"]),
    (JSON_TYPE, "JSON.TYPE", &["JSON.GET"]),
    (BLOOM_TYPE, "BF.CARD", &["BF.SCANDUMP", "0"]),
    (SUGGESTIONS_TYPE, "FT.SUGLEN", &["FT.SUGGET", "", "WITHSCORES", "WITHPAYLOADS", "MAX"]),
    (BITMAP_TYPE, "BITCOUNT", &[]),
];

#[derive(Debug, Default)]
pub struct CompareResult {
    /// The number of equal keys.
    pub equal: u64,
    /// For each other key, how it differs.
    pub differing: BTreeMap<DbKey, String>,
}

/// Returns distinct random keys of a database, which stays selected.
pub async fn sample_keys(server: &mut Connection, db: u16) -> CliResult<Vec<Vec<u8>>> {
    server.call(&["SELECT", &db.to_string()]).await?;
    let keys = pipeline(server, &vec![vec![&b"RANDOMKEY"[..]]; SAMPLE_SIZE]).await?;
    let mut keys: Vec<_> = keys.iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec).collect();
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// Compares a random sample of the selected keys in each database.
pub async fn compare_sample(
    server: &mut Connection,
    selection: &Selection,
    cluster: &mut Writer,
) -> CliResult<CompareResult> {
    let mut total = CompareResult::default();
    for (db, _) in fetch_info(server).await?.databases() {
        let keys = sample_keys(server, db).await?;
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let result =
            compare_keys(server, (db, &keys), selection, cluster, SAMPLED_ELEMENTS_MAX).await?;
        total.equal += result.equal;
        total.differing.extend(result.differing);
    }
    Ok(total)
}

/// Compares the selected ones among keys of database `db`, which must be selected on `server`.
/// Collections with more than `elements_max` elements are compared by length only.
pub async fn compare_keys(
    server: &mut Connection,
    (db, keys): (u16, &[&[u8]]),
    selection: &Selection,
    cluster: &mut Writer,
    elements_max: i64,
) -> CliResult<CompareResult> {
    let mut sides = Sides { server, cluster, selection, db };
    let keys = keys.iter().copied().filter(|key| selection.map_key(db, key).is_some());
    let keys: Vec<&[u8]> = keys.collect();
    let commands = keys.iter().flat_map(|key| [command(&["TYPE"], key), command(&["PTTL"], key)]);
    let replies = sides.read(&commands.collect::<Vec<_>>()).await?;
    // Reading a key of another type would fail, and so would reading a missing filter.
    let (mut typed_keys, mut differences) = (Vec::new(), Vec::new());
    for (key, [types, ttls]) in keys.iter().zip(replies.as_chunks::<2>().0) {
        let [source_type, cluster_type] = types.each_ref().map(|it| it.as_str().unwrap_or("none"));
        let expected_type = if source_type == BITMAP_TYPE { "string" } else { source_type };
        if source_type == "none" {
            continue;
        }
        if cluster_type == "none" {
            differences.push((*key, format!("only the source has this {source_type}")));
        } else if cluster_type != expected_type {
            differences.push((*key, contrast("the type", source_type, cluster_type)));
        } else if let Some(difference) = describe_ttls(ttls) {
            differences.push((*key, difference));
        } else if let Some(commands) = READ_COMMANDS.iter().find(|it| it.0 == source_type) {
            typed_keys.push((*key, commands));
        }
    }
    let counts: Vec<_> = typed_keys.iter().map(|(key, it)| command(&[it.1], key)).collect();
    let counts = pipeline(sides.server, &counts).await?;
    // Redis allocates for the limit of `FT.SUGGET`. One above the count reveals a surplus.
    let limit = |count: &Reply| (count.as_integer().unwrap_or(0) + 1).to_string();
    let limits: Vec<_> = counts.iter().map(limit).collect();
    let (mut reads, mut is_counted) = (Vec::new(), Vec::new());
    for (((key, (name, count_command, read)), count), limit) in
        typed_keys.iter().zip(counts).zip(&limits)
    {
        let is_long =
            read.is_empty() || *name != "string" && count.as_integer() > Some(elements_max);
        let mut args = if is_long { command(&[count_command], key) } else { command(read, key) };
        if *name == SUGGESTIONS_TYPE && !is_long {
            args.push(limit.as_bytes());
        }
        reads.push(args);
        is_counted.push(is_long);
    }
    let mut result = CompareResult::default();
    let values = sides.read(&reads).await?.into_iter().zip(is_counted);
    for ((key, (name, count_command, _)), ([source, cluster], is_counted)) in
        typed_keys.iter().zip(values)
    {
        let difference = if is_counted {
            let [source, cluster] = [source, cluster].map(|count| count.text().unwrap_or_default());
            (source != cluster).then(|| contrast(count_command, &source, &cluster))
        } else if *name == BLOOM_TYPE && source == cluster {
            sides.describe_bits(key).await?
        } else {
            describe(name, &source, &cluster)
        };
        result.equal += u64::from(difference.is_none());
        differences.extend(difference.map(|difference| (*key, difference)));
    }
    // A key that expires during the comparison disappears on one side first.
    for (key, difference) in differences {
        if !has_expired(sides.server, key).await? {
            result.differing.insert((db, key.to_vec()), difference);
        }
    }
    Ok(result)
}

/// Inserts the key after the name of the command.
fn command<'a>(args: &[&'a str], key: &'a [u8]) -> Vec<&'a [u8]> {
    let mut command: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    command.insert(1, key);
    command
}

/// Compares the replies to `PTTL`. The clocks of the two sides differ, so only a TTL that one side
/// lacks is a difference.
fn describe_ttls(replies: &[Reply; 2]) -> Option<String> {
    match replies.each_ref().map(Reply::as_integer) {
        [Some(ttl_ms @ 0..), Some(-1)] => {
            Some(contrast("the TTL", &format!("{ttl_ms} ms"), "missing"))
        }
        [Some(-1), Some(ttl_ms @ 0..)] => {
            Some(contrast("the TTL", "missing", &format!("{ttl_ms} ms")))
        }
        _ => None,
    }
}

/// A database of the source, and the cluster. Keys are selected ones, by their names on the source.
struct Sides<'a> {
    server: &'a mut Connection,
    cluster: &'a mut Writer,
    selection: &'a Selection,
    db: u16,
}

impl Sides<'_> {
    /// Returns the replies of the source and of the cluster to each command.
    async fn read(&mut self, commands: &[Vec<&[u8]>]) -> CliResult<Vec<[Reply; 2]>> {
        let on_source = pipeline(self.server, commands).await?;
        let requests = commands.iter().map(|args| to_request(self.selection, self.db, args));
        let in_cluster = self.cluster.send_with_retry(requests.collect()).await?;
        Ok(on_source.into_iter().zip(in_cluster).map(<[Reply; 2]>::from).collect())
    }

    async fn describe_bits(&mut self, key: &[u8]) -> CliResult<Option<String>> {
        let Sides { server, cluster, selection, db } = self;
        let on_source =
            read_bits(key, async |args| pipeline(server, &[args.to_vec()]).await).await?;
        let call = async |args: &[&[u8]]| {
            cluster.send_with_retry(vec![to_request(selection, *db, args)]).await
        };
        Ok(describe_bytes("the filter", Some(&on_source), Some(&read_bits(key, call).await?)))
    }
}

/// Converts a command for the source, whose first argument is a key, into one for the cluster.
fn to_request(selection: &Selection, db: u16, args: &[&[u8]]) -> Request {
    let (db, key) = selection.map_key(db, args[1]).expect("only selected keys are compared");
    Request::for_key(&key, db, &[&args[..1], &[&key], &args[2..]].concat())
}

/// Reads the first [`FILTER_BYTES_MAX`] of a Bloom filter. The size of a chunk depends on the server.
async fn read_bits(
    key: &[u8],
    mut call: impl AsyncFnMut(&[&[u8]]) -> CliResult<Vec<Reply>>,
) -> CliResult<Vec<u8>> {
    let (mut bits, mut cursor) = (Vec::new(), 1);
    while cursor != 0 && bits.len() < FILTER_BYTES_MAX {
        let replies = call(&[b"BF.SCANDUMP", key, cursor.to_string().as_bytes()]).await?;
        let Some([next, chunk]) = replies[0].as_slice() else { break };
        bits.extend(chunk.as_bytes().unwrap_or_default());
        cursor = next.as_integer().unwrap_or(0);
    }
    bits.truncate(FILTER_BYTES_MAX);
    Ok(bits)
}

/// Whether a key is missing or expires within a second. A server with paused writes defers
/// expiration.
async fn has_expired(server: &mut Connection, key: &[u8]) -> CliResult<bool> {
    let ttl_ms = pipeline(server, &[vec![&b"PTTL"[..], key]]).await?;
    Ok(ttl_ms[0].as_integer().is_some_and(|ttl_ms| ttl_ms != -1 && ttl_ms < 1000))
}

async fn pipeline(server: &mut Connection, requests: &[Vec<&[u8]>]) -> CliResult<Vec<Reply>> {
    let mut bytes = Vec::new();
    requests.iter().for_each(|args| encode_command(&mut bytes, args.iter().copied()));
    server.pipeline(&bytes, requests.len(), COMMAND_TIMEOUT).await
}
