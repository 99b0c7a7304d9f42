//! The leader's task that installs the cluster's function libraries in its shard and reports the
//! installed version to the topology group, which stores the libraries as a versioned *record*.

use std::time::Duration;

use bytes::Bytes;
use quoris_topology::{Change, Functions};
use tokio::time::sleep;

use super::FunctionLibraries;
use crate::sequencer::command_payload;
use crate::tags::FUNCTIONS;

/// Initial delay before an unfinished action is retried, because a proposal can be lost.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The next action of the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncAction {
    None,
    /// The shard lacks the latest version.
    Install,
    /// The shard has this version, but the topology does not record that yet.
    Report(u64),
    /// The shard's functions are to become this version of the record. They date from before the
    /// cluster had several shards, or a disaster recovery has lost their record.
    Publish(u64),
}

impl FunctionLibraries {
    /// Runs until dropped.
    pub(crate) async fn run(&self) {
        let mut raft_state = self.group.get().watch();
        let (mut topology_changes, mut function_changes) =
            (self.cluster.view.changes(), self.installed.subscribe());
        let mut backoff = self.cluster.peers.backoff(RETRY_INTERVAL, RETRY_INTERVAL * 4);
        loop {
            let action = self.next_action();
            match action {
                SyncAction::None => backoff.reset(),
                SyncAction::Install => self.install().await,
                SyncAction::Report(version) => self.report(version).await,
                SyncAction::Publish(version) => self.publish(version).await,
            }
            let delay =
                if action == SyncAction::None { RETRY_INTERVAL } else { backoff.next_delay() };
            tokio::select! {
                result = raft_state.changed() => if result.is_err() { return },
                Ok(()) = topology_changes.changed() => {}
                Ok(()) = function_changes.changed() => {}
                () = sleep(delay), if action != SyncAction::None => {}
            }
        }
    }

    fn next_action(&self) -> SyncAction {
        if !self.group.get().is_leader() {
            return SyncAction::None;
        }
        let engine = self.engine.metadata();
        let (cluster, installed) = (&self.cluster, engine.function_version());
        let topology = cluster.view.topology();
        let newest = topology.function_version();
        if newest > installed {
            return SyncAction::Install;
        }
        // If this node's topology is merely behind, the topology group rejects the version.
        if installed > newest && topology.fence().generation > 0 {
            return SyncAction::Publish(newest + 1);
        }
        let reported = topology.shard(cluster.view.shard_id()).map(|shard| shard.function_version);
        match reported {
            // The shard's log can be ahead of this node's copy of the topology.
            Some(reported) if reported < installed.min(newest) => {
                SyncAction::Report(installed.min(newest))
            }
            Some(_) if newest == 0 && !cluster.view.is_single_shard() => {
                if engine.scripting_stats().libraries == 0 {
                    SyncAction::None
                } else {
                    SyncAction::Publish(1)
                }
            }
            _ => SyncAction::None,
        }
    }

    /// Proposes the newest record to the shard.
    async fn install(&self) {
        // The installed version is known only after the log has been applied.
        if self.group.get().renew_lease().await.is_err() {
            return;
        }
        let topology = self.cluster.view.topology();
        let Some(functions) = topology.functions() else { return };
        if functions.version <= self.engine.metadata().function_version() {
            return;
        }
        let is_origin = functions.origin == self.cluster.view.shard_id();
        let sources = functions.libraries.iter().map(|source| source.0.as_slice());
        let manifest = self.engine.metadata().function_manifest(sources);
        match manifest {
            Ok(manifest) => {
                self.sequencer.propose(FUNCTIONS, install_entry(functions, is_origin, &manifest))
            }
            Err(error) => tracing::warn!(%error, "failed to load the cluster's function libraries"),
        }
    }

    /// Reports the installed version to the topology group.
    async fn report(&self, version: u64) {
        let cluster = &self.cluster;
        let change = Change::FollowFunctions { shard: cluster.view.shard_id(), version };
        if let Err(error) = cluster.proposer.propose(&change).await {
            tracing::debug!(?error, "failed to report the function version to the topology group");
        }
    }

    /// Publishes this shard's libraries as a version of the cluster's record.
    async fn publish(&self, version: u64) {
        if self.group.get().renew_lease().await.is_err() {
            return;
        }
        let sources = self.engine.borrow_committed().await.function_sources();
        if let Err(error) = self
            .propose_libraries(version, sources, &self.group.get().deadline(RETRY_INTERVAL))
            .await
        {
            tracing::warn!(%error, "failed to publish this shard's functions to the cluster");
        }
    }

    /// Logs an error if an install entry was applied without bringing the shard up to date.
    pub(crate) fn on_entry_applied(&self, tag: Option<u64>) {
        let newest = self.cluster.view.topology().function_version();
        if tag == Some(FUNCTIONS) && self.engine.metadata().function_version() < newest {
            tracing::error!(version = newest, "failed to load the cluster's function libraries");
        }
    }
}

/// Builds the entry that installs `functions` in a shard.
fn install_entry(functions: &Functions, is_origin: bool, manifest: &[u8]) -> Bytes {
    let version = functions.version.to_string();
    let origin: &[u8] = if is_origin { b"ours" } else { b"theirs" };
    let mut args = vec![&b"quoris.libraries"[..], version.as_bytes(), origin, manifest];
    args.extend(functions.libraries.iter().map(|source| source.0.as_slice()));
    command_payload(&args)
}

#[cfg(test)]
mod tests {
    use quoris_topology::{ByteString, ShardId};

    use super::*;

    #[test]
    fn install_entry_encodes_version_origin_and_sources() {
        let libraries = vec![ByteString(b"#!lua name=a\n\xff".to_vec())];
        let functions = Functions { version: 7, origin: ShardId::new([1; 20]), libraries };
        let expected = b"*5\r\n$16\r\nquoris.libraries\r\n$1\r\n7\r\n$6\r\ntheirs\r\n$1\r\nm\r\n$14\r\n#!lua name=a\n\xff\r\n";
        assert_eq!(install_entry(&functions, false, b"m"), &expected[..]);
    }
}
