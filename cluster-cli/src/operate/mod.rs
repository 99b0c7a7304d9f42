//! `cluster-cli operate`: a controller that reconciles a cluster with a list of node addresses, for
//! deployments that scale by replica count.
//!
//! Each round inspects every node and takes the most urgent step. Each step is an ordinary,
//! idempotent command (`create`, `add-shard`, `replace-node` and so on), so the controller is
//! almost stateless and can be restarted at any time.
//!
//! An unreachable node is waited for. Its data counts as lost only when an empty node responds at
//! its address.
//!
//! The controller knows its cluster only through the listed nodes. It therefore always keeps one of
//! them a member, and creates a cluster only if nothing indicates that one has existed.

mod reconcile;

use std::time::Duration;

use futures::future::join_all;
use quoris_types::ReplyCode;
use tokio::time::{Instant, sleep};

use self::reconcile::{NodeState, ObservedNode, Step, is_desired, next_step};
use crate::{
    address::Address,
    args::{
        AddNode, AddShard, BalanceMetric, ChangeOptions, ConfirmOptions, Operate, Output,
        Rebalance, RemoveNode, RemoveShard, ReplaceNode,
    },
    connect::{Client, Connection, Connector, diagnostics, retry},
    endpoint::Endpoint,
    error::{CliError, CliResult, ErrorCode},
    inspect::check::require_healthy,
    membership::{
        self,
        candidate::{self, NewNode, reset_node},
        create,
    },
    slots::reshard,
    system::ShutdownSignals,
    terminal::{Progress, eprint_line},
    view::{Member, View},
};

/// The timeouts for a step that transfers no data and for one that does.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
const CATCH_UP_TIMEOUT: Duration = Duration::from_hours(1);
/// How long `--once` retries a failing step.
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);
/// How long `--once` waits for a cluster that needs no step to become healthy, as after an
/// election.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the command.
pub async fn run(args: &Operate, connector: &Connector) -> CliResult {
    let shard_size = args.replicas + 1;
    if !matches!(shard_size, 1 | 3 | 5) || !args.nodes.len().is_multiple_of(shard_size) {
        return Err(CliError::aborted(format!(
            "{} nodes cannot be split into shards of {shard_size}; the shard size must be 1, 3 or \
             5 and divide the node count",
            args.nodes.len()
        )));
    }
    let mut signals = ShutdownSignals::listen()?;
    let controller = Controller {
        args,
        connector,
        shard_size,
        resets_removed: true,
        unseen: args.nodes.clone(),
        cluster: None,
    };
    tokio::select! {
        result = controller.run() => result,
        () = signals.wait() => Ok(()),
    }
}

struct Controller<'a> {
    args: &'a Operate,
    connector: &'a Connector,
    shard_size: usize,
    /// Whether removed nodes are reset and reused. That applies to nodes removed before the
    /// controller started or by the controller itself, but not to those that an operator removes.
    resets_removed: bool,
    /// The listed nodes that no round has found empty or in the topology. If one turns out to be
    /// removed, that happened before the controller started, however late the node itself starts.
    unseen: Vec<Address>,
    /// The ID of the first cluster that a round has found. The controller changes no other.
    cluster: Option<String>,
}

/// Why a round took no step.
enum IdleReason {
    /// The cluster is healthy, and has no member that it should not have.
    Done(String),
    /// The members are the intended ones, but the cluster is not healthy.
    Unhealthy(CliError),
    /// The next step cannot be taken.
    Blocked(String),
}

