//! Decides when a node that has just started or joined has applied the entries that it missed.
//!
//! It asks the leader for a read index, and waits until it has applied that index (Ongaro,
//! "Consensus: Bridging Theory and Practice", section 6.4). The commit index in an append request
//! is no substitute: the request can predate this node's start, or come from a deposed leader.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quoris_bus::{Peers, Timing, TrafficClass};
use quoris_env::next_tick;
use quoris_proto::raft as wire;
use quoris_types::RaftId;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::machine::adapter::Raft;
use crate::types::raft_state::RaftState;

#[derive(Clone)]
pub(crate) struct CatchUp {
    /// A route from this node.
    pub(crate) route: wire::Route,
    pub(crate) timing: Timing,
    pub(crate) raft: Raft,
    pub(crate) peers: Peers,
    /// See [`GroupHandle::is_catching_up`](crate::GroupHandle::is_catching_up).
    pub(crate) is_pending: Arc<AtomicBool>,
}

impl CatchUp {
    /// Runs until this node has caught up or leads, or the group stops.
    pub(crate) async fn run(self, mut states: watch::Receiver<RaftState>) {
        loop {
            let RaftState { term, leader, is_ready_leader, .. } = *states.borrow_and_update();
            if is_ready_leader {
                break;
            }
            // After a quorum restart or a disaster recovery, the next leader's log can be shorter.
            let has_changed = |state: &RaftState| {
                (state.term, state.leader) != (term, leader) || state.is_ready_leader
            };
            tokio::select! {
                () = self.apply_read_index_of(leader) => break,
                is_running = async { states.wait_for(has_changed).await.is_ok() } => {
                    if !is_running {
                        return;
                    }
                }
            }
        }
        self.is_pending.store(false, Ordering::Relaxed);
    }

    /// Never completes unless `leader` is another node that has a quorum.
    pub(crate) async fn apply_read_index_of(&self, leader: Option<RaftId>) {
        let Some(leader) = leader.filter(|leader| *leader != self.route.from) else {
            return pending().await;
        };
        let index = loop {
            match self.request_read_index(leader).await {
                Some(index) => break index,
                None => next_tick(self.timing.heartbeat).await,
            }
        };
        if self.raft.wait(None).applied_index_at_least(Some(index), "catch-up").await.is_err() {
            pending().await
        }
    }

    async fn request_read_index(&self, to: RaftId) -> Option<u64> {
        let mut client = self.peers.raft_client(to, TrafficClass::Control).ok()?;
        let call = client.read_index(wire::Route { to, ..self.route.clone() });
        Some(timeout(self.timing.rpc_timeout(), call).await.ok()?.ok()?.into_inner().index)
    }
}
