//! Reacts to a Raft group that has stopped because its storage failed.
//!
//! The contents of a file are undefined after a failed write, so the group cannot simply continue.
//! If the disk is full, the node stays up without the group: it redirects clients and reports the
//! fault. Once there is space again, it reloads its data in the same process. Any other failure of
//! the shard's group stops the node, unless a restart without persistence repairs it.
//!
//! Without persistence, a full disk usually stops only the topology group, and the reload discards
//! the shard's data. The node therefore keeps serving, and the nodes of a shard reload in turn.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_consensus::GroupHandle;
use quoris_env::Exit;
use quoris_env::event_log::Event;
use quoris_storage::disk;
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;

const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Watches both groups until one of them fails.
pub(crate) async fn run(server: Rc<Server>) {
    let topology = server.gateway.cluster.groups.topology_group().expect("the group has started");
    let shard = server.shard.group();
    let topology_out_of_space = async {
        wait_for_fault(&topology).await;
        if !topology.is_out_of_space() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = topology_out_of_space => {}
        fault = wait_for_fault(&shard) => {
            if shard.needs_resync() {
                return server.stop(Exit::Restart);
            }
            // Not every error that a full disk causes says so.
            if !shard.is_out_of_space() && !is_disk_full(&server).await {
                tracing::error!(error = %fault, "the shard has stopped");
                return server.stop(Exit::Failed);
            }
        }
    }
    tracing::error!("the disk is full; this node resumes when space is freed");
    let full_since = Instant::now();
    let freed_at = if shard.is_in_memory() {
        serve_until_turn(&server, &shard).await
    } else {
        transfer_leadership(&server).await;
        wait_for_space(&server).await;
        Instant::now()
    };
    tracing::warn!("the disk has free space again; reloading");
    let duration_ms = (freed_at - full_since).as_millis() as u64;
    server.event_log.record(Event::DiskFull { duration_ms });
    server.stop(Exit::Restart);
}

/// Waits until the disk has space and the shard, which is in memory, keeps its data without this
/// node. Returns when the space was freed.
async fn serve_until_turn(server: &Server, shard: &GroupHandle) -> Instant {
    let freed_at = loop {
        shard.set_disk_full(true);
        tokio::select! {
            biased;
            () = wait_for_space(server) => {}
            never = avoid_leadership(server, shard) => match never {},
        }
        let freed_at = Instant::now();
        shard.set_disk_full(false);
        if wait_for_turn(server, shard).await {
            break freed_at;
        }
        tracing::error!("the disk is full again");
    };
    server.prepare_stop();
    server.gateway.cluster.leaders.announce_successor().await;
    freed_at
}

/// Transfers leadership whenever the other voters form a quorum, because this node's topology is
/// outdated. The first attempt is delayed, so that followers can report their own full disks.
async fn avoid_leadership(server: &Server, shard: &GroupHandle) -> Infallible {
    loop {
        sleep(SPACE_POLL_INTERVAL).await;
        if shard.is_leader() && shard.can_restart_safely() {
            transfer_leadership(server).await;
        }
    }
}

/// Returns true once this node may discard its data, or false if the disk fills up before that.
async fn wait_for_turn(server: &Server, shard: &GroupHandle) -> bool {
    tracing::warn!("the disk has free space again; waiting until the other replicas form a quorum");
    let mut backoff = server.gateway.cluster.peers.background_backoff();
    // A voter that is lost for good cannot be replaced while the topology group is stopped.
    let overdue_at = Instant::now() + server.gateway.cluster.peers.timing().survivor_timeout();
    while shard.watch().borrow().fault.is_none() {
        let is_overdue = Instant::now() >= overdue_at;
        // Only a follower can rely on the leader alone.
        let must_transfer = is_overdue && shard.is_leader() && shard.can_restart_safely();
        if must_transfer || shard.try_reserve_restart(is_overdue).await {
            if !has_space(server).await {
                return false;
            }
            transfer_leadership(server).await;
            // The other voters may have failed in the meantime.
            if shard.try_reserve_restart(is_overdue).await {
                break;
            }
        }
        sleep(backoff.next_delay()).await;
    }
    true
}

/// Has a timeout, because a transfer without a quorum must not delay the reload.
async fn transfer_leadership(server: &Server) {
    let _ = timeout(TRANSFER_TIMEOUT, server.gateway.cluster.drain.transfer_all_leadership()).await;
}

async fn wait_for_space(server: &Server) {
    loop {
        sleep(SPACE_POLL_INTERVAL).await;
        if has_space(server).await {
            return;
        }
    }
}

async fn has_space(server: &Server) -> bool {
    !is_disk_full(server).await && server.storage.meta.resume().is_ok()
}

/// Returns the error that stopped the group. Never completes after a regular shutdown.
async fn wait_for_fault(group: &GroupHandle) -> String {
    let mut raft_state = group.watch();
    let stopped = raft_state.wait_for(|state| state.fault.is_some()).await;
    match stopped.ok().and_then(|state| state.fault.clone()) {
        Some(fault) => fault,
        None => std::future::pending().await,
    }
}

async fn is_disk_full(server: &Server) -> bool {
    let (disk, dir) =
        (Arc::clone(&server.storage.disk), server.gateway.config.borrow().dir().to_owned());
    let probe = server.storage.offload.run(move || disk::is_full(&*disk, &dir));
    probe.await.unwrap_or(false)
}
