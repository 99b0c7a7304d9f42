//! How one request reaches the cluster: as a whole, or node by node.

use std::sync::Arc;
use std::time::Duration;

use quoris_commands::admin::Member;
use quoris_diagnostics::endpoint::{Endpoint, Identity};
use quoris_gateway::{ListenerKind, RelayedPeer};
use quoris_resp::Reply;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node_connection::{ClientError, Command, Credentials, NodeConnection, Purpose};
use crate::memory::Reservation;
use crate::node_registry::NodeRegistry;

/// How long a local node may take to accept a login, before the next one is tried.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The user of a request, and the memory that it may use.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) registry: NodeRegistry,
    pub(super) outbound_permits: Arc<Semaphore>,
    pub(super) credentials: Credentials,
    pub(super) peer: RelayedPeer,
    pub(super) reservation: Arc<Reservation>,
}

/// The replies of one member, or the reason why it has none.
pub(super) type MemberResult = (Member, Result<Vec<Reply>, ClientError>);

impl Access {
    /// Uses the cluster port, because a node outside a cluster refuses standalone clients.
    pub(super) async fn check_credentials(&self) -> Result<(), ClientError> {
        self.connect_locally(ListenerKind::Cluster, Purpose::Page).await.map(drop)
    }

    /// Opens a connection that behaves like one to the standalone port.
    pub(super) async fn connect(&self, purpose: Purpose) -> Result<NodeConnection, ClientError> {
        self.connect_locally(ListenerKind::Standalone, purpose).await
    }

    /// Connects to the first node of this process that accepts the client.
    async fn connect_locally(
        &self,
        kind: ListenerKind,
        purpose: Purpose,
    ) -> Result<NodeConnection, ClientError> {
        let mut last_error = ClientError::NotRunning;
        for id in self.registry.running_ids() {
            let Some(stream) = self.registry.connect(&id, self.peer, kind) else { continue };
            let login =
                NodeConnection::local(stream, &self.credentials, purpose, &self.reservation);
            match within(LOGIN_TIMEOUT, login).await {
                Ok(connection) => return Ok(connection),
                Err(error) if error.is_authentication_failure() => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    pub(super) async fn member(&self, id: &str) -> Result<Member, ClientError> {
        let members = self.registry.members().await;
        members.into_iter().find(|member| member.id == id).ok_or(ClientError::NotMember)
    }

    /// Runs `commands` on the cluster port of `member`, on a connection of their own.
    pub(super) async fn run_on_member(
        &self,
        member: &Member,
        purpose: Purpose,
        commands: &[Command],
        time_limit: Duration,
    ) -> Result<Vec<Reply>, ClientError> {
        let (credentials, reservation) = (&self.credentials, &*self.reservation);
        if let Some(stream) = self.registry.connect(&member.id, self.peer, ListenerKind::Cluster) {
            let exchange = async {
                let login = NodeConnection::local(stream, credentials, purpose, reservation);
                login.await?.pipeline(commands, reservation).await
            };
            return within(time_limit, exchange).await;
        }
        let permit = timeout(time_limit, self.outbound_permits.acquire()).await;
        let _permit = permit.map_err(|_| ClientError::Overloaded)?;
        let endpoint = endpoint(member)?;
        let tls = member.uses_tls.then(|| self.registry.tls().ok_or(ClientError::TlsOnly));
        let login =
            NodeConnection::remote(&endpoint, tls.transpose()?, credentials, purpose, reservation);
        within(time_limit, async { login.await?.pipeline(commands, reservation).await }).await
    }

    /// Runs `commands` on all `members` concurrently. The results are in the order of the node IDs.
    pub(super) async fn run_on_members(
        &self,
        members: Vec<Member>,
        commands: Vec<Command>,
        time_limit: Duration,
    ) -> Vec<MemberResult> {
        let commands = Arc::new(commands);
        let mut tasks = JoinSet::new();
        for member in members {
            let (access, commands) = (self.clone(), Arc::clone(&commands));
            tasks.spawn(async move {
                let result =
                    access.run_on_member(&member, Purpose::Page, &commands, time_limit).await;
                (member, result)
            });
        }
        let mut results = tasks.join_all().await;
        results.sort_by(|(first, _), (second, _)| first.id.cmp(&second.id));
        results
    }
}

pub(super) fn endpoint(member: &Member) -> Result<Endpoint, ClientError> {
    let Member { id, cluster, shard, address, .. } = member.clone();
    Ok(Endpoint::member(address.parse()?, Identity { cluster, shard, node: id }))
}

pub(super) async fn within<T>(
    time_limit: Duration,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    timeout(time_limit, work).await.unwrap_or(Err(ClientError::Timeout))
}
