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
use quoris_engine::{Args, CommandError, Result};
use quoris_topology::Node;
use subtle::ConstantTimeEq as _;
use tokio::time::{Instant, sleep};

use crate::admin::host_and_port;
use crate::gateway::Gateway;
use crate::migrate::Target as RespClient;
use crate::registry::CommandEntry;

/// Mean time between attempts on a closed port. It does not back off, because it bounds how long a
/// node without `cluster-require-join` accepts writes, and a refused connection costs little.
const CLAIM_INTERVAL: Duration = Duration::from_millis(250);
/// Time until the next attempt after a server has answered.
const RETRY_DELAY_AFTER_REPLY: Duration = Duration::from_secs(2);

impl Gateway {
    /// Fails with `CLUSTERDOWN` if this node has yet to join its cluster, or was removed from it.
    pub(crate) fn check_membership(&self) -> Result {
        self.shard
            .cluster()
            .membership
            .membership_error()
            .map_or(Ok(()), |text| Err(CommandError::fixed(text)))
    }

    /// Whether a request is `CLUSTER CLAIM` with a proof of the default user's password, and that
    /// user may run it. Such a request needs no authentication.
    #[cold]
    pub(crate) fn is_authenticated_claim(&self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        if args.len() < 4 || entry.full_name() != "cluster|claim" {
            return false;
        }
        let user = self.users.default_user();
        let ports = [self.ports.get().plain, self.config.borrow().announced_port()];
        let mut proofs =
            ports.into_iter().flat_map(|port| user.password_proofs(&proof_context(&args[2], port)));
        proofs.any(|proof| proof.as_bytes().ct_eq(&args[3]).into())
            && user.permissions.check((entry.command_index, entry.command), args).is_ok()
    }
}

/// Periodically sends `CLUSTER CLAIM` to the addresses of unresponsive members.
pub(crate) async fn claim_loop(gateway: Rc<Gateway>) {
    let mut answered_at = BTreeMap::new();
    loop {
        let jitter = (gateway.entropy.next_u64() % 100) as f64 / 100.0;
        sleep(CLAIM_INTERVAL.mul_f64(0.5 + jitter)).await;
        answered_at.retain(|_, instant: &mut Instant| instant.elapsed() < RETRY_DELAY_AFTER_REPLY);
        let mut members = gateway.cluster().unresponsive_members();
        members.retain(|member| member.port != 0 && !answered_at.contains_key(&member.id));
        let results = join_all(members.iter().map(|member| send_claim(&gateway, member))).await;
        let answered = members.iter().zip(results).filter(|(_, result)| result.is_ok());
        answered_at.extend(answered.map(|(member, _)| (member.id, Instant::now())));
    }
}

/// Sends `CLUSTER CLAIM` to the client port of `member`. Fails if no server answers.
async fn send_claim(gateway: &Gateway, member: &Node) -> Result {
    let address = host_and_port(&member.host, member.port);
    let timeout = gateway.cluster().peers.timing().rpc_timeout();
    let mut server = RespClient::connect(&gateway.dial, address, timeout, &[]).await?;
    // An invited node is standalone until it restarts, so do not claim a server that has its ID.
    let invited_id =
        (!gateway.cluster().monitor.has_seen_peer(member.id)).then(|| member.id.to_string());
    let myid_reply = server.call(&[b"CLUSTER", b"MYID"]).await?;
    let cluster = &gateway.identity.cluster_id;
    if myid_reply.as_error().is_some_and(|error| error.starts_with("NOAUTH")) {
        for proof in proofs_for(gateway, member) {
            let mut claim = vec![&b"CLUSTER"[..], b"CLAIM", cluster.as_bytes(), proof.as_bytes()];
            claim.extend(invited_id.as_deref().map(str::as_bytes));
            server.call(&claim).await?;
        }
        return Ok(());
    }
    let Some(id) = myid_reply.as_bytes().filter(|_| myid_reply.as_error().is_none()) else {
        return Ok(());
    };
    if invited_id.as_deref().map(str::as_bytes) != Some(id) {
        server.call(&[b"CLUSTER", b"CLAIM", cluster.as_bytes()]).await?;
    }
    Ok(())
}

/// The proofs to send to the address of `member`, one for each password of the default user.
///
/// A proof allows offline password guessing, so none is sent where clients use TLS or where the
/// claim can be authenticated on the bus.
fn proofs_for(gateway: &Gateway, member: &Node) -> Vec<String> {
    let has_secret_file = gateway.config.borrow().cluster_secret_file().is_some();
    if member.tls_port != 0 || has_secret_file {
        return Vec::new();
    }
    let context = proof_context(gateway.identity.cluster_id.as_bytes(), member.port);
    gateway.users.default_user().password_proofs(&context)
}

/// Binds a proof to its purpose, so that a listener cannot replay it for another cluster or port.
fn proof_context(cluster: &[u8], port: u16) -> Vec<u8> {
    [b"claim", &port.to_be_bytes()[..], cluster].concat()
}
