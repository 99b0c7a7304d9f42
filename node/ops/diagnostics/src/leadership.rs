//! Operations that move leadership. Each reports success only after the nodes have confirmed the
//! result, and returns a sentence that describes it.

use std::fmt::Display;

use quoris_resp::Reply;
use quoris_types::{FAILOVER_MASTER_DOWN, ReplyCode};
use tokio::time::{Duration, Instant, sleep};

use crate::{
    address::Address,
    endpoint::Endpoint,
    health::GroupHealth,
    naming::shard_letter,
    status::{BUILDING_INDEXES, NodeReport, info_number, parse_info},
    view::Shard,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The leader cancels a transfer that would hold writes for too long, so the request is repeated.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// How an operation reaches the nodes.
pub trait Nodes {
    type Error: OperationError;

    /// Runs a command. An error reply is a failure.
    fn call(
        &self,
        node: &Endpoint,
        command: &[&str],
        timeout: Duration,
    ) -> impl Future<Output = Result<Reply, Self::Error>>;

    fn report(&self, node: &Endpoint) -> impl Future<Output = Result<NodeReport, Self::Error>>;

    /// Tells the user what the operation is waiting for.
    fn show_step(&mut self, text: String);
}

/// The failure of a request, or of the whole operation.
pub trait OperationError: Display + From<Failure> {
    /// The error reply that has caused it, or an empty string.
    fn reply(&self) -> &str;
}

/// Why an operation has failed although its requests have not.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Nothing has changed.
    #[error("{0}")]
    Rejected(String),
    /// The operation has started, and may still complete.
    #[error("{0}")]
    Unfinished(String),
}

/// Moves all leadership off `node`, and keeps it from being elected.
///
/// # Errors
/// Fails if the node is still a leader after `timeout`.
pub async fn drain<N: Nodes>(
    nodes: &mut N,
    node: &Endpoint,
    timeout: Duration,
) -> Result<String, N::Error> {
    let mut result = nodes.call(node, &["CLUSTER", "DRAIN"], timeout).await.map(drop);
    if result.is_ok() {
        result = wait_until_follower(nodes, node, timeout).await;
    }
    match result {
        Ok(()) => Ok(format!(
            "{node} is drained and will not become a leader until it is undrained or restarted"
        )),
        Err(error) => excuse_removed(nodes, node, error).await,
    }
}

/// Makes `node` eligible for leadership again.
///
/// # Errors
/// Fails if the node refuses.
pub async fn undrain<N: Nodes>(
    nodes: &N,
    node: &Endpoint,
    timeout: Duration,
) -> Result<String, N::Error> {
    match nodes.call(node, &["CLUSTER", "UNDRAIN"], timeout).await {
        Ok(_) => Ok(format!("{node} is no longer drained")),
        Err(error) => excuse_removed(nodes, node, error).await,
    }
}

/// Returns `error` unless the node has been removed, which may happen during the transfer.
async fn excuse_removed<N: Nodes>(
    nodes: &N,
    node: &Endpoint,
    error: N::Error,
) -> Result<String, N::Error> {
    match nodes.report(node).await {
        Err(cause) if ReplyCode::of(cause.reply()) == Some(ReplyCode::NodeRemoved) => {
            Ok(format!("{node} is no longer a member and has nothing to drain"))
        }
        _ => Err(error),
    }
}

/// Waits until the node leads neither its shard nor, if another voter can take over, the topology
/// group.
async fn wait_until_follower<N: Nodes>(
    nodes: &mut N,
    node: &Endpoint,
    timeout: Duration,
) -> Result<(), N::Error> {
    let deadline = Instant::now() + timeout;
    loop {
        let report = nodes.report(node).await?;
        let health = report.health.map_err(|error| {
            Failure::Unfinished(format!("cannot verify that {node} has stopped leading: {error}"))
        })?;
        let is_leader_of = |group: &GroupHealth| group.leader.as_ref() == Some(&report.id);
        let topology = &health.topology;
        let can_transfer_topology = topology.has_quorum && topology.voters.len() > 1;
        let is_transfer_pending =
            is_leader_of(&health.shard) || (is_leader_of(topology) && can_transfer_topology);
        if !is_transfer_pending {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let text = format!(
                "{node} is still a leader; no follower can take over now, see `cluster-cli doctor`"
            );
            return Err(Failure::Unfinished(text).into());
        }
        nodes.show_step(format!("waiting for {node} to transfer leadership"));
        sleep(POLL_INTERVAL).await;
    }
}

/// A planned transfer of a shard's leadership to one of its followers.
#[derive(Debug)]
pub struct Transfer {
    target: Endpoint,
    target_id: String,
    pub shard: Shard,
    pub letter: char,
}