impl Controller<'_> {
    async fn run(mut self) -> CliResult {
        if self.args.once {
            return self.run_once().await;
        }
        let mut last_message = String::new();
        loop {
            let text = match self.reconcile().await {
                Ok(None) => {
                    last_message.clear();
                    continue;
                }
                Ok(Some(IdleReason::Done(text) | IdleReason::Blocked(text))) => text,
                Ok(Some(IdleReason::Unhealthy(error))) | Err(error) => error.to_string(),
            };
            if text != last_message {
                eprint_line(&text);
                last_message = text;
            }
            sleep(self.args.interval).await;
        }
    }

    async fn run_once(&mut self) -> CliResult {
        let mut deadline = Instant::now() + RETRY_TIMEOUT;
        let mut backoff = retry::backoff();
        let mut last_message = String::new();
        let mut settle_deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            match self.reconcile().await {
                Ok(None) => {
                    (deadline, settle_deadline) =
                        (Instant::now() + RETRY_TIMEOUT, Instant::now() + STEP_TIMEOUT);
                }
                Ok(Some(IdleReason::Done(text))) => {
                    eprint_line(text);
                    return Ok(());
                }
                Ok(Some(IdleReason::Blocked(text))) => return Err(CliError::unfinished(text)),
                Ok(Some(IdleReason::Unhealthy(error))) if Instant::now() >= settle_deadline => {
                    return Err(error);
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Ok(Some(IdleReason::Unhealthy(error))) | Err(error) => {
                    let text = format!("retrying: {error}");
                    if text != last_message {
                        eprint_line(&text);
                        last_message = text;
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Runs one round. Returns `None` if it took a step, and otherwise the reason for being idle.
    async fn reconcile(&mut self) -> CliResult<Option<IdleReason>> {
        // Nodes come and go at these addresses, so an identity holds for one step only.
        let nodes: Vec<Endpoint> = self.args.nodes.iter().cloned().map(Endpoint::seed).collect();
        let connector = self.connector;
        let (observed, mut view) = observe(&nodes, connector).await?;
        // The controller manages only the primary site.
        let is_listed_standby = |it: &&Member| it.is_standby && is_desired(it, &observed);
        if let Some(standby) = view.iter().flat_map(View::members).find(is_listed_standby) {
            return Ok(Some(IdleReason::Done(format!("site {} is a standby", standby.site))));
        }
        if self.args.standby && view.is_none() {
            return Ok(Some(IdleReason::Done("waiting for `cluster-cli site add`".into())));
        }
        view.iter_mut().for_each(View::remove_standbys);
        if let Some(conflict) = cluster_conflict(&observed, &nodes) {
            return Ok(Some(IdleReason::Blocked(conflict)));
        }
        let seed = first_member(&observed, &nodes);
        self.unseen.retain(|address| is_unseen(address, &observed, view.as_ref()));
        let removed = observed.iter().find(|node| node.state == NodeState::Removed);
        let resets_removed =
            self.resets_removed || removed.is_some_and(|node| self.unseen.contains(&node.address));
        let step = next_step(&observed, view.as_ref(), self.shard_size, resets_removed);
        let cluster = view.as_ref().and_then(|view| view.members().next()).map(|it| &it.cluster);
        if let Some(expected) = &self.cluster
            && cluster != Some(expected)
            && (view.is_some() || matches!(step, Step::Form(_) | Step::Done))
        {
            return Ok(Some(IdleReason::Blocked(format!(
                "no listed node is a member of cluster {expected} any more; restart the \
                 controller to continue without that cluster's data"
            ))));
        }
        self.cluster = self.cluster.take().or(cluster.cloned());
        if view.is_some() && step != Step::Done && is_recovery_pending(seed, connector).await? {
            return Ok(Some(IdleReason::Blocked(
                "waiting: a disaster recovery is in progress".into(),
            )));
        }
        let wait_reason = match step {
            Step::Done => None,
            Step::Wait(reason) => Some(format!("waiting: {reason}")),
            Step::Refuse(reason) => {
                self.resets_removed &= view.is_none();
                return Ok(Some(IdleReason::Blocked(reason)));
            }
            step => {
                self.resets_removed |= matches!(step, Step::RemoveShard(_));
                execute(step, seed, &nodes, self.args, connector).await?;
                return Ok(None);
            }
        };
        // Stop resetting removed nodes once a round finds a cluster and no step to take.
        self.resets_removed &= wait_reason.is_some() && view.is_none();
        let has_only_intended_members =
            view.is_some_and(|view| view.members().all(|member| is_desired(member, &observed)));
        let idle = match wait_reason {
            Some(reason) if !has_only_intended_members => IdleReason::Blocked(reason),
            waiting => match require_healthy(&primary_status(seed, connector).await?) {
                Ok(()) => IdleReason::Done(
                    waiting.unwrap_or("the cluster is in the desired state".into()),
                ),
                Err(unhealthy) => {
                    let waiting = waiting.map_or_else(String::new, |reason| format!("; {reason}"));
                    let text = format!("the cluster is not healthy: {unhealthy}{waiting}");
                    IdleReason::Unhealthy(CliError::new(unhealthy.code, text))
                }
            },
        };
        Ok(Some(idle))
    }
}

/// Whether the node at `address` is unreachable or removed, and is not in the topology.
fn is_unseen(address: &Address, observed: &[ObservedNode], view: Option<&View>) -> bool {
    let is_absent = |node: &ObservedNode| {
        node.address == *address
            && matches!(node.state, NodeState::Unreachable(_) | NodeState::Removed)
    };
    observed.iter().any(is_absent)
        && view.is_none_or(|view| view.members().all(|member| member.address != *address))
}

async fn primary_status(
    seed: &Endpoint,
    connector: &Connector,
) -> CliResult<diagnostics::ClusterStatus> {
    let mut status = diagnostics::collect(seed, connector).await?;
    status.remove_standbys();
    Ok(status)
}

/// A recovery adds and removes nodes itself, so the topology is not final until it is complete.
async fn is_recovery_pending(seed: &Endpoint, connector: &Connector) -> CliResult<bool> {
    let status = diagnostics::collect(seed, connector).await?;
    let mut health = status.reports().filter_map(|report| report.health.as_ref().ok());
    Ok(health.any(|health| health.is_recovery_pending))
}

/// Names two nodes that belong to different clusters. Any step could then change the wrong cluster.
fn cluster_conflict(observed: &[ObservedNode], nodes: &[Endpoint]) -> Option<String> {
    let members =
        nodes.iter().zip(observed).filter(|(_, entry)| matches!(entry.state, NodeState::Member(_)));
    let mut members = members.map(|(node, _)| node);
    let first = members.next()?;
    let other = members.find(|node| node.seed_cluster() != first.seed_cluster())?;
    Some(format!(
        "{first} and {other} belong to different clusters; stop the one that is misplaced"
    ))
}

/// Returns the first node that is a cluster member.
fn first_member<'a>(observed: &[ObservedNode], nodes: &'a [Endpoint]) -> &'a Endpoint {
    let member = observed.iter().position(|entry| matches!(entry.state, NodeState::Member(_)));
    &nodes[member.unwrap_or(0)]
}

/// Inspects every address, and fetches the view of the first member's cluster.
async fn observe(
    nodes: &[Endpoint],
    connector: &Connector,
) -> CliResult<(Vec<ObservedNode>, Option<View>)> {
    let states = join_all(nodes.iter().map(|node| observe_node(node, connector))).await;
    let mut observed = Vec::new();
    for (node, state) in nodes.iter().zip(states) {
        observed.push(ObservedNode { address: node.address().clone(), state: state? });
    }
    if let ([entry], [node]) = (&mut observed[..], nodes)
        && matches!(entry.state, NodeState::Empty(_))
        && !candidate::inspect_node(node, connector).await?.awaits_join()
    {
        // A single standalone node already serves, so there is nothing to form.
        entry.state = NodeState::Standalone;
    }
    if !observed.iter().any(|entry| matches!(entry.state, NodeState::Member(_))) {
        return Ok((observed, None));
    }
    let view = Client::open(first_member(&observed, nodes), connector).await?.view().await?;
    Ok((observed, Some(view)))
}

async fn observe_node(node: &Endpoint, connector: &Connector) -> CliResult<NodeState> {
    let error = match candidate::inspect_node(node, connector).await {
        Ok(new_node) => return Ok(classify(&new_node)),
        Err(error) => error,
    };
    if was_removed(node, connector).await {
        Ok(NodeState::Removed)
    } else if error.code == ErrorCode::Aborted {
        Err(error)
    } else {
        Ok(NodeState::Unreachable(error.to_string()))
    }
}

/// Maps the result of an inspection to the node's state.
fn classify(new_node: &NewNode) -> NodeState {
    let id = new_node.candidate.id.to_string();
    if new_node.has_joined() {
        NodeState::Member(id)
    } else if !new_node.is_empty() {
        NodeState::Standalone
    } else if new_node.lacks_require_join() {
        NodeState::NoRequireJoin
    } else {
        NodeState::Empty(id)
    }
}

async fn was_removed(node: &Endpoint, connector: &Connector) -> bool {
    let Ok(mut connection) = Connection::open(node, connector).await else { return false };
    let reply = connection.call(&["CLUSTER", "SHARDS"]).await;
    reply.is_err_and(|error| error.has_code(ReplyCode::NodeRemoved))
}

/// Executes a step by running the corresponding subcommand.
async fn execute(
    step: Step,
    seed: &Endpoint,
    inspected: &[Endpoint],
    args: &Operate,
    connector: &Connector,
) -> CliResult {
    let endpoint = |address: &Address| {
        let found = inspected.iter().find(|node| node.address() == address);
        found.expect("a step names only inspected nodes").clone()
    };
    let endpoints = |addresses: &[Address]| addresses.iter().map(endpoint).collect::<Vec<_>>();
    let options = ChangeOptions {
        node: seed.clone(),
        confirmation: ConfirmOptions { yes: true, dry_run: false },
        detach: false,
        output: Output { json: false },
    };
    let timeout = STEP_TIMEOUT;
    match step {
        Step::Form(nodes) => {
            let mut progress = Progress::new(false);
            create::form_cluster(
                &endpoints(&nodes),
                args.replicas,
                connector,
                STEP_TIMEOUT,
                &mut progress,
            )
            .await
            .map(drop)
        }
        Step::Reset(node) => {
            eprint_line(format_args!("{node} was removed from its cluster; resetting it"));
            reset_node(&endpoint(&node), connector, timeout).await
        }
        Step::Replace(old, new) => {
            let args = ReplaceNode { old, new: endpoint(&new), timeout: CATCH_UP_TIMEOUT, options };
            membership::replace_node(&args, connector).await
        }
        Step::Join(nodes) => {
            let nodes = endpoints(&nodes);
            let args = AddNode { nodes, shard: None, timeout: CATCH_UP_TIMEOUT, options };
            membership::add_node(&args, connector).await
        }
        Step::AddShard(nodes) => {
            let nodes = endpoints(&nodes);
            let args = AddShard { no_colocate: false, nodes, empty: false, timeout, options };
            membership::add_shard(&args, connector).await
        }
        Step::RemoveShard(shard) => {
            membership::remove_shard(&RemoveShard { shard, timeout, options }, connector).await
        }
        Step::Remove(node) => {
            let args = RemoveNode { nodes: vec![node], timeout, options };
            membership::remove_node(&args, connector).await
        }
        Step::Rebalance => {
            let (by, sample_duration) = (BalanceMetric::Slots, Duration::ZERO);
            let args = Rebalance { by, weights: vec![], threshold: 0.0, sample_duration, options };
            reshard::rebalance(&args, connector).await
        }
        Step::Wait(_) | Step::Refuse(_) | Step::Done => Ok(()),
    }
}
