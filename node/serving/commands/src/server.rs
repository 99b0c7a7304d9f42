//! The node as its commands and background tasks see it.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use quoris_cluster::Identity;
use quoris_config::{Change, SetError};
use quoris_env::event_log::EventLog;
use quoris_env::{Entropy, Exit, Offload, StopHandle};
use quoris_gateway::{Gateway, Listeners};
use quoris_interop::Dial;
use quoris_interop::psync::Psync;
use quoris_interop::upstream::Upstream;
use quoris_shard::{Service, Shard};
use quoris_storage::{ArchiveWatermark, Disk, Meta};
use quoris_types::latency::Latencies;
use tokio::sync::{Notify, watch};

use crate::configured_settings::ConfiguredSettings;
use crate::configured_users::ConfiguredUsers;
use crate::declare::AnyHandler;
use crate::peer_reports::PeerReports;
use crate::saves::Saves;
use crate::search_state::SearchState;

/// The parts of a node that `INFO`, `CONFIG`, `CLUSTER` and the other server commands inspect and
/// control. Requests for data do not pass through it.
pub struct Server {
    pub gateway: Rc<Gateway>,
    /// This node's replica of its shard.
    pub shard: Rc<Shard>,
    /// Runs the gateway's requests on that replica.
    pub service: Rc<Service<Gateway>>,
    /// Node, shard and cluster IDs.
    pub identity: Identity,
    pub event_log: Rc<dyn EventLog>,
    pub(crate) entropy: Rc<dyn Entropy>,
    pub(crate) storage: Storage,
    pub(crate) configured_users: ConfiguredUsers,
    pub(crate) configured_settings: ConfiguredSettings,
    /// The cluster's settings that were adopted before the components started, by name.
    pub(crate) startup_changes: Cell<Vec<(String, Result<Change, SetError>)>>,
    /// The shard's replicated settings may have changed.
    pub(crate) shard_settings_changed: Notify,
    pub(crate) listeners: Listeners,
    /// Opens outbound client connections, for example for `MIGRATE`.
    pub(crate) dial: Dial,
    pub(crate) saves: Saves,
    /// Locked while they are written, so that an earlier write cannot replace a later one.
    pub(crate) archive_watermarks: tokio::sync::Mutex<Vec<ArchiveWatermark>>,
    pub(crate) psync: Rc<Psync>,
    pub(crate) upstream: Rc<Upstream>,
    pub(crate) defrag: Defrag,
    pub(crate) peer_reports: PeerReports,
    pub(crate) search: SearchState,
    /// Indexed like the gateway's registry.
    pub(crate) handlers: Vec<Option<AnyHandler>>,
    pub(crate) stop: StopHandle,
}

/// The node's storage.
pub(crate) struct Storage {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) offload: Offload,
    /// Held while a health check lists files, so that a hung disk blocks only one thread.
    pub(crate) listing: Arc<tokio::sync::Mutex<()>>,
}

/// Defragmentation status for `INFO`.
#[derive(Default)]
pub(crate) struct Defrag {
    pub(crate) is_running: Cell<bool>,
    /// Number of keys reallocated.
    pub(crate) keys_moved: Cell<u64>,
}

impl Server {
    /// Stops the node.
    pub fn stop(&self, exit: Exit) {
        self.stop.request(exit);
    }

    /// Declares that the node will stop soon. It keeps serving, but fails its health checks and no
    /// longer takes over the leadership of its shard.
    pub fn prepare_stop(&self) {
        self.shard.try_group().inspect(|group| group.prepare_stop());
    }

    /// Returns the histograms since the start or since `CONFIG RESETSTAT`.
    pub(crate) fn latencies(&self) -> Latencies {
        let group = self.shard.try_group();
        let mut latencies = group.map(|group| group.latencies()).unwrap_or_default();
        latencies.add(&self.gateway.stats.latencies.borrow());
        latencies
    }

    /// Returns a receiver that holds the exit reason once a stop has been requested.
    pub fn stopped(&self) -> watch::Receiver<Option<Exit>> {
        self.stop.subscribe()
    }
}
