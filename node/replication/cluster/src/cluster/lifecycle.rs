//! Builds, starts, reconfigures and stops the components, and passes them each new topology.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::join4;
use quoris_bus::{Peers, Timing};
use quoris_consensus::{
    CompactionLimits, DiskHealth, GroupEnv, GroupError, GroupHandle, GroupOptions, LogKind, Role,
};
use quoris_env::{Durability, Env, StopHandle, Transport};
use quoris_topology::Topology;
use quoris_types::{GroupId, LogIndex};

use crate::cluster::Cluster;
use crate::fitness::drain::Drain;
use crate::fitness::placement::Placement;
use crate::fitness::{self, Fitness};
use crate::gossip::{self, Gossip, GossipState};
use crate::local::bootstrap_config::{
    BootstrapConfig, BootstrapConfigError, RotationError, RotationStep,
};
use crate::local::options::ClusterOptions;
use crate::local::stored_topology::StoredTopology;
use crate::local::versions::Versions;
use crate::membership::Membership;
use crate::peers::addresses::Addresses;
use crate::peers::copies::CopyDetector;
use crate::peers::leaders::{self, Leaders};
use crate::peers::monitor::PeerMonitor;
use crate::peers::own_address::{self, OwnAddress};
use crate::replicas::digests::Digests;
use crate::replicas::memory::MemoryReports;
use crate::replicas::migrations::Migrations;
use crate::replicas::standbys::Standbys;
use crate::tasks::Tasks;
use crate::topology::groups::{Groups, Running};
use crate::topology::proposals::Proposer;
use crate::topology::state_machine::{PendingProposals, TopologyMachine};
use crate::topology::view::{ClusterView, RoutingChange};
use crate::{
    cluster::events, operations::balance, operations::finalize, operations::members,
    operations::recovery, operations::topology_poll,
};

/// The topology group's log is compacted when it has grown by this much.
const SNAPSHOT_LOG_BYTES: u64 = 1 << 20;

impl Cluster {
    /// Builds the initial state from the data directory, without contacting any peer. `addresses`
    /// is the address book that `peers` uses.
    ///
    /// # Errors
    /// Returns an error if the metadata cannot be read or written, or if a member lacks
    /// `cluster-require-join`.
    #[expect(clippy::too_many_lines, reason = "it only connects the components")]
    pub fn new<T: Transport>(
        bootstrap_config: BootstrapConfig,
        options: ClusterOptions,
        (addresses, peers): (Addresses, Peers),
        stop: StopHandle,
        env: &Env<T>,
    ) -> Result<Rc<Self>, BootstrapConfigError> {
        let (meta, clock, event_log, timing) =
            (&env.meta, &env.clock, &env.event_log, peers.timing());
        let topology = bootstrap_config.initial_topology(meta);
        addresses.record(&topology);
        let view = Rc::new(ClusterView::new(bootstrap_config, options, topology));
        let (groups, tasks) = (Rc::new(Groups::new(view.clone())), Rc::new(Tasks::start()));
        let versions = Versions::new(view.topology().cluster_version(), stop.clone(), env);
        let pending_proposals = PendingProposals::default();
        let proposer = Rc::new(Proposer::new(
            view.clone(),
            groups.clone(),
            peers.clone(),
            clock.clone(),
            pending_proposals.clone(),
        ));
        let monitor = Rc::new(PeerMonitor::new(
            view.clone(),
            groups.clone(),
            clock.clone(),
            event_log.clone(),
            timing,
        ));
        let membership = Rc::new(Membership::load(view.clone(), groups.clone(), timing, stop, env));
        if !membership.may_start() {
            return Err(BootstrapConfigError::NoRequireJoin);
        }
        let placement = Rc::new(Placement::new(view.clone()));
        let gossip = Rc::new(Gossip {
            leaders: Rc::new(Leaders::new(
                view.clone(),
                groups.clone(),
                peers.clone(),
                proposer.clone(),
                monitor.clone(),
                event_log.clone(),
                tasks.clone(),
            )),
            own_address: Rc::new(OwnAddress::load(
                view.clone(),
                proposer.clone(),
                meta.clone(),
                timing,
            )?),
            copies: Rc::new(CopyDetector::new(
                view.clone(),
                groups.clone(),
                event_log.clone(),
                tasks.clone(),
                env.entropy.next_u64(),
            )),
            digests: Rc::new(Digests::new(view.clone(), groups.clone(), event_log.clone())),
            drain: Rc::new(Drain::new(groups.clone(), placement.clone())),
            placement,
            memory: Rc::new(MemoryReports::new(view.clone(), groups.clone(), addresses.clone())),
            migrations: Rc::new(Migrations::new(
                view.clone(),
                groups.clone(),
                peers.clone(),
                proposer.clone(),
                clock.clone(),
            )),
            gateways: Rc::default(),
            redis_replicas: Rc::default(),
            sync_pacing: Rc::default(),
            versions: Rc::new(versions),
            view,
            groups,
            membership,
            monitor,
            tasks,
            peers: peers.clone(),
            addresses: addresses.clone(),
            state: GossipState::default(),
        });
        Ok(Rc::new(Self {
            view: gossip.view.clone(),
            groups: gossip.groups.clone(),
            membership: gossip.membership.clone(),
            monitor: gossip.monitor.clone(),
            leaders: gossip.leaders.clone(),
            own_address: gossip.own_address.clone(),
            copies: gossip.copies.clone(),
            digests: gossip.digests.clone(),
            drain: gossip.drain.clone(),
            placement: gossip.placement.clone(),
            fitness: Rc::new(Fitness::new(
                &gossip,
                DiskHealth::new(env.disk_monitor.clone(), timing),
            )),
            memory: gossip.memory.clone(),
            migrations: gossip.migrations.clone(),
            gateways: gossip.gateways.clone(),
            redis_replicas: gossip.redis_replicas.clone(),
            standbys: Rc::new(Standbys::new(gossip.view.clone(), gossip.groups.clone())),
            versions: gossip.versions.clone(),
            tasks: gossip.tasks.clone(),
            proposer,
            gossip,
            peers,
            addresses,
            pending_proposals,
            clock: clock.clone(),
            event_log: event_log.clone(),
            meta: meta.clone(),
            stored_topology: StoredTopology::new(meta.clone()),
            disk: env.disk.clone(),
            dir: env.data.path().to_owned(),
        }))
    }

