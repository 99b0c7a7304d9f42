//! Spreads standalone connections over the [nodes of a process](crate::net::siblings).

use std::any::Any;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use quoris_env::next_tick;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::accept::admit;
use crate::gateway::Gateway;
use crate::net::siblings::{Handoff, STATUS_LIFETIME, Siblings, Status};
use crate::net::socket::{ListenerInfo, ListenerKind};

const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// Passes a new connection to another node of the process, or returns it if this node serves it.
/// Waits while the queue of the chosen node is full.
pub(super) async fn pass_on<S: 'static>(
    gateway: &Gateway,
    (stream, peer): (S, SocketAddr),
    listener: ListenerInfo,
) -> Option<S> {
    let siblings = gateway.instruments.process().siblings();
    let spread = gateway.config.borrow().standalone_spread();
    let siblings = siblings.filter(|_| listener.kind == ListenerKind::Standalone);
    let Some(target) = siblings.and_then(|it| it.choose(spread, peer.ip())) else {
        return Some(stream);
    };
    let Ok(Ok(permit)) = timeout(STATUS_LIFETIME, target.queue.reserve()).await else {
        return Some(stream);
    };
    let stream: Box<dyn Any> = Box::new(stream);
    let stream = stream.downcast::<TcpStream>().expect("nodes that share a process use TCP");
    let view = &gateway.cluster.view;
    let (sender, cluster_id) = (view.local_id(), view.cluster_id());
    permit.send(Handoff { stream: stream.into_std().ok()?, peer, listener, sender, cluster_id });
    None
}

/// Publishes this node's status, and admits the connections of its siblings. Runs until dropped.
pub(super) async fn serve_siblings(gateway: Rc<Gateway>, siblings: Siblings) {
    let (queue, mut handoffs) = mpsc::channel(gateway.instruments.process().handoff_queue_len());
    let publish = async {
        let (mut was_busy, mut topology_changes) = (false, gateway.cluster.view.changes());
        loop {
            let (view, service) = (&gateway.cluster.view, &gateway.service);
            let has_script = service.running_script().is_some() || service.has_waiting_script();
            // The files and the replication stream of a single shard belong to the node that the
            // client has chosen. A node that has joined no cluster also has a single shard.
            let takes_part = !view.is_single_shard() && gateway.standalone_readiness().is_ok();
            siblings.publish(takes_part.then(|| Status {
                id: view.local_id(),
                cluster_id: view.cluster_id(),
                queue: queue.clone(),
                has_slow_script: has_script && was_busy,
                updated_at: Instant::now(),
            }));
            was_busy = has_script;
            // A node that was removed must withdraw at once.
            tokio::select! {
                () = next_tick(STATUS_INTERVAL) => {}
                Ok(()) = topology_changes.changed() => {}
            }
        }
    };
    let receive = async {
        let mut handshakes = JoinSet::new();
        loop {
            tokio::select! {
                Some(handoff) = handoffs.recv() => {
                    let Handoff { stream, peer, listener, sender, cluster_id } = handoff;
                    if cluster_id == gateway.cluster.view.cluster_id()
                        && let Ok(stream) = TcpStream::from_std(stream)
                    {
                        let listener = ListenerInfo { sibling: Some(sender), ..listener };
                        admit(&gateway, (stream, peer), listener, &mut handshakes).await;
                    }
                }
                Some(_) = handshakes.join_next() => {}
            }
        }
    };
    futures::future::join(publish, receive).await;
}
