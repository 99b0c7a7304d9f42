//! [`Cluster`], which connects the components of this crate.

pub(crate) mod admin;
pub(crate) mod events;
pub(crate) mod lifecycle;
pub(crate) mod probe;
pub(crate) mod routes;
pub(crate) mod status;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use quoris_bus::Peers;
use quoris_env::Clock;
use quoris_env::event_log::EventLog;
use quoris_storage::{Disk, Meta};

use crate::fitness::Fitness;
use crate::fitness::drain::Drain;
use crate::fitness::placement::Placement;
use crate::gossip::Gossip;
use crate::local::stored_topology::StoredTopology;
use crate::local::versions::Versions;
use crate::membership::Membership;
use crate::peers::addresses::Addresses;
use crate::peers::copies::CopyDetector;
use crate::peers::gateways::Gateways;
use crate::peers::leaders::Leaders;
use crate::peers::monitor::PeerMonitor;
use crate::peers::own_address::OwnAddress;
use crate::replicas::digests::Digests;
use crate::replicas::memory::MemoryReports;
use crate::replicas::migrations::Migrations;
use crate::replicas::redis_replicas::RedisReplicas;
use crate::replicas::standbys::Standbys;
use crate::tasks::Tasks;
use crate::topology::groups::Groups;
use crate::topology::proposals::Proposer;
use crate::topology::state_machine::PendingProposals;
use crate::topology::view::ClusterView;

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
    pub placement: Rc<Placement>,
    pub fitness: Rc<Fitness>,
    pub memory: Rc<MemoryReports>,
    pub migrations: Rc<Migrations>,
    pub gateways: Rc<Gateways>,
    pub redis_replicas: Rc<RedisReplicas>,
    pub standbys: Rc<Standbys>,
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
    stored_topology: StoredTopology,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
}
