//! Looks for the biggest keys of one shard: a walk over all its keys, a few at a
//! time, on a follower if there is one.

use std::{cmp::Reverse, time::Duration};

use quoris_resp::{Reply, encode_command};
use serde::Serialize;
use tokio::{sync::mpsc::Sender, time::sleep};

use crate::{
    endpoint::Endpoint,
    failure::Outcome,
    wire::{Connection, PATIENCE, Read},
};

/// Between two steps: the walk takes a few hundredths of the node's time.
const PAUSE: Duration = Duration::from_millis(50);
/// Between the end of a walk and the next.
const REST: Duration = Duration::from_secs(30);
const KEYS_PER_STEP: &str = "500";
/// So many of the biggest are remembered.
pub const KEPT: usize = 20;

/// One of the biggest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BigKey {
    /// What it takes in memory.
    pub bytes: u64,
    /// Its type.
    pub kind: String,
    /// Its name, with whatever cannot be shown escaped.
    pub name: String,
}

/// What a walk has found.
#[derive(Clone, Debug, Default)]
pub struct Walk {
    /// How much of the shard has been looked at, from 0 to 1.
    pub part: f64,
    /// The biggest of them, in order.
    pub biggest: Vec<BigKey>,
}

/// The id of a shard, and what its walk has found.
pub type Found = (String, Walk);

/// Walks until nobody listens or the node does not answer any more.
pub async fn walk(
    shard: String,
    address: Endpoint,
    password: Option<String>,
    out: Sender<Found>,
) -> Outcome {
    let mut node = Connection::open(&address, password.as_deref()).await?;
    node.call(&["READONLY"]).await?;
    let mut is_first = true;
    loop {
        let mut walk = Walk::default();
        let mut cursor = "0".to_owned();
        let (mut seen, total) = (0, node.call(&["DBSIZE"]).await?.as_integer().unwrap_or(0));
        loop {
            let reply = node.call(&["SCAN", &cursor, "COUNT", KEYS_PER_STEP]).await?;
            let [next, keys] = reply.items() else { return Ok(()) };
            walk.look_at(&mut node, keys.items()).await?;
            cursor = next.text().unwrap_or_default();
            let is_over = cursor == "0";
            seen += keys.items().len();
            walk.part = if is_over { 1.0 } else { (seen as f64 / total.max(1) as f64).min(0.99) };
            // What a whole walk has found stands until the next one is over.
            if (is_first || is_over) && out.send((shard.clone(), walk.clone())).await.is_err() {
                return Ok(());
            }
            if is_over {
                break;
            }
            sleep(PAUSE).await;
        }
        is_first = false;
        sleep(REST).await;
    }
}

impl Walk {
    async fn look_at(&mut self, node: &mut Connection, keys: &[Reply]) -> Outcome {
        let keys: Vec<&[u8]> = keys.iter().filter_map(Reply::as_bytes).collect();
        let ask = async |node: &mut Connection, command: &[&[u8]], keys: &[&[u8]]| {
            let mut requests = Vec::new();
            for key in keys {
                encode_command(&mut requests, [command, &[*key]].concat().into_iter());
            }
            node.pipeline(&requests, keys.len(), PATIENCE).await
        };
        let sizes = ask(node, &[b"MEMORY", b"USAGE"], &keys).await?;
        let smallest = if self.biggest.len() < KEPT { 0 } else { self.biggest[KEPT - 1].bytes };
        let sizes = sizes.iter().map(|size| size.as_integer().unwrap_or(0) as u64);
        let mut big: Vec<(u64, &[u8])> =
            sizes.zip(keys).filter(|(bytes, _)| *bytes > smallest).collect();
        big.sort_by_key(|(bytes, _)| Reverse(*bytes));
        big.truncate(KEPT);
        let names: Vec<&[u8]> = big.iter().map(|(_, key)| *key).collect();
        let kinds = ask(node, &[b"TYPE"], &names).await?;
        self.biggest.extend(big.iter().zip(kinds).map(|((bytes, key), kind)| BigKey {
            bytes: *bytes,
            kind: kind.text().unwrap_or_default(),
            name: String::from_utf8_lossy(key).escape_debug().collect(),
        }));
        self.biggest.sort_by_key(|key| Reverse(key.bytes));
        self.biggest.truncate(KEPT);
        Ok(())
    }
}
