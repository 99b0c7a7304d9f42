//! Replicas prove to each other that they are equal, while they serve.
//!
//! All replicas of a shard that have applied the same entry hold the same state, to the last bit. A
//! fault in the program or in the memory of a machine could end that in silence, and would then be
//! found by whoever reads the wrong value after a failover. So it is looked for:
//!
//! 1. Every `verify-period` seconds, or at `CLUSTER VERIFY`, the leader proposes an entry that says no
//!    more than "now".
//! 2. Whoever applies it digests its state as of there: in steps of a fraction of a millisecond, while
//!    it goes on, as a snapshot is written. Both are the same walk and exclude each other: a replica
//!    that is writing a snapshot sits the round out, and a snapshot that is due waits for the digest.
//! 3. Replicas tell their digests with their pings, and each compares for itself
//!    ([`Comparison`](quoris_cluster::Comparison)).
//! 4. One that differs from the majority is wrong, whatever it leads or has promised. It serves nobody
//!    from then on, gives up leadership and takes no snapshots. It fetches a snapshot from one that is
//!    right, and starts again from that and its own log; its vote and its log stay what they are, so
//!    that nothing it has acknowledged is forgotten.
//! 5. Once it is back, the leader has everybody compare again.
//!
//! Where no majority agrees, all of them say so and go on: nobody knows who is wrong.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_cluster::Comparison;
use quoris_consensus::{Backoff, GroupHandle, LogPosition, RaftId};
use quoris_engine::version;
use quoris_world::Exit;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::Shard;
use crate::budget::Chore;
use crate::tags::VERIFY;

/// The entry.
const PAYLOAD: &[u8] = b"*1\r\n$13\r\nquoris.verify\r\n";

/// Digesting a bit of the state.
const DIGEST: Chore = Chore::new("state-digest", 10_000);

/// How often reports are compared; they come with pings.
const LOOK: Duration = Duration::from_secs(1);

/// Between two steps of a digest. It has time: clients come first.
const PAUSE: Duration = Duration::from_millis(1);

/// After a replica was found wrong, the next round comes as soon as it is back, but not before.
const AGAIN: Duration = Duration::from_secs(10);

/// How often a node that is wrong looks whether it has been elected, or has caught up.
const GLANCE: Duration = Duration::from_millis(50);

/// How far the comparison of replicas has come on this node.
pub struct Verifying {
    /// An entry has asked for it, and has not been applied to its end.
    is_asked: Cell<bool>,
    /// The entry as of which the state is being digested.
    digesting: Cell<Option<u64>>,
    begun: Notify,
    /// A snapshot waits for the digest to be complete.
    is_awaited: Cell<bool>,
    /// When the last round began.
    last: Cell<Instant>,
    is_wrong: Cell<bool>,
}

impl Default for Verifying {
    fn default() -> Self {
        Verifying {
            is_asked: Cell::default(),
            digesting: Cell::default(),
            begun: Notify::new(),
            is_awaited: Cell::default(),
            last: Cell::new(Instant::now()),
            is_wrong: Cell::default(),
        }
    }
}

impl Verifying {
    /// An entry asks for a digest of the state behind it.
    pub(crate) fn ask(&self) {
        self.is_asked.set(true);
    }

    /// A snapshot waits for the digest to be complete, which then hurries.
    pub(crate) fn hurry(&self) {
        self.is_awaited.set(true);
    }

    /// Whether this node's state is known to be wrong, so that nobody may see it.
    pub fn is_wrong(&self) -> bool {
        self.is_wrong.get()
    }
}

/// An entry has been applied.
pub(crate) fn applied(shard: &Shard, position: LogPosition) {
    let verifying = &shard.verifying;
    if !verifying.is_asked.take() {
        return;
    }
    verifying.last.set(Instant::now());
    let mut engine = shard.engine.borrow_mut();
    if engine.is_writing_snapshot() || engine.is_digesting() {
        tracing::info!("this node sits out the comparison of entry {}", position.index);
        return;
    }
    engine.begin_digest();
    verifying.digesting.set(Some(position.index));
    verifying.begun.notify_one();
}

impl Shard {
    /// Has the replicas compare their states, if all of them know how. This node leads.
    pub fn propose_verification(&self) -> bool {
        let is_known = self.engine_version() >= version::VERIFY;
        if is_known {
            self.verifying.last.set(Instant::now());
            self.propose(VERIFY, Bytes::from_static(PAYLOAD));
        }
        is_known
    }
}

