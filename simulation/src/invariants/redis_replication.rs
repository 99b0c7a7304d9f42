//! Redis replication checker. Once faults and writes have stopped, a node that replicates a shard
//! with `REPLICAOF` has the same keys and values.
//!
//! The contents are compared through commands, because the two sides may encode them differently.
//!
//! Source: `docs/design/recovery.md` on replication to Redis.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::sleep;

use crate::client::connect;
use crate::trace::Trace;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the nodes at these two addresses have equal contents. The caller sets the time
/// limit. Each new difference is added to `trace`.
pub(crate) async fn wait_until_equal(master: &str, replica: &str, trace: &Trace) {
    let mut reported = String::new();
    loop {
        let difference = match tokio::join!(contents(master), contents(replica)) {
            (Ok(left), Ok(right)) => {
                let mut keys = left.keys().chain(right.keys());
                let Some(key) = keys.find(|key| left.get(*key) != right.get(*key)) else { return };
                format!("{key}: master {:?}, replica {:?}", left.get(key), right.get(key))
            }
            (left, right) => format!("master {:?}, replica {:?}", left.err(), right.err()),
        };
        if difference != reported {
            trace.add_line(turmoil::sim_elapsed().unwrap_or_default(), &difference);
            reported = difference;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the expiration time and the elements of each key.
async fn contents(address: &str) -> io::Result<BTreeMap<String, (Reply, Reply)>> {
    let mut node = connect(address).await?;
    node.query(&["READONLY"]).await?;
    let keys = node.query(&["KEYS", "*"]).await?;
    let keys = keys.as_slice().ok_or_else(|| io::Error::other("the node serves no reads"))?;
    let mut contents = BTreeMap::new();
    for key in keys.iter().filter_map(Reply::as_str) {
        let kind = node.query(&["TYPE", key]).await?;
        let read: &[&str] = match kind.as_str() {
            Some("list") => &["LRANGE", key, "0", "-1"],
            Some("zset") => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
            Some("stream") => &["XRANGE", key, "-", "+"],
            Some("set") => &["SMEMBERS", key],
            Some("hash") => &["HGETALL", key],
            Some("MBbloom--" | "ReJSON-RL" | "trietype0") => &["DUMP", key],
            // The string of a `HyperLogLog` depends on its encoding.
            _ if key.ends_with("hll") => &["PFCOUNT", key],
            _ => &["GET", key],
        };
        let mut value = node.query(read).await?;
        if let (Reply::Array(elements), "SMEMBERS" | "HGETALL") = (&mut value, read[0]) {
            elements.sort_by(|left, right| left.as_bytes().cmp(&right.as_bytes()));
        }
        contents.insert(key.to_owned(), (node.query(&["PEXPIRETIME", key]).await?, value));
    }
    Ok(contents)
}
