//! Finds the biggest keys and prefixes of one shard with an incremental `SCAN` of every database, on
//! a follower if there is one.

use std::{cmp::Reverse, time::Duration};

use quoris_resp::{Reply, encode_command};
use serde::Serialize;
use tokio::{sync::mpsc::Sender, time::sleep};

use super::prefixes::PrefixTotals;
use crate::{
    connect::{
        Connection, Connector, ReplyExt,
        connection::DEFAULT_TIMEOUT,
        diagnostics::{databases, parse_info},
    },
    endpoint::Endpoint,
    error::CliResult,
};

/// The pause between steps, which limits the scan to a few percent of the node's time.
const STEP_DELAY: Duration = Duration::from_millis(50);
/// The pause between complete scans.
const RESCAN_DELAY: Duration = Duration::from_secs(30);
const KEYS_PER_STEP: &str = "500";
/// The number of biggest keys to keep.
pub const BIG_KEYS_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BigKey {
    pub db: u16,
    /// The key's `MEMORY USAGE`.
    pub bytes: u64,
    /// The key's `TYPE`.
    pub kind: String,
    /// The key name, with unprintable characters escaped.
    pub name: String,
}

/// The state of one scan.
#[derive(Clone, Debug, Default)]
pub struct BigKeyScan {
    /// The fraction of the shard scanned, from 0 to 1.
    pub fraction: f64,
    /// The biggest keys so far, in descending size.
    pub biggest: Vec<BigKey>,
    pub prefixes: PrefixTotals,
    /// The error that has ended the scan, if the user lacks a permission.
    pub denial: Option<String>,
}

/// A shard ID and the state of its scan.
pub type ScanUpdate = (String, BigKeyScan);

/// Scans repeatedly until the receiver is dropped or the node fails.
pub async fn scan_loop(
    shard: String,
    address: Endpoint,
    connector: Connector,
    sender: Sender<ScanUpdate>,
) -> CliResult {
    let mut node = Connection::open(&address, &connector).await?;
    crate::slots::colocate::allow_colocated_keys(&mut node).await?;
    node.call(&["READONLY"]).await?;
    let mut is_first_scan = true;
    loop {
        let mut scan = BigKeyScan::default();
        let keyspace = parse_info(&node.call(&["INFO", "keyspace"]).await?);
        let key_count: u64 = databases(&keyspace).map(|(_, key_count)| key_count).sum();
        let mut seen = 0;
        for (db, _) in databases(&keyspace) {
            node.call(&["SELECT", &db.to_string()]).await?;
            let mut cursor = "0".to_owned();
            loop {
                let reply = node.call(&["SCAN", &cursor, "COUNT", KEYS_PER_STEP]).await?;
                let [next, keys] = reply.items() else { return Ok(()) };
                scan.measure(&mut node, db, keys.items()).await?;
                seen += keys.items().len();
                scan.fraction = (seen as f64 / key_count as f64).min(0.99);
                cursor = next.text().unwrap_or_default();
                if cursor == "0" {
                    break;
                }
                // Later on, the last complete scan is shown until the next one finishes.
                if is_first_scan && sender.send((shard.clone(), scan.clone())).await.is_err() {
                    return Ok(());
                }
                sleep(STEP_DELAY).await;
            }
        }
        scan.fraction = 1.0;
        if sender.send((shard.clone(), scan)).await.is_err() {
            return Ok(());
        }
        is_first_scan = false;
        sleep(RESCAN_DELAY).await;
    }
}

impl BigKeyScan {
    /// Queries the sizes of `keys` and adds them to the result.
    async fn measure(&mut self, node: &mut Connection, db: u16, keys: &[Reply]) -> CliResult {
        let keys: Vec<&[u8]> = keys.iter().filter_map(Reply::as_bytes).collect();
        let query_each = async |node: &mut Connection, command: &[&[u8]], keys: &[&[u8]]| {
            let mut requests = Vec::new();
            for key in keys {
                encode_command(&mut requests, [command, &[*key]].concat().into_iter());
            }
            node.pipeline(&requests, keys.len(), DEFAULT_TIMEOUT).await
        };
        let sizes = query_each(node, &[b"MEMORY", b"USAGE"], &keys).await?;
        let threshold_bytes = if self.biggest.len() < BIG_KEYS_MAX {
            0
        } else {
            self.biggest[BIG_KEYS_MAX - 1].bytes
        };
        let mut candidates: Vec<(u64, &[u8])> = Vec::new();
        for (size, key) in sizes.iter().zip(keys) {
            // The key may be gone, or outside the user's patterns.
            let Some(bytes) = size.as_integer().map(|bytes| bytes as u64) else { continue };
            self.prefixes.add_key(db, key, bytes);
            if bytes > threshold_bytes {
                candidates.push((bytes, key));
            }
        }
        candidates.sort_by_key(|(bytes, _)| Reverse(*bytes));
        candidates.truncate(BIG_KEYS_MAX);
        let names: Vec<&[u8]> = candidates.iter().map(|(_, key)| *key).collect();
        let kinds = query_each(node, &[b"TYPE"], &names).await?;
        self.biggest.extend(candidates.iter().zip(kinds).map(|((bytes, key), kind)| BigKey {
            db,
            bytes: *bytes,
            kind: kind.text().unwrap_or_default(),
            name: printable(key),
        }));
        self.biggest.sort_by_key(|key| Reverse(key.bytes));
        self.biggest.truncate(BIG_KEYS_MAX);
        Ok(())
    }
}

/// Escapes the unprintable characters and the bytes that are not UTF-8.
pub fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