    /// Starts the topology group, bootstraps the groups that the plan assigns to this node, and
    /// spawns the background tasks. `on_routing_change` is called whenever an input to command
    /// routing changes.
    ///
    /// # Errors
    /// Returns an error if the topology group cannot start or a group cannot be bootstrapped.
    pub async fn start(
        self: &Rc<Self>,
        shard: GroupHandle,
        timing: Timing,
        env: &GroupEnv,
        on_routing_change: impl Fn(RoutingChange) + 'static,
    ) -> Result<(), GroupError> {
        self.view.set_routing_callback(Box::new(on_routing_change));
        self.start_topology_group(shard.clone(), timing, env.clone()).await?;
        self.tasks.spawn(members::reconcile_shard_members(Rc::clone(self), shard.clone()));
        self.tasks.spawn(leaders::watch_shard_leader(
            self.leaders.clone(),
            self.own_address.clone(),
            shard.clone(),
        ));
        let (drain, group) = (self.drain.clone(), shard.clone());
        self.tasks
            .spawn(async move { group.transfer_while_applying(|node| drain.may_lead(node)).await });
        self.tasks.spawn(balance::balance_leaders(Rc::clone(self), shard.clone()));
        self.tasks.spawn(events::record_integrity_events(self.event_log.clone(), shard.clone()));
        self.tasks.spawn(fitness::avoid_leadership(self.fitness.clone(), shard));
        self.tasks.spawn(own_address::sync_recorded_address(self.own_address.clone()));
        self.tasks.spawn(gossip::contact_seeds(self.gossip.clone()));
        self.tasks.spawn(recovery::contact_lost_nodes(Rc::clone(self)));
        self.tasks.spawn(gossip::ping_loop(self.gossip.clone()));
        self.tasks.spawn(self.standbys.clone().sample_commits());
        self.tasks.spawn(recovery::check_fence(Rc::clone(self)));
        self.tasks.spawn(finalize::finalize_while_outdated(Rc::clone(self)));
        Ok(())
    }

    /// Starts the topology group again from its stored state, after a storage fault has stopped it.
    /// The shard's group keeps running. Does nothing after [`Cluster::stop`].
    ///
    /// # Errors
    /// As [`Cluster::start`]. The call can be repeated.
    pub async fn restart_topology_group(self: &Rc<Self>) -> Result<(), GroupError> {
        let Some(Running { shard, topology, timing, env }) = self.groups.running() else {
            return Ok(());
        };
        topology.shutdown().await;
        self.start_topology_group(shard, timing, env).await
    }