impl Transfer {
    /// Plans a transfer to `node`, without changing anything.
    ///
    /// # Errors
    /// Fails if the node is not a follower that could lead.
    pub async fn plan<N: Nodes>(nodes: &N, node: &Endpoint) -> Result<Self, N::Error> {
        let report = nodes.report(node).await?;
        let reject = |reason: &str| Failure::Rejected(format!("{node} {reason}"));
        let index = report.view.shard_index_of(&report.id);
        let index = index.ok_or_else(|| reject("is not a member of any shard yet"))?;
        if let Ok(health) = &report.health {
            if health.is_standby {
                let reason =
                    "is a standby; `cluster-cli site switch` moves the leaders to its site";
                return Err(reject(reason).into());
            }
            if health.shard.leader.as_ref() == Some(&report.id) {
                let reason = "is already the leader of its shard; specify one of its followers";
                return Err(reject(reason).into());
            }
            if let Some(fault) = health.fault() {
                let reason = format!("cannot lead, because it cannot write its log: {fault}");
                return Err(reject(&reason).into());
            }
        }
        Ok(Self {
            target: Endpoint::member(node.address().clone(), report.identity()),
            shard: report.view.shards[index].clone(),
            target_id: report.id,
            letter: shard_letter(index),
        })
    }

    /// The leader according to the topology. An outdated record that names the target is ignored.
    pub fn old_leader(&self) -> Option<&Address> {
        let leader = self.shard.leader().filter(|leader| leader.id != self.target_id);
        leader.map(|leader| &leader.address)
    }

    /// Transfers the leadership.
    ///
    /// # Errors
    /// Fails if the target has not committed an entry as the leader in time.
    pub async fn run<N: Nodes>(
        &self,
        nodes: &mut N,
        timeout: Duration,
    ) -> Result<String, N::Error> {
        let (target, letter) = (&self.target, self.letter);
        self.wait_for_index_builds(nodes, timeout).await?;
        nodes.show_step(format!("transferring leadership of shard {letter} to {target}"));
        self.promote(nodes, timeout).await?;
        Ok(format!("{target} is now the leader of shard {letter}"))
    }

    /// A node refuses the leadership until it can serve searches.
    async fn wait_for_index_builds<N: Nodes>(
        &self,
        nodes: &mut N,
        timeout: Duration,
    ) -> Result<(), N::Error> {
        let target = &self.target;
        let deadline = Instant::now() + timeout;
        loop {
            let info = parse_info(&nodes.call(target, &["INFO", "search"], timeout).await?);
            if info_number(&info, BUILDING_INDEXES).unwrap_or(0_u64) == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let text = format!("{target} is still building search indexes; try again later");
                return Err(Failure::Rejected(text).into());
            }
            nodes.show_step(format!("waiting for {target} to build its search indexes"));
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests the transfer until the node's health probe commits an entry, which only a leader
    /// can do.
    async fn promote<N: Nodes>(&self, nodes: &N, timeout: Duration) -> Result<(), N::Error> {
        const FAILOVER: &[&str] = &["CLUSTER", "FAILOVER"];
        let target = &self.target;
        let started_at = Instant::now();
        let mut last_error = match nodes.call(target, FAILOVER, timeout).await {
            Err(error) if !may_be_busy(error.reply()) => return Err(error),
            result => result.err(),
        };
        let mut requested_at = started_at;
        loop {
            match nodes.report(target).await.map(|report| report.health) {
                Ok(Ok(health)) if health.shard.probe.is_some() => return Ok(()),
                Ok(_) => {}
                Err(error) => last_error = Some(error),
            }
            if started_at.elapsed() >= timeout {
                break;
            }
            if requested_at.elapsed() >= REQUEST_INTERVAL {
                last_error = nodes.call(target, FAILOVER, timeout).await.err();
                requested_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        let reason = match last_error {
            Some(error) => Some(error.to_string()),
            None => self.obstacle(nodes).await,
        };
        let text = format!(
            "{target} is not the leader of its shard after {} s: {}; the transfer may still \
             complete, see `cluster-cli status {target}`",
            timeout.as_secs(),
            reason.as_deref().unwrap_or("it has not won an election"),
        );
        Err(Failure::Unfinished(text).into())
    }

    /// Asks the leader why it has not transferred its leadership.
    async fn obstacle(&self, nodes: &impl Nodes) -> Option<String> {
        let leader = self.shard.leader()?.endpoint();
        match nodes.report(&leader).await.map(|report| report.health) {
            Ok(Ok(health)) => {
                Some(format!("{leader} reports that {}", health.shard.transfer_obstacle?))
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// A follower cannot tell a leader that runs a slow command from one that is down.
fn may_be_busy(reply: &str) -> bool {
    reply.starts_with("BUSY ") || reply == FAILOVER_MASTER_DOWN
}
