//! Commits a client's change of function libraries to the topology group, the Raft group for
//! cluster metadata, from which every shard installs them.

use quoris_bus::Deadline;
use quoris_bus::ProposeError;
use quoris_engine::FunctionDryRun;
use quoris_engine::{Args, CommandError, Result};
use quoris_topology::codec::CHANGE_BYTES_MAX;
use quoris_topology::{ByteString, Change, Functions};
use quoris_types::with_code;
use tokio::time::sleep;

use super::FunctionLibraries;
use crate::sequencer::command_payload;
use crate::tags::FUNCTIONS;

const TOPOLOGY_UNAVAILABLE: CommandError =
    CommandError::fixed("CLUSTERDOWN the topology group cannot commit a change of functions now");
const OUTCOME_UNKNOWN: CommandError = CommandError::fixed(with_code!(
    OutcomeUnknown,
    "ERR the outcome of the change of functions is unknown"
));

impl FunctionLibraries {
    /// See [`crate::Shard::change_functions`].
    pub(crate) async fn change(
        &self,
        args: &Args<'_>,
        may_be_broadcast: bool,
        admit: impl AsyncFn(&Deadline) -> Result,
    ) -> Result<FunctionDryRun> {
        let timing = self.cluster.peers.timing();
        let deadline = &self.cluster.proposer.quorum_deadline();
        // Otherwise a stale node could acknowledge a request that only seems to change nothing.
        if !self.cluster.proposer.catch_up_on_records(deadline).await {
            return Err(TOPOLOGY_UNAVAILABLE);
        }
        loop {
            let caught_up = self.wait_until(deadline, || self.has_latest_version());
            if !caught_up.await {
                return Err(TOPOLOGY_UNAVAILABLE);
            }
            admit(deadline).await?;
            let mut plan = deadline
                .run(self.engine.borrow_committed())
                .await
                .map_err(|_| TOPOLOGY_UNAVAILABLE)?
                .dry_run_function_change(args, may_be_broadcast)?;
            let Some(sources) = plan.sources.take() else {
                self.record_requested(&plan.already_applied_libraries).await;
                return Ok(plan);
            };
            let version = self.cluster.view.topology().function_version() + 1;
            if self.propose_libraries(version, sources, deadline).await? {
                self.wait_until(&self.cluster.peers.deadline(timing.rpc_timeout(), []), || {
                    self.is_installed_on_all_shards(version)
                })
                .await;
                return Ok(plan);
            }
            // Wait for the concurrent change to reach this node.
            self.wait_until(deadline, || {
                self.cluster.view.topology().function_version() >= version
            })
            .await;
        }
    }

    /// Proposes `sources` as this version of the cluster's libraries. Returns false if a different
    /// record has that version.
    pub(super) async fn propose_libraries(
        &self,
        version: u64,
        sources: Vec<Vec<u8>>,
        deadline: &Deadline,
    ) -> Result<bool> {
        let cluster = &self.cluster;
        let origin = cluster.view.shard_id();
        let libraries: Vec<_> = sources.into_iter().map(ByteString).collect();
        let removes_only = cluster.view.topology().functions().is_some_and(|current| {
            libraries.iter().all(|library| current.libraries.contains(library))
        });
        let change = Change::SetFunctions(Functions { version, origin, libraries });
        let bytes = change.encode().len();
        if bytes > CHANGE_BYTES_MAX {
            return Err(CommandError::text(format!(
                "ERR the libraries of a cluster are limited to {CHANGE_BYTES_MAX} bytes in total, \
                 not {bytes}"
            )));
        }
        if !removes_only {
            self.accountant.admit_topology_change(bytes, 0)?;
        }
        let (mut is_in_doubt, mut backoff) = (false, cluster.peers.retry_backoff());
        loop {
            // Retrying is safe, because the change is idempotent.
            match cluster.proposer.propose(&change).await {
                Ok(()) => return Ok(true),
                Err(ProposeError::Refused(_)) => return Ok(false),
                Err(ProposeError::NotAppended { .. }) => {}
                Err(ProposeError::Unknown) => is_in_doubt = true,
            }
            if deadline.has_passed() {
                return Err(if is_in_doubt { OUTCOME_UNKNOWN } else { TOPOLOGY_UNAVAILABLE });
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Records in the shard's log that this shard has now received the client's own request for
    /// these libraries. A client may send the same `FUNCTION` command to every shard, and the
    /// change can reach a shard through the topology group first. The record affects the replies to
    /// later requests. Best effort: the entry may be lost.
    async fn record_requested(&self, names: &[Vec<u8>]) {
        if names.is_empty() || !self.group.get().is_leader() {
            return;
        }
        let args = [&[b"quoris.ack-libraries".to_vec()], names].concat();
        self.sequencer.propose(FUNCTIONS, command_payload(&args));
        let is_recorded = || self.engine.metadata().are_function_requests_recorded(names);
        self.wait_until(
            &self.group.get().deadline(self.cluster.peers.timing().rpc_timeout()),
            is_recorded,
        )
        .await;
    }

    /// Whether this shard has the latest version of the libraries known to this node.
    fn has_latest_version(&self) -> bool {
        self.engine.metadata().function_version() == self.cluster.view.topology().function_version()
    }

    /// Whether every shard has installed at least this version.
    fn is_installed_on_all_shards(&self, version: u64) -> bool {
        let topology = self.cluster.view.topology();
        let has_version = |shard: &quoris_topology::Shard| shard.function_version >= version;
        topology.shards().iter().all(|shard| has_version(shard) || shard.members.is_empty())
            && self.engine.metadata().function_version() >= version
    }

    /// Waits for a condition on the topology or on this shard's functions. Returns false if it does
    /// not hold by `deadline`.
    async fn wait_until(&self, deadline: &Deadline, condition: impl Fn() -> bool) -> bool {
        let (mut topology_changes, mut function_changes) =
            (self.cluster.view.changes(), self.installed.subscribe());
        let wait = async {
            while !condition() {
                tokio::select! {
                    Ok(()) = topology_changes.changed() => {}
                    Ok(()) = function_changes.changed() => {}
                }
            }
        };
        deadline.run(wait).await.is_ok()
    }
}
