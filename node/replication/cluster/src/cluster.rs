//! [`Cluster`], which connects the components of this crate.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use quoris_bus::Peers;
use quoris_env::Clock;
use quoris_env::event_log::EventLog;
use quoris_storage::{Disk, Meta};

use crate::addresses::Addresses;
use crate::copies::CopyDetector;
use crate::digests::Digests;
use crate::drain::Drain;
use crate::fitness::Fitness;
use crate::gateways::Gateways;
use crate::gossip::Gossip;
use crate::groups::Groups;
use crate::leaders::Leaders;
use crate::membership::Membership;
use crate::memory::MemoryReports;
use crate::migrations::Migrations;
use crate::monitor::PeerMonitor;
use crate::own_address::OwnAddress;
use crate::proposals::Proposer;
use crate::redis_replicas::RedisReplicas;
use crate::state_machine::PendingProposals;
use crate::tasks::Tasks;
use crate::versions::Versions;
use crate::view::ClusterView;

/// The components of one node's cluster state. Each owns its state and holds only the components
/// that it needs. `Cluster` has no state of its own: its methods are the operations that span
/// several components. Confined to the node thread.
pub struct Cluster {
    pub view: Rc<ClusterView>,
    pub groups: Rc<Groups>,
    pub membership: Rc<Membership>,
    pub monitor: Rc<PeerMonitor>,
    pub leaders: Rc<Leaders>,
    pub(crate) own_address: Rc<OwnAddress>,
    pub(crate) copies: Rc<CopyDetector>,
    pub digests: Rc<Digests>,
    pub drain: Rc<Drain>,
    pub fitness: Rc<Fitness>,
    pub memory: Rc<MemoryReports>,
    pub migrations: Rc<Migrations>,
    pub gateways: Rc<Gateways>,
    pub redis_replicas: Rc<RedisReplicas>,
    pub versions: Rc<Versions>,
    pub(crate) tasks: Rc<Tasks>,
    pub proposer: Rc<Proposer>,
    pub gossip: Rc<Gossip>,
    /// The client of the cluster bus, and the source of timeouts and backoffs.
    pub peers: Peers,
    pub(crate) addresses: Addresses,
    pub(crate) pending_proposals: PendingProposals,
    pub(crate) clock: Rc<dyn Clock>,
    pub(crate) event_log: Rc<dyn EventLog>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
}
