//! The latest `INFO` of the other nodes, which the standalone port merges with this node's.
//!
//! Reports are fetched on demand, and concurrent clients share one call per node. A client waits
//! briefly for a node that seems healthy, and not at all for any other.

mod report;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, Shared};
use quoris_cluster::Cluster;
use quoris_gateway::Gateway;
use quoris_gateway::remote::{CallError, RemoteCommand};
use quoris_topology::NodeId;
use quoris_topology::format::Liveness;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::report::{RANKING_FIELDS, Report};

/// How long after the start of a call clients wait for it. They then use the previous report.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The result of an older call is ignored.
const AGE_MAX: Duration = Duration::from_mins(1);
const REPORT_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct Peer {
    /// The end of the wait for the call in flight, and its completion.
    call: Option<(Instant, Shared<LocalBoxFuture<'static, ()>>)>,
    latest: Option<(Instant, Result<Rc<Report>, CallError>)>,
}

impl Peer {
    fn recent(&self) -> Option<&Result<Rc<Report>, CallError>> {
        self.latest.as_ref().filter(|(at, _)| at.elapsed() < AGE_MAX).map(|(_, result)| result)
    }
}

#[derive(Default)]
pub(crate) struct PeerReports(RefCell<BTreeMap<NodeId, Rc<RefCell<Peer>>>>);

impl PeerReports {
    /// Requests new reports at once. The returned future waits for them.
    pub(crate) fn refresh(&self, gateway: &Gateway) -> impl Future<Output = ()> + use<> {
        let (mut peers, nodes) = (self.0.borrow_mut(), gateway.cluster.view.awaited_peers());
        peers.retain(|node, _| nodes.contains(node));
        let mut calls = Vec::new();
        for node in nodes {
            let shared = peers.entry(node).or_default();
            let mut peer = shared.borrow_mut();
            peer.call.get_or_insert_with(|| {
                (Instant::now() + WAIT_MAX, fetch(gateway, node, Rc::clone(shared)).shared())
            });
            let liveness = gateway.cluster.monitor.health_of(node).liveness;
            if liveness == Liveness::Failed {
                // No client waits for the call, so an earlier report would hide the failure.
                peer.latest.take_if(|(_, result)| result.is_ok());
            }
            let is_unreachable = matches!(peer.recent(), Some(Err(CallError::Unreachable)));
            if liveness == Liveness::Alive && !is_unreachable {
                calls.extend(peer.call.clone());
            }
        }
        async move {
            for (deadline, call) in calls {
                let _ = timeout_at(deadline, call).await;
            }
        }
    }

    /// Returns the `INFO all` of each node that has answered recently.
    pub(crate) fn recent(&self) -> Vec<Rc<Report>> {
        let peers = self.0.borrow();
        peers.values().filter_map(|peer| peer.borrow().recent()?.clone().ok()).collect()
    }
}

pub(crate) fn host_of(cluster: &Cluster, node: NodeId) -> String {
    cluster.view.topology().node(node).map(|node| node.host.clone()).unwrap_or_default()
}

/// Starts a task that updates `peer`, and returns its completion.
fn fetch(gateway: &Gateway, node: NodeId, peer: Rc<RefCell<Peer>>) -> LocalBoxFuture<'static, ()> {
    let (cluster, (guard, completion)) = (Rc::clone(&gateway.cluster), oneshot::channel::<()>());
    gateway.tasks.spawn_later(async move {
        let command = RemoteCommand::new(["info", "all"].map(str::as_bytes), REPORT_BYTES_MAX);
        let reply = command.run(&cluster, node).await;
        let text =
            reply.and_then(|it| it.as_str().map(str::to_owned).ok_or(CallError::Unreachable));
        let report = text.map(|text| Rc::new(Report::new(host_of(&cluster, node), text)));
        peer.replace(Peer { call: None, latest: Some((Instant::now(), report)) });
        drop(guard);
    });
    completion.map(drop).boxed_local()
}
