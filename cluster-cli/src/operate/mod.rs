//! `cluster-cli operate`: a controller that reconciles a cluster with a list of node addresses, for
//! deployments that scale by replica count.
//!
//! Each round inspects every node and takes the most urgent step. Each step is an ordinary,
//! idempotent command (`create`, `add-shard`, `replace-node` and so on), so the controller is
//! almost stateless and can be restarted at any time.
//!
//! An unreachable node is waited for. Its data counts as lost only when an empty node responds at
//! its address.

mod scene;

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use self::scene::{Holder, Seat, Step, is_meant, next_step};
use crate::{
    address::Address,
    args::{
        Access, AddNode, AddShard, Consent, Measure, Operate, Output, Pace, Rebalance, RemoveNode,
        RemoveShard, ReplaceNode,
    },
    check::require_healthy,
    client::Client,
    create,
    endpoint::Endpoint,
    failure::{Code, Failure, Outcome},
    membership,
    output::tell,
    progress::Progress,
    recruit::{self, Recruit},
    reshard,
    stop::Stop,
    survey,
    view::View,
    wire::Connection,
};

/// The timeouts for a step that transfers no data and for one that does.
const STEP_WITHIN: Duration = Duration::from_mins(1);
const COPY_WITHIN: Duration = Duration::from_hours(1);
/// How long `--once` retries a failing step.
const PATIENCE: Duration = Duration::from_mins(2);
/// How long `--once` waits for a cluster that needs no step to become healthy, as after an election.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the command.
pub async fn run(args: &Operate) -> Outcome {
    let copies = args.replicas + 1;
    if !matches!(copies, 1 | 3 | 5) || !args.nodes.len().is_multiple_of(copies) {
        return Err(Failure::refused(format!(
            "{} nodes cannot be split into shards of {copies}; the shard size must be 1, 3 or \
             5 and divide the node count",
            args.nodes.len()
        )));
    }
    let mut stop = Stop::listen()?;
    let operator = Operator { args, copies, resets: true };
    tokio::select! {
        outcome = operator.run() => outcome,
        () = stop.wait() => Ok(()),
    }
}

struct Operator<'a> {
    args: &'a Operate,
    copies: usize,
    /// Whether removed nodes are reset and reused. That applies to nodes removed before the
    /// controller started or by the controller itself, but not to those that an operator removes.
    resets: bool,
}

/// Why a round took no step.
enum Idle {
    /// The cluster is healthy, and has no member that it should not have.
    Done(String),
    /// The members are the intended ones, but the cluster is not healthy.
    Unhealthy(Failure),
    /// The next step cannot be taken.
    Blocked(String),
}

