//! The disaster recovery procedure of `cluster-cli recover`, independent of sockets so that the
//! simulation runs it too.
//!
//! 1. **Diagnose** ([`Recovery::diagnose`]). Ask every survivor for its logs and topology, make sure
//!    that no other member answers, and derive a [`Plan`]. Nothing is changed.
//! 2. **Fence.** Every survivor stores a new generation number with the nodes declared lost. It
//!    then rejects those nodes, and suspends slot migrations.
//! 3. **Force** ([`Recovery::restore_quorums`]). In each Raft group that the survivors cannot elect
//!    a leader for, the one with the most recent log becomes the only voter. The others catch up
//!    and are promoted as usual.
//! 4. **Reconcile** ([`Recovery::reconcile_slots`]). The logs may have lost different steps of a
//!    migration. The shard with the best copy of each slot serves it, and the others drop it. The
//!    caller restores the slots that have no copy.
//! 5. **Complete** ([`Recovery::complete`]). One topology change removes the lost nodes, ends all
//!    migrations and assigns the slots.
//!
//! The *promotion* of a standby site is the same procedure, with the standbys as the survivors. The
//! nodes of the primary site are declared lost even if they answer.
//!
//! The procedure keeps no state of its own. A rerun starts again from the diagnosis, with the next
//! generation. A node accepts a generation from only one run and rejects the steps of older ones, so
//! of two concurrent runs at most one proceeds, like proposers in Paxos.
//!
//! Sources: etcd's `--force-new-cluster`, and `TiKV`'s online unsafe recovery.

mod plan;
mod promotion;
mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quoris_topology::recovery::protocol::{
    Envelope, GroupKind, NodeStatus, Request, SlotAction, SlotReport, Step,
};
use quoris_topology::recovery::{Completion, Fence};
use quoris_topology::{Node, NodeId, ShardId, Site, SlotSet, Topology};
use quoris_types::ReplyCode;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

pub use self::plan::Plan;
use self::plan::{Observations, best_survivor, can_elect};
pub use self::promotion::find_standbys;
pub use self::slots::Ownership;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long nodes may take to reach each other once they know their addresses.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends `CLUSTER RECOVER` to nodes, and reports progress.
#[expect(async_fn_in_trait, reason = "the procedure runs on one thread")]
pub trait Transport {
    /// Sends the command with the argument `request` to the client port at `address`, and returns
    /// the reply.
    ///
    /// # Errors
    /// Fails if the node is unreachable or replies with an error.
    async fn call(&self, address: &str, request: &str) -> Result<Vec<u8>, CallError>;

    /// The client address under which the topology lists `node`, as `host:port`.
    fn address_of(&self, node: &Node) -> String;

    /// Reports the current step.
    fn report(&self, step: &str);
}

/// A request that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// A description that names the node.
    pub message: String,
    pub code: Option<ReplyCode>,
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::Unfinished(error.message)
    }
}

/// Why a recovery has not been completed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A named node did not answer. Nothing was changed.
    #[error("{0}")]
    Unreachable(CallError),
    /// Nothing was changed, because no disaster was found.
    #[error(
        "nothing to recover: every shard and the topology group have a quorum; see `cluster-cli \
         doctor`"
    )]
    NothingToRecover,
    /// A precondition failed. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// A step failed.
    #[error("{0}; the recovery is not complete, run it again")]
    Unfinished(String),
}

/// A node that the operator has named, and its latest status.
#[derive(Clone, Debug)]
struct Survivor {
    address: String,
    status: NodeStatus,
}

/// One run of the procedure.
pub struct Recovery<T> {
    transport: T,
    survivors: Vec<Survivor>,
    plan: Plan,
    /// The newest topology among the survivors.
    topology: Topology,
    /// Identifies this run to the nodes.
    run: u64,
    /// The time limit of each step.
    timeout: Duration,
}