/// Digests the state whenever an entry has asked for it, until it is dropped.
pub(crate) async fn digest(shard: Rc<Shard>) {
    let verifying = &shard.verifying;
    let mut buffer = Vec::new();
    loop {
        verifying.begun.notified().await;
        verifying.is_awaited.set(false);
        while let Some(index) = verifying.digesting.get() {
            step(&shard, index, &mut buffer);
            if verifying.is_awaited.get() {
                yield_now().await;
            } else {
                sleep(PAUSE).await;
            }
        }
        buffer = Vec::new();
    }
}

fn step(shard: &Shard, index: u64, buffer: &mut Vec<u8>) {
    // A script that has paused goes on looking at the state as it is.
    let Ok(mut engine) = shard.engine.try_borrow_mut() else { return };
    if !engine.is_digesting() {
        // The state has been replaced as a whole.
        return shard.verifying.digesting.set(None);
    }
    let digest = shard.step(&DIGEST, |work| {
        let digest = engine.continue_digest(buffer);
        work.count_bytes(buffer.len());
        digest
    });
    if let Some(digest) = digest {
        shard.verifying.digesting.set(None);
        shard.cluster().report(index, digest);
        tracing::info!("the state as of entry {index} has the digest {digest:032x}");
    }
}

/// Begins rounds while this node leads, and draws the consequences of all, until it is dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut last = Comparison::default();
    // Somebody was wrong, and has not been compared since.
    let mut is_unconfirmed = false;
    loop {
        sleep(LOOK).await;
        let found = shard.cluster().comparison();
        if (&found.wrong, &found.at_odds) != (&last.wrong, &last.at_odds) {
            tell(&shard, &found);
        }
        if found.wrong.contains(&shard.cluster().raft_id()) {
            rebuild(&shard, &found).await;
            return;
        }
        is_unconfirmed |= !found.wrong.is_empty();
        let since = shard.verifying.last.get().elapsed();
        let is_back = is_unconfirmed && found.wrong.is_empty();
        let is_due = shard.frontend().options().verify_period.is_some_and(|period| since >= period);
        let is_time = is_due || is_back && since >= AGAIN;
        if is_time && leads_others(&shard.group()) && shard.propose_verification() {
            is_unconfirmed &= !is_back;
        }
        last = found;
    }
}

fn leads_others(group: &GroupHandle) -> bool {
    let standing = group.watch();
    let standing = standing.borrow();
    group.is_leader() && standing.voters.len() + standing.learners.len() > 1
}

fn tell(shard: &Shard, found: &Comparison) {
    let Comparison { index, wrong, at_odds, .. } = found;
    let cluster = shard.cluster();
    if !(wrong.is_empty() && at_odds.is_empty()) {
        cluster.note_difference(found);
    }
    if !wrong.is_empty() {
        let wrong = cluster.names_of(wrong);
        tracing::error!(
            "as of entry {index} the state of {wrong} is not that of the shard's majority; it has to \
             be rebuilt from the others, which it does by itself"
        );
    } else if !at_odds.is_empty() {
        let at_odds = cluster.names_of(at_odds);
        tracing::error!(
            "as of entry {index} the states of {at_odds} differ, and no majority says which is right"
        );
    }
}

/// Serves nobody any more, fetches the state of a replica that is right, and starts again.
async fn rebuild(shard: &Rc<Shard>, found: &Comparison) {
    shard.verifying.is_wrong.set(true);
    shard.frontend().look_again();
    let group = shard.group();
    tokio::select! {
        () = keep_out_of_office(&group, &found.right, shard.cluster().retry_backoff()) => {}
        () = fetch(&group, &found.right, shard.cluster().background_backoff()) => {}
    }
    tracing::warn!("starting again from the state of another replica");
    shard.stop.ask(Exit::Restart);
}

/// It may be elected meanwhile, for its log is as good as any.
async fn keep_out_of_office(group: &GroupHandle, right: &[RaftId], mut backoff: Backoff) {
    loop {
        for node in right {
            if group.is_leader()
                && let Err(error) = group.transfer_leader(*node).await
            {
                tracing::warn!("hand leadership to {node:016x}: {error}");
            }
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Fetches a snapshot, and waits until this node's log reaches as far.
async fn fetch(group: &GroupHandle, right: &[RaftId], mut backoff: Backoff) {
    let applied = || group.status().applied.map_or(0, |position| position.index);
    // Whatever snapshot this node has or is about to complete, the other one is newer.
    let wanted = applied();
    // The leader has enough to do.
    let mut peers = right.to_vec();
    peers.sort_by_key(|node| Some(*node) == group.leader());
    for node in peers.iter().cycle() {
        match group.fetch_snapshot(*node, wanted).await {
            Ok(index) => {
                while applied() < index {
                    sleep(GLANCE).await;
                }
                return;
            }
            Err(error) => tracing::warn!("fetch the state of node {node:016x}: {error}"),
        }
        sleep(backoff.next_delay()).await;
    }
}