impl Operator<'_> {
    async fn run(mut self) -> Outcome {
        if self.args.once {
            return self.run_once().await;
        }
        let mut said = String::new();
        loop {
            let text = match self.turn().await {
                Ok(None) => {
                    said.clear();
                    continue;
                }
                Ok(Some(Idle::Done(text) | Idle::Blocked(text))) => text,
                Ok(Some(Idle::Unhealthy(failure))) | Err(failure) => failure.to_string(),
            };
            if text != said {
                tell(&text);
                said = text;
            }
            sleep(self.args.every).await;
        }
    }

    async fn run_once(&mut self) -> Outcome {
        let mut deadline = Instant::now() + PATIENCE;
        let mut backoff = crate::retry::backoff();
        let mut reported = String::new();
        let mut settled = Instant::now() + SETTLE_TIMEOUT;
        loop {
            match self.turn().await {
                Ok(None) => {
                    (deadline, settled) = (Instant::now() + PATIENCE, Instant::now() + STEP_WITHIN);
                }
                Ok(Some(Idle::Done(text))) => {
                    tell(text);
                    return Ok(());
                }
                Ok(Some(Idle::Blocked(text))) => return Err(Failure::unfinished(text)),
                Ok(Some(Idle::Unhealthy(failure))) if Instant::now() >= settled => {
                    return Err(failure);
                }
                Err(failure) if Instant::now() >= deadline => return Err(failure),
                Ok(Some(Idle::Unhealthy(failure))) | Err(failure) => {
                    let text = format!("retrying: {failure}");
                    if text != reported {
                        tell(&text);
                        reported = text;
                    }
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Runs one round. Returns `None` if it took a step, and otherwise the reason for being idle.
    async fn turn(&mut self) -> Outcome<Option<Idle>> {
        // Nodes come and go at these addresses, so an identity holds for one step only.
        let nodes: Vec<Endpoint> = self.args.nodes.iter().cloned().map(Endpoint::seed).collect();
        let password = self.args.access.password.as_deref();
        let (seats, view) = look(&nodes, password).await?;
        if let Some(conflict) = cluster_conflict(&seats, &nodes) {
            return Ok(Some(Idle::Blocked(conflict)));
        }
        let entrance = entrance(&seats, &nodes);
        let waiting = match next_step(&seats, view.as_ref(), self.copies, self.resets) {
            Step::Rest => None,
            Step::Wait(reason) => Some(format!("waiting: {reason}")),
            step => {
                self.resets |= matches!(step, Step::RemoveShard(_));
                take(step, entrance, &nodes, self.args).await?;
                return Ok(None);
            }
        };
        self.resets &= waiting.is_some() && view.is_none();
        let has_only_intended_members =
            view.is_some_and(|view| view.members().all(|member| is_meant(member, &seats)));
        let idle = match waiting {
            Some(reason) if !has_only_intended_members => Idle::Blocked(reason),
            waiting => match require_healthy(&survey::take(entrance, password).await?) {
                Ok(()) => Idle::Done(waiting.unwrap_or("the cluster is in the desired state".into())),
                Err(problems) => {
                    let waiting = waiting.map_or_else(String::new, |reason| format!("; {reason}"));
                    let text = format!("the cluster is not healthy: {problems}{waiting}");
                    Idle::Unhealthy(Failure::new(problems.code, text))
                }
            },
        };
        Ok(Some(idle))
    }
}

/// Names two nodes that belong to different clusters. Any step could then change the wrong cluster.
fn cluster_conflict(seats: &[Seat], nodes: &[Endpoint]) -> Option<String> {
    let members = nodes.iter().zip(seats).filter(|(_, it)| matches!(it.holder, Holder::Member(_)));
    let mut members = members.map(|(node, _)| node);
    let first = members.next()?;
    let other = members.find(|node| node.seed_cluster() != first.seed_cluster())?;
    Some(format!(
        "{first} and {other} belong to different clusters; stop the one that is misplaced"
    ))
}

/// Returns the first node that is a cluster member.
fn entrance<'a>(seats: &[Seat], nodes: &'a [Endpoint]) -> &'a Endpoint {
    let member = seats.iter().position(|seat| matches!(seat.holder, Holder::Member(_)));
    &nodes[member.unwrap_or(0)]
}

/// Inspects every address, and fetches the view of the first member's cluster.
async fn look(nodes: &[Endpoint], password: Option<&str>) -> Outcome<(Vec<Seat>, Option<View>)> {
    let holders = join_all(nodes.iter().map(|node| hold(node, password))).await;
    let mut seats = Vec::new();
    for (node, holder) in nodes.iter().zip(holders) {
        seats.push(Seat { address: node.address().clone(), holder: holder? });
    }
    if let ([seat], [node]) = (&mut seats[..], nodes)
        && matches!(seat.holder, Holder::Empty(_))
        && !recruit::ask(node, password).await?.awaits_join()
    {
        // A single standalone node already serves, so there is nothing to form.
        seat.holder = Holder::Stranger;
    }
    if !seats.iter().any(|seat| matches!(seat.holder, Holder::Member(_))) {
        return Ok((seats, None));
    }
    let view = Client::open(entrance(&seats, nodes), password).await?.view().await?;
    Ok((seats, Some(view)))
}

async fn hold(node: &Endpoint, password: Option<&str>) -> Outcome<Holder> {
    let failure = match recruit::ask(node, password).await {
        Ok(found) => return Ok(holder(&found)),
        Err(failure) => failure,
    };
    if was_removed(node, password).await {
        Ok(Holder::Removed)
    } else if failure.code == Code::Refused {
        Err(failure)
    } else {
        Ok(Holder::Nobody(failure.to_string()))
    }
}

fn holder(found: &Recruit) -> Holder {
    let id = found.candidate.id.to_string();
    if found.has_joined() {
        Holder::Member(id)
    } else if found.is_empty() {
        Holder::Empty(id)
    } else {
        Holder::Stranger
    }
}

async fn was_removed(node: &Endpoint, password: Option<&str>) -> bool {
    let Ok(mut connection) = Connection::open(node, password).await else { return false };
    let said = connection.call(&["CLUSTER", "SHARDS"]).await;
    said.is_err_and(|failure| failure.is_from_removed_node())
}

/// Resets a removed node and waits until it is back as an empty node.
async fn begin_anew(node: &Endpoint, password: Option<&str>) -> Outcome {
    let mut connection = Connection::open(node, password).await?;
    connection.call_patiently(&["CLUSTER", "RESET"], STEP_WITHIN).await?;
    let deadline = Instant::now() + STEP_WITHIN;
    let mut backoff = crate::retry::backoff();
    while !matches!(
        hold(&Endpoint::seed(node.address().clone()), password).await,
        Ok(Holder::Empty(_))
    ) {
        if Instant::now() >= deadline {
            return Err(Failure::unfinished(format!("{node} did not come back after CLUSTER RESET; see its log")));
        }
        sleep(backoff.next_delay()).await;
    }
    Ok(())
}

/// Executes a step by running the corresponding subcommand.
async fn take(step: Step, node: &Endpoint, inspected: &[Endpoint], args: &Operate) -> Outcome {
    let endpoint = |address: &Address| {
        let found = inspected.iter().find(|node| node.address() == address);
        found.expect("a step names only inspected nodes").clone()
    };
    let endpoints = |addresses: &[Address]| addresses.iter().map(endpoint).collect::<Vec<_>>();
    let access = || Access { password: args.access.password.clone() };
    let consent = || Consent { yes: true, dry_run: false };
    let pace = || Pace {
        node: node.clone(),
        consent: consent(),
        detach: false,
        access: access(),
        output: Output { json: false },
    };
    let (timeout, copied) = (STEP_WITHIN, COPY_WITHIN);
    match step {
        Step::Form(nodes) => {
            let (password, mut progress) = (args.access.password.as_deref(), Progress::new(false));
            let formed = create::form(
                &endpoints(&nodes),
                args.replicas,
                password,
                STEP_WITHIN,
                &mut progress,
            )
            .await;
            progress.finish();
            formed.map(drop)
        }
        Step::Reset(node) => {
            tell(format_args!("{node} was removed from its cluster; resetting it"));
            begin_anew(&endpoint(&node), args.access.password.as_deref()).await
        }
        Step::Replace(old, new) => {
            let new = endpoint(&new);
            membership::replace_node(&ReplaceNode { old, new, timeout: copied, pace: pace() }).await
        }
        Step::Join(nodes) => {
            let (nodes, pace) = (endpoints(&nodes), pace());
            membership::add_node(&AddNode { nodes, shard: None, timeout: copied, pace }).await
        }
        Step::AddShard(nodes) => {
            let (nodes, pace) = (endpoints(&nodes), pace());
            membership::add_shard(&AddShard { nodes, empty: false, timeout, pace }).await
        }
        Step::RemoveShard(shard) => {
            membership::remove_shard(&RemoveShard { shard, timeout, pace: pace() }).await
        }
        Step::Remove(node) => {
            let pace = pace();
            membership::remove_node(&RemoveNode { nodes: vec![node], timeout, pace }).await
        }
        Step::Share => {
            let (by, weights, threshold) = (Measure::Slots, Vec::new(), 0.0);
            let during = Duration::ZERO;
            reshard::rebalance(&Rebalance { by, weights, threshold, during, pace: pace() }).await
        }
        Step::Wait(_) | Step::Rest => Ok(()),
    }
}
