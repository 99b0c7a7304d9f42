//! Executes the jobs of [`crate::saves`], and records all snapshots in the event log.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_engine::{CommandError, Result};
use quoris_env::event_log::Event;
use quoris_env::next_tick;
use quoris_gateway::node_error;
use quoris_interop::CopyScope;
use tokio::time::Instant;

use crate::saves::{SaveJob, SaveKind};
use crate::server::Server;
use crate::settings::redis_files;

/// Interval between checks for an automatic snapshot.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until dropped.
pub(crate) async fn run(server: Rc<Server>) {
    let newest_index = || server.shard.status().snapshot.map(|position| position.index);
    let mut recorded_index = newest_index();
    loop {
        let mut duration_ms = None;
        if let Some(job) = server.saves.job() {
            let changes = server.shard.stats().changes.get();
            let result = execute(&server, job).await;
            let (kind, elapsed) = (job.kind, job.started_at.elapsed());
            if let Err(error) = &result {
                tracing::warn!(?kind, %error, "snapshot request failed");
                server.event_log.record(Event::SnapshotFailed);
            } else {
                tracing::info!(?kind, ?elapsed, "snapshot request finished");
                duration_ms = Some(elapsed.as_millis() as u64);
            }
            server.saves.finish(result, server.shard.unix_ms(Instant::now()), changes);
        } else {
            tokio::select! {
                biased;
                () = server.saves.job_changed() => {}
                () = next_tick(POLL_INTERVAL) => {}
            }
        }
        if let Some(index) = newest_index()
            && (recorded_index.replace(index) < Some(index) || duration_ms.is_some())
        {
            server.event_log.record(Event::SnapshotTaken { index, duration_ms });
        }
    }
}

async fn execute(server: &Server, SaveJob { kind, scope, .. }: SaveJob) -> Result {
    let (shard, writes_rdb) = (&server.shard, kind == SaveKind::Save);
    if writes_rdb && !shard.catch_up().await {
        // Like a Redis replica, a node without a leader can still save its own keys.
        if scope == CopyScope::Cluster || !shard.is_loaded() || shard.is_recovering() {
            return Err(node_error::STALE_COPY);
        }
        tracing::warn!("failed to catch up with a leader; the save may lack recent writes");
    }
    let snapshot = if writes_rdb { shard.dump_file().await } else { shard.snapshot_file().await };
    let snapshot = snapshot.map_err(|error| log_failure(&error))?;
    if writes_rdb {
        scope.check(shard)?;
    }
    let files = redis_files(&server.gateway.config.borrow());
    let disk = Arc::clone(&server.storage.disk);
    let update_files = move || {
        if writes_rdb {
            files.replace_rdb(&*disk, &snapshot)?;
        }
        if let Err(error) = files.rename_imported_aof(&*disk) {
            tracing::warn!(%error, "failed to rename the outdated Redis AOF");
        }
        Ok(())
    };
    server.storage.offload.run(update_files).await.flatten().map_err(|error| log_failure(&error))
}

fn log_failure(error: &io::Error) -> CommandError {
    tracing::error!(%error, "failed to write a requested snapshot");
    node_error::SAVE_FAILED
}
