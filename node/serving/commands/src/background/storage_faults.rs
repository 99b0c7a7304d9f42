//! Reacts to a Raft group that has stopped because its storage failed.
//!
//! The contents of a file are undefined after a failed write, so the group cannot simply continue.
//! If the disk is full, the node stays up without the group: it redirects clients and reports the
//! fault. Once there is space again, or at once if it has files that a start would delete, it reloads
//! its data in the same process. Any other failure of the shard's group stops the node, unless a
//! restart without persistence repairs it.
//!
//! Without persistence, a reload would discard the shard's data. A full disk usually stops only the
//! topology group then, so the node keeps serving, and restarts only that group.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_consensus::{GroupError, GroupHandle};
use quoris_env::Exit;
use quoris_env::event_log::Event;
use quoris_storage::disk;
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;

const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Watches both groups until a fault requires the node to stop or to reload.
pub(crate) async fn run(server: Rc<Server>) {
    let shard = server.shard.group();
    loop {
        if let Err(exit) = wait_for_full_disk(&server, &shard).await {
            return server.stop(exit);
        }
        tracing::error!("the disk is full; this node resumes when space is freed");
        let full_since = Instant::now();
        let has_resumed = if shard.is_in_memory() {
            resume_without_reload(&server, &shard).await
        } else {
            transfer_leadership(&server).await;
            if !shard.start_would_free_disk_space() {
                wait_for_space(&server).await;
            }
            false
        };
        let duration_ms = full_since.elapsed().as_millis() as u64;
        server.event_log.record(Event::DiskFull { duration_ms });
        if !has_resumed {
            tracing::warn!("the disk has free space again; reloading");
            return server.stop(Exit::Restart);
        }
        tracing::warn!("the disk has free space again; the topology group has restarted");
    }
}

/// Waits until a full disk has stopped a group. Returns how to exit after another fault of the
/// shard's group.
async fn wait_for_full_disk(server: &Server, shard: &GroupHandle) -> Result<(), Exit> {
    let topology = server.gateway.cluster.groups.topology_group().expect("the group has started");
    let topology_out_of_space = async {
        wait_for_fault(&topology).await;
        if !topology.is_out_of_space() {
            std::future::pending::<()>().await;
        }
    };
    let fault = tokio::select! {
        () = topology_out_of_space => return Ok(()),
        fault = wait_for_fault(shard) => fault,
    };
    if shard.needs_resync() {
        return Err(Exit::Restart);
    }
    // Not every error that a full disk causes says so.
    if !shard.is_out_of_space() && !is_disk_full(server).await {
        tracing::error!(error = %fault, "the shard has stopped");
        return Err(Exit::Failed);
    }
    Ok(())
}

/// Waits for space and restarts the topology group. Returns false if the node must reload, because
/// that has failed or the shard's group, which is in memory, has stopped too.
async fn resume_without_reload(server: &Server, shard: &GroupHandle) -> bool {
    shard.set_disk_full(true);
    loop {
        wait_for_space(server).await;
        if shard.has_fault() {
            return false;
        }
        let Err(error) = server.gateway.cluster.restart_topology_group().await else {
            shard.set_disk_full(false);
            return true;
        };
        tracing::error!(%error, "failed to restart the topology group");
        let is_out_of_space =
            matches!(&error, GroupError::Storage { source, .. } if disk::is_out_of_space(source));
        if !is_out_of_space && !is_disk_full(server).await {
            return false;
        }
    }
}

/// Has a timeout, because a transfer without a quorum must not delay the reload.
async fn transfer_leadership(server: &Server) {
    let _ = timeout(TRANSFER_TIMEOUT, server.gateway.cluster.drain.transfer_all_leadership()).await;
}

async fn wait_for_space(server: &Server) {
    loop {
        sleep(SPACE_POLL_INTERVAL).await;
        if !is_disk_full(server).await && server.storage.meta.resume().is_ok() {
            return server.gateway.cluster.store_polled_topology();
        }
    }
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

pub(crate) async fn is_disk_full(server: &Server) -> bool {
    let (disk, dir) =
        (Arc::clone(&server.storage.disk), server.gateway.config.borrow().dir().to_owned());
    let probe = server.storage.offload.run(move || disk::is_full(&*disk, &dir));
    probe.await.unwrap_or(false)
}
