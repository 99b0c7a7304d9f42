//! The outgoing shared connections of a process.
//!
//! Several processes may have the same IP address, so the address of a node only narrows down the
//! connections that may reach it. Each of those is asked whether its process runs the node.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use quoris_types::RaftId;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::Request;

use super::{Multiplexer, Preface, TARGET_HEADER};
use crate::client::dial::Dialed;
use crate::client::peers::origin;
use crate::server::responder;
use crate::tls::Credential;
use crate::{Peers, Secret, TrafficClass};

/// An open shared connection. It closes with its last call after this is dropped.
pub(crate) struct SharedConnection {
    pub(crate) dialed: Dialed,
    secret: Secret,
}

impl SharedConnection {
    /// Whether the other process confirms within `time_limit` that it runs `node`.
    async fn reaches(&self, node: RaftId, time_limit: Duration) -> bool {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = origin();
        request.headers_mut().insert(TARGET_HEADER, node.into());
        let response = timeout(time_limit, self.dialed.sender.clone().send_request(request)).await;
        matches!(response, Ok(Ok(response)) if responder(response.headers()) == Some(node))
    }
}

/// The connections by host name or IP address, and class.
#[derive(Default)]
pub(super) struct Pools(Mutex<BTreeMap<(String, TrafficClass), Arc<Pool>>>);

impl Pools {
    fn get(&self, address: &str, class: TrafficClass) -> Arc<Pool> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let mut pools = self.0.lock().expect("the mutex is not poisoned");
        pools.retain(|_, pool| Arc::strong_count(pool) > 1 || !pool.open_connections().is_empty());
        Arc::clone(pools.entry((host.to_owned(), class)).or_default())
    }
}

#[derive(Default)]
struct Pool {
    connections: Mutex<Vec<Weak<SharedConnection>>>,
    /// Held while a connection is opened, which the waiting callers can probably use too.
    dialing: tokio::sync::Mutex<()>,
}

impl Pool {
    fn open_connections(&self) -> Vec<Arc<SharedConnection>> {
        let mut connections = self.connections.lock().expect("the mutex is not poisoned");
        connections.retain(|it| it.upgrade().is_some_and(|it| !it.dialed.sender.is_closed()));
        connections.iter().filter_map(Weak::upgrade).collect()
    }
}

/// A search of a pool for a connection to one node.
struct Search<'a> {
    pool: &'a Pool,
    target: RaftId,
    peers: &'a Peers,
    secret: &'a Secret,
    asked: Vec<Arc<SharedConnection>>,
}

impl Search<'_> {
    /// Asks the connections that were added since the previous call.
    async fn resume(&mut self) -> Option<Arc<SharedConnection>> {
        let mut candidates = self.pool.open_connections();
        candidates.retain(|it| {
            (&it.secret, it.dialed.is_encrypted) == (self.secret, self.peers.tls().encrypts())
                && !self.asked.iter().any(|asked| Arc::ptr_eq(asked, it))
        });
        self.asked.extend_from_slice(&candidates);
        let (target, time_limit) = (self.target, self.peers.timing().rpc_timeout());
        let ask = |it: Arc<SharedConnection>| async move {
            it.reaches(target, time_limit).await.then_some(it)
        };
        let answers: FuturesUnordered<_> = candidates.into_iter().map(ask).collect();
        answers.filter_map(std::future::ready).next().await
    }
}

impl Multiplexer {
    /// Returns a shared connection to the process of `target`, which listens at `address`. Returns
    /// `None` if that process does not share connections, or if another node listens there.
    ///
    /// # Errors
    /// Returns an error if `address` is unreachable or the TLS handshake fails.
    pub(crate) async fn connect(
        &self,
        peers: &Peers,
        (target, address): (RaftId, &str),
        class: TrafficClass,
        credential: &Arc<Credential>,
    ) -> io::Result<Option<Arc<SharedConnection>>> {
        let (pool, secret) = (self.outgoing.get(address, class), &credential.secret);
        let mut search = Search { pool: &pool, target, peers, secret, asked: Vec::new() };
        let mut found = search.resume().await;
        if found.is_none() {
            // An unresponsive process must not block the others at its IP address for long.
            let _dialing = timeout(peers.timing().rpc_timeout(), pool.dialing.lock()).await;
            found = search.resume().await;
            if found.is_none() {
                let (dialer, address) = (Arc::clone(peers.dialer()), address.to_owned());
                let (credential, preface) =
                    (credential.clone(), Preface::new(class, target, secret));
                let timer = peers.timer_for(target);
                let dial =
                    async move { dialer.dial_shared(&address, &credential, preface, timer).await };
                let Some(accepted) = self.threads[&class].run(dial).await? else { return Ok(None) };
                let opened =
                    Arc::new(SharedConnection { dialed: accepted, secret: secret.clone() });
                // Callers that stopped waiting for the lock keep only the first of their connections.
                found = search.resume().await;
                if found.is_none() {
                    let mut open = pool.connections.lock().expect("the mutex is not poisoned");
                    open.push(Arc::downgrade(&opened));
                    return Ok(Some(opened));
                }
            }
        }
        // The other classes need the node's own port, so it counts as unreachable without it.
        peers.dialer().probe(address).await?;
        if let Some(connection) = &found {
            peers.tls().track_outgoing(&connection.dialed.close_signal, Some(credential));
        }
        Ok(found)
    }
}
