//! A leader's duty: its shard has the functions that the cluster has agreed upon, and the cluster
//! knows.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_resp::encode_command;
use quoris_topology::{Change, Functions};
use tokio::time::{Instant, sleep};

use super::agree::{changed, record};
use crate::Shard;
use crate::tags::FUNCTIONS;

/// After this long a duty that is still open is looked at again: a proposal can get lost.
const AGAIN: Duration = Duration::from_secs(1);

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// Nothing.
    None,
    /// The shard does not have the newest record.
    Adopt,
    /// The shard has one, and the topology does not say so.
    Tell(u64),
    /// Functions were there before there were several shards.
    Record,
}

/// Does what is to be done, until it is dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut standing = shard.group().watch();
    let (mut agreed, mut adopted) = (shard.cluster().changes(), shard.adopted.changes());
    let mut backoff = shard.cluster().backoff(AGAIN, AGAIN * 4);
    loop {
        let duty = duty(&shard);
        match duty {
            Duty::None => backoff.reset(),
            Duty::Adopt => adopt(&shard).await,
            Duty::Tell(version) => tell(&shard, version).await,
            Duty::Record => found(&shard).await,
        }
        let delay = if duty == Duty::None { AGAIN } else { backoff.next_delay() };
        tokio::select! {
            gone = standing.changed() => if gone.is_err() { return },
            () = changed(&mut agreed) => {}
            () = changed(&mut adopted) => {}
            () = sleep(delay), if duty != Duty::None => {}
        }
    }
}

fn duty(shard: &Shard) -> Duty {
    if !shard.group().is_leader() {
        return Duty::None;
    }
    let engine = shard.engine.borrow();
    let (cluster, here) = (shard.cluster(), engine.function_version());
    let topology = cluster.topology();
    let newest = topology.function_version();
    if newest > here {
        return Duty::Adopt;
    }
    let told = topology.shard(cluster.formation().shard().id).map(|shard| shard.function_version);
    match told {
        // The record in the shard's log can be ahead of what this node has heard of the topology.
        Some(told) if told < here.min(newest) => Duty::Tell(here.min(newest)),
        Some(_) if newest == 0 && !cluster.is_single_shard() => {
            if engine.function_sources().is_empty() { Duty::None } else { Duty::Record }
        }
        _ => Duty::None,
    }
}

/// Proposes the newest record to the shard.
async fn adopt(shard: &Shard) {
    // Before it has applied what its log holds, it does not know what the shard has.
    if shard.group().renew_lease().await.is_err() {
        return;
    }
    let topology = shard.cluster().topology();
    let Some(functions) = topology.functions() else { return };
    if functions.version <= shard.engine.borrow().function_version() {
        return;
    }
    let is_ours = functions.origin == shard.cluster().formation().shard().id;
    shard.propose(FUNCTIONS, entry(functions, is_ours));
}

/// The entry that makes the functions of a shard those of a record.
fn entry(functions: &Functions, is_ours: bool) -> Bytes {
    let version = functions.version.to_string();
    let origin: &[u8] = if is_ours { b"ours" } else { b"theirs" };
    let mut words = vec![&b"quoris.functions"[..], version.as_bytes(), origin];
    words.extend(functions.libraries.iter().map(|source| source.0.as_slice()));
    let mut payload = Vec::new();
    encode_command(&mut payload, words.into_iter());
    payload.into()
}

/// Tells the cluster which record this shard has.
async fn tell(shard: &Shard, version: u64) {
    let cluster = shard.cluster();
    let change = Change::FollowFunctions { shard: cluster.formation().shard().id, version };
    if let Err(error) = cluster.propose(&change).await {
        tracing::debug!("tell the cluster of functions: {error:?}");
    }
}

/// Makes what this shard has the cluster's first record.
async fn found(shard: &Shard) {
    if shard.group().renew_lease().await.is_err() {
        return;
    }
    let sources = shard.engine.borrow().function_sources();
    if let Err(error) = record(shard, 1, sources, Instant::now() + AGAIN).await {
        tracing::warn!("make this shard's functions those of all shards: {error}");
    }
}

/// An entry with this tag has been applied.
pub(crate) fn applied(shard: &Shard, tag: Option<u64>) {
    let newest = shard.cluster().topology().function_version();
    if tag == Some(FUNCTIONS) && shard.engine.borrow().function_version() < newest {
        tracing::error!("this shard cannot load the functions of record {newest} of the cluster");
    }
}

#[cfg(test)]
mod tests {
    use quoris_topology::{ShardId, Text};

    use super::*;

    #[test]
    fn a_record_becomes_an_entry() {
        let libraries = vec![Text(b"#!lua name=a\n\xff".to_vec())];
        let functions = Functions { version: 7, origin: ShardId::new([1; 20]), libraries };
        let expected = b"*4\r\n$16\r\nquoris.functions\r\n$1\r\n7\r\n$6\r\ntheirs\r\n$14\r\n#!lua name=a\n\xff\r\n";
        assert_eq!(entry(&functions, false), &expected[..]);
    }
}