    /// Starts the topology group, and the tasks that end when it stops. After a fault, the node
    /// polls the topology until the group is replaced.
    async fn start_topology_group(
        self: &Rc<Self>,
        shard: GroupHandle,
        timing: Timing,
        env: GroupEnv,
    ) -> Result<(), GroupError> {
        let weak_self = Rc::downgrade(self);
        let machine = TopologyMachine::new(
            self.pending_proposals.clone(),
            move |topology, index, changes| {
                if let Some(cluster) = weak_self.upgrade() {
                    cluster.on_topology_applied(topology, index, changes);
                }
            },
        );
        let machine = Rc::new(RefCell::new(machine));
        let outcomes = self.pending_proposals.outcome_callback();
        let group = GroupHandle::start(self.group_options(timing), machine, outcomes, &env).await?;
        self.groups.set_running(Running {
            shard: shard.clone(),
            topology: group.clone(),
            timing,
            env,
        });
        self.membership.update_suspension();
        self.bootstrap_groups(&shard).await?;
        if self.membership.is_removed() {
            self.groups.stop_campaigning();
        }
        let mut raft_state = group.watch();
        let tasks = join4(
            members::maintain_topology(Rc::clone(self)),
            members::reconcile_topology_members(Rc::clone(self)),
            events::record_integrity_events(self.event_log.clone(), group.clone()),
            fitness::avoid_leadership(self.fitness.clone(), group),
        );
        let cluster = Rc::clone(self);
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = tasks => {}
                _ = raft_state.wait_for(|state| state.role == Role::Stopped) => {}
            }
            if raft_state.wait_for(|state| state.fault.is_some()).await.is_ok() {
                let is_current = |group: GroupHandle| group.watch().same_channel(&raft_state);
                let is_stopped = || cluster.groups.topology_group().is_some_and(is_current);
                topology_poll::poll_topology(&cluster, is_stopped).await;
            }
        });
        Ok(())
    }

    fn group_options(&self, timing: Timing) -> GroupOptions {
        GroupOptions {
            group: GroupId::topology(),
            cluster_id: self.view.cluster_id(),
            raft_id: self.view.raft_id(),
            timing,
            durability: Durability::Always,
            log: LogKind::Meta,
            data_dir: self.dir.clone(),
            has_replicas: !self.view.is_single_node(),
            has_client_writes: |_| true,
            // Keep a log tail so that slightly lagging nodes need no snapshot.
            compaction: CompactionLimits {
                snapshot_after: SNAPSHOT_LOG_BYTES,
                retained: SNAPSHOT_LOG_BYTES / 16,
            },
        }
    }

    /// Stops the background tasks and the topology group. The caller stops the shard's group.
    pub async fn stop(&self) {
        self.tasks.stop().await;
        self.groups.shut_down().await;
    }

    /// Replaces the cluster configuration after `CONFIG SET`.
    pub fn configure(&self, options: ClusterOptions) {
        self.own_address.prepare_change(&options.address);
        self.view.set_options(options);
        self.view.notify_change();
        self.view.notify_routing_change(RoutingChange::Topology);
    }

    /// Stores and adopts a topology that the topology group has applied up to `index`.
    fn on_topology_applied(&self, topology: &Topology, index: LogIndex, changes: Option<&[Bytes]>) {
        if self.view.is_stale_topology(topology, index) {
            self.stored_topology.interrupt();
            return;
        }
        self.store_topology(topology, changes);
        self.view.set_polled_index(LogIndex::default());
        self.adopt_topology(topology);
    }

    /// Stores the topology that was polled while the disk was full, so that a reload does not
    /// readmit the users that were deleted in that time.
    pub fn store_polled_topology(&self) {
        if self.view.polled_index() > LogIndex::default() {
            self.store_topology(&self.view.topology(), None);
            self.stored_topology.interrupt();
        }
    }

    /// Estimates the size of the encoded topology without encoding it. The result still counts what
    /// recent changes have removed.
    pub fn estimated_topology_bytes(&self) -> Option<usize> {
        self.stored_topology.bytes().filter(|_| self.view.polled_index() == LogIndex::default())
    }

    fn store_topology(&self, topology: &Topology, changes: Option<&[Bytes]>) {
        if let Err(error) = self.stored_topology.store(topology, changes) {
            tracing::warn!(%error, "failed to store the topology for the next start");
        }
    }

    /// Passes a committed topology to all components.
    pub(crate) fn adopt_topology(&self, topology: &Topology) {
        self.addresses.record(topology);
        self.leaders.retain_known(topology);
        self.monitor.detector_mut().retain(|node| topology.node(node).is_some());
        self.gossip.retain_peers(topology);
        let is_first = !self.view.is_formed();
        let previous = self.view.set_topology(topology.clone());
        events::record_topology_changes(&*self.event_log, (&previous, topology), is_first);
        self.versions.activate(topology.cluster_version());
        self.membership.refresh_join_state();
        self.membership.learn_fence(topology.fence());
        if topology.was_removed(self.view.raft_id()) {
            self.membership.on_removed();
        }
        self.view.notify_change();
        self.view.notify_routing_change(RoutingChange::Topology);
    }

    /// Stores one step of the rotation to `version` durably, then applies it to the cluster bus.
    ///
    /// # Errors
    /// See [`RotationError`]. The secrets in use are unchanged.
    pub fn rotate_secret(&self, version: u64, step: RotationStep) -> Result<(), RotationError> {
        self.view.bootstrap_config().rotate_secret(version, step, &self.meta, self.peers.tls())
    }
}
