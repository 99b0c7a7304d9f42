//! Fences a member that was wiped and restarted as a standalone node, so that it stops serving.
//! A former peer sends it a *claim*, which states that its address belongs to a cluster member.
//!
//! A member that lost its data directory has lost the cluster secret too, unless that comes from
//! `cluster-secret-file`, so it cannot authenticate its former peers on the bus. They connect to
//! its client port instead and send `CLUSTER CLAIM`. See [`quoris_cluster::JoinState`].
//!
//! Any program may be listening at that address, so the password is never sent. If the server
//! requires one, the claim carries a hash that proves knowledge of it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quoris_engine::Result;
use quoris_env::next_tick;
use quoris_gateway::acl::proof_context;
use quoris_gateway::host_and_port;
use quoris_interop::Target as RespClient;
use quoris_topology::Node;
use tokio::time::{Instant, sleep};

use crate::server::Server;

/// Mean time between attempts on a closed port. It does not back off, because it bounds how long a
/// node without `cluster-require-join` accepts writes, and a refused connection costs little.
const CLAIM_INTERVAL: Duration = Duration::from_millis(250);
/// Time until the next attempt after a server has answered.
const RETRY_DELAY_AFTER_REPLY: Duration = Duration::from_secs(2);

/// Periodically sends `CLUSTER CLAIM` to the addresses of unresponsive members.
pub(crate) async fn claim_loop(server: Rc<Server>) {
    let mut answered_at = BTreeMap::new();
    loop {
        while server.gateway.cluster.unresponsive_members().is_empty() {
            next_tick(CLAIM_INTERVAL).await;
        }
        let jitter = (server.entropy.next_u64() % 100) as f64 / 100.0;
        sleep(CLAIM_INTERVAL.mul_f64(0.5 + jitter)).await;
        answered_at.retain(|_, instant: &mut Instant| instant.elapsed() < RETRY_DELAY_AFTER_REPLY);
        let mut members = server.gateway.cluster.unresponsive_members();
        members.retain(|member| member.port != 0 && !answered_at.contains_key(&member.id));
        let results = join_all(members.iter().map(|member| send_claim(&server, member))).await;
        let answered = members.iter().zip(results).filter(|(_, result)| result.is_ok());
        answered_at.extend(answered.map(|(member, _)| (member.id, Instant::now())));
    }
}

/// Sends `CLUSTER CLAIM` to the client port of `member`. Fails if no server answers.
async fn send_claim(server: &Server, member: &Node) -> Result {
    let address = host_and_port(&member.host, member.port);
    let timeout = server.gateway.cluster.peers.timing().rpc_timeout();
    let mut peer = RespClient::connect(&server.dial, address, timeout, &[]).await?;
    // An invited node is standalone until it restarts, so do not claim a server that has its ID.
    let invited_id =
        (!server.gateway.cluster.monitor.has_seen_peer(member.id)).then(|| member.id.to_string());
    let myid_reply = peer.call(&[b"CLUSTER", b"MYID"]).await?;
    let cluster = &server.identity.cluster_id;
    if myid_reply.as_error().is_some_and(|error| error.starts_with("NOAUTH")) {
        for proof in proofs_for(server, member) {
            let mut claim = vec![&b"CLUSTER"[..], b"CLAIM", cluster.as_bytes(), proof.as_bytes()];
            claim.extend(invited_id.as_deref().map(str::as_bytes));
            peer.call(&claim).await?;
        }
        return Ok(());
    }
    let Some(id) = myid_reply.as_bytes().filter(|_| myid_reply.as_error().is_none()) else {
        return Ok(());
    };
    if invited_id.as_deref().map(str::as_bytes) != Some(id) {
        peer.call(&[b"CLUSTER", b"CLAIM", cluster.as_bytes()]).await?;
    }
    Ok(())
}

/// The proofs to send to the address of `member`, one for each password of the default user.
///
/// A proof allows offline password guessing, so none is sent where clients use TLS or where the
/// claim can be authenticated on the bus.
fn proofs_for(server: &Server, member: &Node) -> Vec<String> {
    let has_secret_file = server.gateway.config.borrow().cluster_secret_file().is_some();
    if member.tls_port != 0 || has_secret_file {
        return Vec::new();
    }
    let context = proof_context(server.identity.cluster_id.as_bytes(), member.port);
    server.gateway.acl.default_user().password_proofs(&context)
}
