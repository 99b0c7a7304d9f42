//! Finds standalone nodes at the addresses of silent members, and stops them from serving.
//!
//! A member that lost its data directory has lost the cluster secret too, unless that comes from
//! `cluster-secret-file`, so it cannot authenticate its former peers on the bus. They connect to its
//! client port instead and send `CLUSTER CLAIM`. See [`quoris_cluster::JoinState`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quoris_engine::{CommandError, Result};
use quoris_topology::Node;
use tokio::time::{Instant, sleep};

use crate::gateway::Gateway;
use crate::metrics::host_and_port;
use crate::migrate::Target;

/// Mean time between attempts on a closed port. It does not back off, because it bounds how long a
/// node without `cluster-require-join` accepts writes, and a refused connection costs little.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Time until the next attempt after a server has answered.
const ANSWERED_INTERVAL: Duration = Duration::from_secs(2);

impl Gateway {
    /// Fails with `CLUSTERDOWN` if this node has yet to join its cluster, or was removed from it.
    pub(crate) fn check_membership(&self) -> Result {
        self.shard.cluster().refusal().map_or(Ok(()), |text| Err(CommandError::fixed(text)))
    }
}

/// Runs for the life of the node.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let mut answered_at = BTreeMap::new();
    loop {
        let jitter = (gateway.entropy.next_u64() % 100) as f64 / 100.0;
        sleep(PROBE_INTERVAL.mul_f64(0.5 + jitter)).await;
        answered_at.retain(|_, at: &mut Instant| at.elapsed() < ANSWERED_INTERVAL);
        let mut members = gateway.cluster().silent_members();
        members.retain(|member| member.port != 0 && !answered_at.contains_key(&member.id));
        let outcomes = join_all(members.iter().map(|member| probe(&gateway, member))).await;
        let answered = members.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_ok());
        answered_at.extend(answered.map(|(member, _)| (member.id, Instant::now())));
    }
}

/// Claims the server at the address of `member`. Fails if none answers.
async fn probe(gateway: &Gateway, member: &Node) -> Result {
    let address = host_and_port(&member.host, member.port);
    let timeout = gateway.cluster().timing().rpc_timeout();
    let mut server = Target::connect(&gateway.dial, address, timeout, &[]).await?;
    let mut id = server.ask(&[b"CLUSTER", b"MYID"]).await?;
    if id.as_error().is_some_and(|error| error.starts_with("NOAUTH"))
        && let Some(password) = password_for(gateway, member)
    {
        server.ask(&[b"AUTH", password.as_bytes()]).await?;
        id = server.ask(&[b"CLUSTER", b"MYID"]).await?;
    }
    let Some(id) = id.as_bytes().filter(|_| id.as_error().is_none()) else { return Ok(()) };
    // The member itself is still standalone between its invitation and its first start as a member.
    let is_invited =
        id == member.id.to_string().as_bytes() && !gateway.cluster().has_heard(member.id);
    if !is_invited {
        server.ask(&[b"CLUSTER", b"CLAIM", gateway.identity.cluster.as_bytes()]).await?;
    }
    Ok(())
}

/// The password, if it may be sent to that address in plain text. It is withheld where clients use
/// TLS, and where the claim can be authenticated on the bus.
fn password_for(gateway: &Gateway, member: &Node) -> Option<String> {
    let config = gateway.config.borrow();
    let may_send = member.tls_port == 0 && config.cluster_secret_file().is_none();
    config.requirepass().filter(|_| may_send).map(str::to_owned)
}