impl<T: Transport> Recovery<T> {
    /// Inspects the nodes at `addresses`, which must be all surviving members of one cluster, and
    /// waits for those that are loading their data. `site` is to be the primary site afterwards.
    /// `run` is a random number.
    ///
    /// # Errors
    /// [`Error::Unreachable`], [`Error::NothingToRecover`] or [`Error::Refused`].
    pub async fn diagnose(
        transport: T,
        addresses: &[String],
        site: Option<&Site>,
        run: u64,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let survivors = inspect_all(&transport, addresses, timeout).await?;
        let topology = plan::newest_topology(&survivors)?;
        let mut recovery =
            Recovery { transport, survivors, plan: Plan::default(), topology, run, timeout };
        let observations = recovery.observe().await.map_err(Error::Unreachable)?;
        let name = |node: &Node| recovery.transport.address_of(node);
        let Recovery { survivors, topology, .. } = &recovery;
        recovery.plan = Plan::new(survivors, topology, site, &observations, name)?;
        recovery.require_disk_space().await?;
        Ok(recovery)
    }

    /// Every remaining member must store the new generation. If only some could, they would be left
    /// in an incomplete recovery.
    async fn require_disk_space(&self) -> Result<(), Error> {
        let Some(fence) = &self.plan.fence else { return Ok(()) };
        let remaining = self.survivors.iter().filter(|node| !fence.lost.contains(&node.status.id));
        let checks = remaining.map(async |node| {
            let is_full = self.call::<bool>(node, Request::CheckSpace).await;
            is_full.map(|it| it.then_some(node.address.as_str())).map_err(Error::Unreachable)
        });
        let full: Vec<&str> = try_join_all(checks).await?.into_iter().flatten().collect();
        if full.is_empty() {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "these nodes have a full disk and cannot record the recovery; free space first: {}",
            full.join(" ")
        )))
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The newest topology that a survivor had when it was last asked.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The shards that have a survivor with data, in topology order.
    pub fn surviving_shards(&self) -> Vec<ShardId> {
        let shards = self.topology.shards().iter().map(|shard| shard.id);
        shards.filter(|shard| !self.members(*shard).is_empty()).collect()
    }

    /// Reconnects the survivors, fences the lost nodes, gives every surviving group a leader and
    /// skips poison commands.
    ///
    /// # Errors
    /// [`Error::Unfinished`].
    pub async fn restore_quorums(&mut self) -> Result<(), Error> {
        if self.plan.reconnects {
            self.reconnect().await?;
        }
        if let Some(fence) = self.plan.fence.clone() {
            self.transport.report(&format!("starting generation {}", fence.generation));
            self.survivors.retain(|survivor| !fence.lost.contains(&survivor.status.id));
            self.prepare(&fence).await?;
            self.force(GroupKind::Topology, self.survivors.iter().collect()).await?;
            for shard in self.surviving_shards() {
                self.force(GroupKind::Shard, self.members(shard)).await?;
            }
        }
        for (node, command) in &self.plan.skips {
            self.transport.report(&format!("skipping {command}"));
            let stopped = self.survivors.iter().filter(|survivor| survivor.status.id == *node);
            self.call_any::<()>(stopped.collect(), &Request::Skip(command.clone())).await?;
        }
        self.transport.report("waiting for the leaders");
        self.wait_until(Self::check_leaders).await?;
        self.check_for_unknown_members()
    }

    /// Lets nodes that have joined since the diagnosis take part.
    ///
    /// # Errors
    /// [`Error::Unfinished`].
    pub async fn add_nodes(&mut self, addresses: &[String]) -> Result<(), Error> {
        for address in addresses {
            let node = inspect(&self.transport, address).await?;
            if self.survivors.iter().all(|survivor| survivor.status.id != node.status.id) {
                self.survivors.push(node);
            }
        }
        if let Some(fence) = self.plan.fence.clone() {
            self.prepare(&fence).await?;
        }
        self.wait_until(Self::check_leaders).await
    }

    /// Leaves each slot with the one shard that has its best copy. Returns `None` if the plan does
    /// not start a generation, so that slots are not affected.
    ///
    /// # Errors
    /// [`Error::Unfinished`].
    pub async fn reconcile_slots(&mut self) -> Result<Option<Ownership>, Error> {
        if self.plan.fence.is_none() {
            return Ok(None);
        }
        self.transport.report("comparing the slots in the shards' logs");
        let mut reports = BTreeMap::new();
        for shard in self.surviving_shards() {
            reports.insert(shard, self.call_leader::<SlotReport>(shard, Step::ReportSlots).await?);
        }
        // A migration may have been decided just before the jobs stopped.
        self.wait_until(Self::check_leaders).await?;
        let ownership = Ownership::resolve(&self.topology, &reports);
        // No slot is served twice, even for a moment.
        for (action, changes) in
            [(SlotAction::Drop, &ownership.to_drop), (SlotAction::Serve, &ownership.to_serve)]
        {
            for (shard, slots) in changes {
                self.change_slots(*shard, action, slots).await?;
            }
        }
        Ok(Some(ownership))
    }

    /// Gives slots without a copy to `shard`, which empties them. Until the recovery is complete,
    /// only connections that have sent [`Recovery::begin_restore_request`] can access them.
    ///
    /// # Errors
    /// [`Error::Unfinished`].
    pub async fn assign_missing(
        &self,
        ownership: &mut Ownership,
        shard: ShardId,
        slots: &SlotSet,
    ) -> Result<(), Error> {
        self.change_slots(shard, SlotAction::Reset, slots).await?;
        ownership.owners.entry(shard).or_default().insert_all(slots);
        slots.iter().for_each(|slot| _ = ownership.missing.remove(slot));
        Ok(())
    }

    /// The argument of `CLUSTER RECOVER` for a connection to `node` that restores keys.
    pub fn begin_restore_request(&self, node: NodeId) -> String {
        encode(Some(node), self.in_generation(Step::BeginRestore))
    }

    /// Commits the result to the topology, and waits until every survivor has it and votes again.
    /// `ownership` is the result of [`Recovery::reconcile_slots`].
    ///
    /// # Errors
    /// [`Error::Unfinished`].
    ///
    /// # Panics
    /// Panics if a slot is still missing.
    pub async fn complete(&mut self, ownership: Option<Ownership>) -> Result<(), Error> {
        if let Some((fence, ownership)) = self.plan.fence.clone().zip(ownership) {
            assert!(ownership.missing.is_empty(), "every slot has an owner");
            self.transport.report("updating the topology");
            let epochs = self.survivors.iter().map(|survivor| survivor.status.topology.epoch());
            let owners = ownership.owners.iter();
            let step = Step::Complete(Completion {
                fence,
                epoch: epochs.max().unwrap_or_default(),
                owners: owners.map(|(shard, slots)| (*shard, slots.ranges().collect())).collect(),
                promoted_site: self.plan.promoted_site.clone(),
            });
            self.call_any::<()>(self.survivors.iter().collect(), &self.in_generation(step)).await?;
        }
        self.transport.report("waiting for the nodes to catch up");
        self.wait_until(Self::check_converged).await?;
        if self.plan.reconnects {
            self.wait_for_recorded_addresses().await?;
        }
        Ok(())
    }

    /// Finds out which members answer the survivors on the bus, and this tool on their client ports.
    async fn observe(&self) -> Result<Observations, CallError> {
        let is_named = |id: NodeId| self.survivors.iter().any(|survivor| survivor.status.id == id);
        let unnamed = self.topology.nodes().filter(|node| !is_named(node.id));
        let (probes, answering) =
            tokio::join!(self.probe(), self.running_at_recorded_address(unnamed));
        Ok(Observations { peers: probes?, answering })
    }

    /// The peers that each survivor reaches.
    async fn probe(&self) -> Result<BTreeMap<NodeId, BTreeSet<NodeId>>, CallError> {
        let probes = self.survivors.iter().map(async |survivor| {
            Ok::<_, CallError>((survivor.status.id, self.call(survivor, Request::Probe).await?))
        });
        Ok(try_join_all(probes).await?.into_iter().collect())
    }

    async fn running_at_recorded_address(
        &self,
        nodes: impl Iterator<Item = &Node>,
    ) -> BTreeSet<NodeId> {
        let checks = nodes.map(async |node| {
            let found = inspect(&self.transport, &self.transport.address_of(node)).await.ok()?;
            let is_member = Some(found.status.cluster) == self.topology.cluster_id();
            (found.status.id == node.id && is_member).then_some(node.id)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn reconnect(&mut self) -> Result<(), Error> {
        self.transport.report("reconnecting the nodes");
        let deadline = Instant::now() + RECONNECT_TIMEOUT.min(self.timeout);
        loop {
            let peers = self.probe().await?;
            let pairs = plan::disconnected_pairs(&self.survivors, &peers);
            let Some((from, to)) = pairs.first() else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(Error::Unfinished(format!(
                    "{} cannot reach the cluster bus of {} at {}; check firewalls, the cluster \
                     secret and tls-cluster",
                    from.address,
                    to.address,
                    bus_addresses(to).join(" or ")
                )));
            }
            let requests = self.survivors.iter().map(|survivor| {
                let targets = pairs.iter().filter(|(from, _)| from.status.id == survivor.status.id);
                let addresses = targets.flat_map(|(_, to)| {
                    bus_addresses(to).into_iter().map(|address| (to.status.id, address))
                });
                self.call::<()>(survivor, Request::Reconnect(addresses.collect()))
            });
            try_join_all(requests).await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Each node records its own address once its peers have reached it there for a while.
    async fn wait_for_recorded_addresses(&mut self) -> Result<(), Error> {
        self.transport.report("waiting for the topology to record the addresses");
        let deadline = Instant::now() + RECONNECT_TIMEOUT.min(self.timeout);
        loop {
            self.wait_until(Self::check_converged).await?;
            let nodes = self.survivors.iter().filter_map(|it| self.topology.node(it.status.id));
            let found = self.running_at_recorded_address(nodes.clone()).await;
            let Some(node) = nodes.into_iter().find(|node| !found.contains(&node.id)) else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(Error::Unfinished(format!(
                    "node {} is still listed at {}; set its cluster-announce-ip",
                    node.id,
                    self.transport.address_of(node)
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn prepare(&mut self, fence: &Fence) -> Result<(), Error> {
        let request = Request::Prepare { fence: fence.clone(), run: self.run };
        let replies = self.survivors.iter().map(|survivor| self.call(survivor, request.clone()));
        let statuses = try_join_all(replies).await?;
        self.survivors.iter_mut().zip(statuses).for_each(|(node, status)| node.status = status);
        Ok(())
    }

    /// Continues a group from its most recent log, unless `members` can elect a leader.
    async fn force(&self, group: GroupKind, members: Vec<&Survivor>) -> Result<(), Error> {
        let best = best_survivor(&members, group).filter(|_| !can_elect(&members, group));
        let Some(best) = best else { return Ok(()) };
        let learners = members.iter().map(|member| member.status.id).collect();
        let request = self.in_generation(Step::Force { group, learners });
        Ok(self.call(best, request).await?)
    }

    /// The recovered topology can list nodes that no survivor had applied at the diagnosis.
    fn check_for_unknown_members(&self) -> Result<(), Error> {
        let unknown = self.topology.nodes().find(|node| !self.plan.known.contains(&node.id));
        match unknown {
            Some(node) if self.survivors.iter().all(|it| it.status.id != node.id) => {
                let address = self.transport.address_of(node);
                Err(Error::Unfinished(format!("the topology has another member, {address}")))
            }
            _ => Ok(()),
        }
    }

    fn check_leaders(&self) -> Result<(), Error> {
        if !self.survivors.iter().any(|survivor| survivor.status.topology_log.is_leader) {
            return Err(Error::Unfinished("the topology group has no leader".to_owned()));
        }
        for shard in self.surviving_shards() {
            let members = self.members(shard);
            if !members.iter().any(|member| member.status.shard_log.is_leader) {
                return Err(Error::Unfinished(format!(
                    "the shard of {} has no leader",
                    members[0].address
                )));
            }
        }
        Ok(())
    }

    fn check_converged(&self) -> Result<(), Error> {
        self.check_leaders()?;
        let is_member = |it: &&Survivor| self.topology.node(it.status.id).is_some();
        for Survivor { address, status } in self.survivors.iter().filter(is_member) {
            let generation = self.plan.fence.as_ref().map_or(0, |fence| fence.generation);
            if status.topology.fence().generation < generation
                || status.topology.epoch() < self.topology.epoch()
            {
                return Err(Error::Unfinished(format!(
                    "{address} does not have the current topology"
                )));
            }
            let is_skipped = |it| self.plan.skips.iter().any(|(_, command)| command == it);
            if status.poison.as_ref().is_some_and(is_skipped) {
                return Err(Error::Unfinished(format!("{address} is in safe mode")));
            }
            let log = &status.shard_log;
            let should_vote = !self.topology.is_standby(status.id);
            let has_role = matches!(
                &log.voters[..],
                [voters] if voters.contains(&status.id.raft_id()) == should_vote
            );
            if self.plan.forced_shards.contains(&status.shard) && (!has_role || log.has_lost_state)
            {
                return Err(Error::Unfinished(format!("{address} has not caught up")));
            }
        }
        Ok(())
    }

    /// Refreshes the survivors' statuses until `check` succeeds.
    async fn wait_until(&mut self, check: fn(&Self) -> Result<(), Error>) -> Result<(), Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let result = self.refresh().await.map_err(Error::from).and_then(|()| check(self));
            self.check_not_superseded()?;
            match result {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    async fn refresh(&mut self) -> Result<(), CallError> {
        let replies = self.survivors.iter().map(|survivor| self.call(survivor, Request::Status));
        let statuses = try_join_all(replies).await?;
        self.survivors.iter_mut().zip(statuses).for_each(|(node, status)| node.status = status);
        // A leader has applied all changes, including those that do not advance the epoch.
        if let Some(leader) = self.survivors.iter().find(|it| it.status.topology_log.is_leader) {
            self.topology = leader.status.topology.clone();
        }
        Ok(())
    }

    fn check_not_superseded(&self) -> Result<(), Error> {
        let newest = self.survivors.iter().map(|survivor| survivor.status.fence.generation).max();
        match self.plan.fence.as_ref().filter(|fence| Some(fence.generation) < newest) {
            Some(_) => Err(Error::Unfinished("another recovery has started".to_owned())),
            None => Ok(()),
        }
    }

    async fn change_slots(
        &self,
        shard: ShardId,
        action: SlotAction,
        slots: &SlotSet,
    ) -> Result<(), Error> {
        self.call_leader(shard, Step::ChangeSlots { action, slots: slots.ranges().collect() }).await
    }

    async fn call_leader<R: DeserializeOwned>(
        &self,
        shard: ShardId,
        step: Step,
    ) -> Result<R, Error> {
        let mut members = self.members(shard);
        members.sort_by_key(|member| !member.status.shard_log.is_leader);
        self.call_any(members, &self.in_generation(step)).await
    }

    /// Tries `nodes` in turn until one of them succeeds.
    async fn call_any<R: DeserializeOwned>(
        &self,
        nodes: Vec<&Survivor>,
        request: &Request,
    ) -> Result<R, Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let mut errors = Vec::new();
            for node in &nodes {
                match self.call(node, request.clone()).await {
                    Ok(reply) => return Ok(reply),
                    Err(error) if error.code == Some(ReplyCode::Superseded) => {
                        return Err(error.into());
                    }
                    Err(error) => errors.push(error.message),
                }
            }
            if Instant::now() >= deadline {
                return Err(Error::Unfinished(errors.into_iter().next().unwrap_or_default()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn call<R: DeserializeOwned>(
        &self,
        node: &Survivor,
        request: Request,
    ) -> Result<R, CallError> {
        call(&self.transport, &node.address, &encode(Some(node.status.id), request)).await
    }

    fn in_generation(&self, step: Step) -> Request {
        let generation = self.plan.fence.as_ref().map_or(0, |fence| fence.generation);
        Request::InGeneration { generation, step }
    }

    fn members(&self, shard: ShardId) -> Vec<&Survivor> {
        let is_lost = |id| self.plan.fence.as_ref().is_some_and(|fence| fence.lost.contains(id));
        let members = self.survivors.iter().filter(|survivor| survivor.status.shard == shard);
        members.filter(|member| !is_lost(&member.status.id)).collect()
    }
}

/// The addresses at which a survivor's bus may be reachable: on the host that the operator named,
/// and on the one that the node reports.
fn bus_addresses(node: &Survivor) -> Vec<String> {
    let NodeStatus { host, bus_port, .. } = &node.status;
    let reported = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    let named = node.address.rsplit_once(':').map_or("", |(host, _)| host);
    let mut addresses = vec![format!("{reported}:{bus_port}"), format!("{named}:{bus_port}")];
    addresses.dedup();
    addresses
}

/// Returns those of `candidates` that are members of the same cluster as a node of `named`. The
/// others are empty, or have been removed or declared lost.
///
/// # Errors
/// [`Error::Unreachable`], because a node that does not answer may hold acknowledged writes.
pub async fn select_members(
    transport: &impl Transport,
    named: &[String],
    candidates: &[String],
    timeout: Duration,
) -> Result<Vec<String>, Error> {
    let named = inspect_all(transport, named, timeout).await?;
    let is_member = |Survivor { status, .. }: &Survivor| {
        let has_left = |other: &Survivor| {
            other.status.fence.lost.contains(&status.id)
                || other.status.topology.was_removed(status.id.raft_id())
        };
        status.membership_error.is_none()
            && named.iter().any(|other| other.status.cluster == status.cluster)
            && !named.iter().any(has_left)
    };
    let candidates = inspect_all(transport, candidates, timeout).await?;
    Ok(candidates.into_iter().filter(is_member).map(|member| member.address).collect())
}

/// Waits up to `timeout` for nodes that are starting.
async fn inspect_all(
    transport: &impl Transport,
    addresses: &[String],
    timeout: Duration,
) -> Result<Vec<Survivor>, Error> {
    let deadline = Instant::now() + timeout;
    let inspect_when_started = async |address| loop {
        match inspect(transport, address).await {
            Err(CallError { code: Some(ReplyCode::Starting), .. }) if Instant::now() < deadline => {
            }
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    };
    let nodes = try_join_all(addresses.iter().map(|it| inspect_when_started(it.as_str())));
    nodes.await.map_err(Error::Unreachable)
}

async fn inspect(transport: &impl Transport, address: &str) -> Result<Survivor, CallError> {
    let status = call(transport, address, &encode(None, Request::Status)).await?;
    Ok(Survivor { address: address.to_owned(), status })
}

async fn call<R: DeserializeOwned>(
    transport: &impl Transport,
    address: &str,
    request: &str,
) -> Result<R, CallError> {
    let reply = transport.call(address, request).await?;
    serde_json::from_slice(&reply).map_err(|error| CallError {
        message: format!("{address} sent a malformed reply: {error}"),
        code: None,
    })
}

fn encode(to: Option<NodeId>, request: Request) -> String {
    serde_json::to_string(&Envelope { to, request }).expect("a request serializes as JSON")
}
