//! Routes cluster bus calls to the groups that this node is a member of.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quoris_proto::raft::Route;
use quoris_types::{GroupId, RaftId};
use tokio::sync::watch;
use tonic::Status;

use super::snapshot_receiver::SnapshotReceiver;
use crate::disk::fault::GroupFault;
use crate::disk::health::DiskHealth;
use crate::integrity::Integrity;
use crate::leadership::clock::NodeClock;
use crate::leadership::election_gate::ElectionGate;
use crate::leadership::leader_contact::LeaderContact;
use crate::log::budget::DiskBudget;
use crate::log::cache_retention::LogCacheRetention;
use crate::machine::adapter::Raft;
use crate::machine::apply_backlog::ApplyBacklog;
use crate::network::chunking::IncomingEntry;
use crate::resume::Resumer;
use crate::runtime::RngScope;

/// The running groups of a node. Clones share the registry.
#[derive(Clone, Default)]
pub struct Registry {
    groups: Arc<Mutex<BTreeMap<GroupId, Member>>>,
    fenced: Arc<Mutex<BTreeSet<RaftId>>>,
    /// The peers that have been reported for a different kind of log.
    mismatched: Arc<Mutex<BTreeSet<RaftId>>>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.groups.lock().expect("the mutex is not poisoned");
        f.debug_set().entries(groups.keys()).finish()
    }
}

/// This node as a member of one group: everything that the bus needs to serve the group's calls.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) cluster_id: String,
    pub(crate) me: RaftId,
    pub(crate) raft: Raft,
    pub(crate) election_gate: ElectionGate,
    /// How long this node promises not to vote, with each acknowledgment.
    pub(crate) lease_duration: Duration,
    pub(crate) clock: NodeClock,
    pub(crate) scope: RngScope,
    pub(crate) snapshot_receiver: SnapshotReceiver,
    /// Detects lost or rolled-back Raft state.
    pub(crate) integrity: Arc<Integrity>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) apply_backlog: ApplyBacklog,
    pub(crate) incoming_entry: watch::Sender<Option<IncomingEntry>>,
    /// Provides the applied index.
    pub(crate) applied: LogCacheRetention,
    pub(crate) fault: GroupFault,
    pub(crate) disk_health: DiskHealth,
    pub(crate) budget: DiskBudget,
    /// `Some` if the group's log is in memory.
    pub(crate) resumer: Option<Arc<Resumer>>,
    /// Becomes true when the group is unregistered.
    pub(crate) unregistered: watch::Receiver<bool>,
}

/// Keeps a group in the registry until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Registry,
    group: GroupId,
    unregister: watch::Sender<bool>,
}

impl Registry {
    /// Rejects all further Raft calls from or to these nodes.
    pub fn fence(&self, nodes: impl IntoIterator<Item = RaftId>) {
        self.fenced.lock().expect("the mutex is not poisoned").extend(nodes);
    }

    /// Fails if the node has been [fenced](Registry::fence).
    pub(super) fn check_not_fenced(&self, node: RaftId) -> Result<(), Status> {
        if self.fenced.lock().expect("the mutex is not poisoned").contains(&node) {
            return Err(Status::permission_denied(format!("node {node:016x} was declared lost")));
        }
        Ok(())
    }

    /// Registers a group. Returns `None` if it is already registered.
    pub(crate) fn register(
        &self,
        group: GroupId,
        make_member: impl FnOnce(watch::Receiver<bool>) -> Member,
    ) -> Option<Registration> {
        let mut groups = self.groups.lock().expect("the mutex is not poisoned");
        if groups.contains_key(&group) {
            return None;
        }
        let (unregister, unregistered) = watch::channel(false);
        groups.insert(group.clone(), make_member(unregistered));
        Some(Registration { registry: self.clone(), group, unregister })
    }

    /// Looks up the group that a call addresses. Rejects a call for another cluster, another node
    /// or an unknown group, and one from a member with a different kind of log.
    pub(super) fn find(&self, route: Option<Route>) -> Result<Member, Status> {
        let route = route.ok_or_else(|| Status::invalid_argument("route is missing"))?;
        self.check_not_fenced(route.from)?;
        self.check_not_fenced(route.to)?;
        let group = GroupId(route.group_id);
        let groups = self.groups.lock().expect("the mutex is not poisoned");
        let Some(member) = groups.get(&group) else {
            return Err(Status::not_found(format!("group {group} is not on this node")));
        };
        if member.cluster_id != route.cluster_id {
            return Err(Status::failed_precondition("this node is in another cluster"));
        }
        if member.me != route.to {
            let me = member.me;
            return Err(Status::failed_precondition(format!("this is node {me:016x}")));
        }
        if route.is_in_memory != member.resumer.is_some() {
            const REASON: &str = "all members of a shard must have the same persistence setting";
            if self.mismatched.lock().expect("the mutex is not poisoned").insert(route.from) {
                tracing::error!(peer = %format_args!("{:016x}", route.from), "{REASON}");
            }
            return Err(Status::failed_precondition(REASON));
        }
        Ok(member.clone())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.groups.lock().expect("the mutex is not poisoned").remove(&self.group);
        let _ = self.unregister.send(true);
    }
}
