//! Metrics, membership and health for the admin port, and the checks that guard access to them.

pub use quoris_bus::Peers;
use quoris_cluster::ReplicaConditions;
pub use quoris_cluster::Unfit;
pub use quoris_consensus::DiskHealth;
use quoris_engine::Args;
use quoris_gateway::acl::Reason;
use quoris_gateway::users::User;
use quoris_gateway::{RelayedPeer, Security, host_and_port};
use quoris_resp::split_words;
use quoris_topology::Node;
use quoris_topology::health::NodeHealth;

use crate::handlers;
pub use crate::handlers::info::metrics::{Kind, Metric, Sample, Value, all};
use crate::server::Server;

/// Permission to run this command also grants access to the metrics and to `/discovery`.
const INFO: &[u8] = b"info";

/// A cluster member and its client address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// 40 hex digits.
    pub id: String,
    /// The ID of its cluster.
    pub cluster: String,
    /// The ID of its shard.
    pub shard: String,
    /// `host:port`.
    pub address: String,
    /// Whether `address` is a TLS port.
    pub uses_tls: bool,
}

impl Server {
    /// Returns the cluster's nodes according to the local copy of the topology.
    pub fn members(&self) -> Vec<Member> {
        let topology = self.gateway.cluster.view.topology();
        // A password that has arrived over HTTPS should not be forwarded in plaintext.
        let prefers_tls = self.gateway.config.borrow().admin_tls();
        let to_member = |node: &Node| {
            let port = node.client_port(prefers_tls);
            Member {
                id: node.id.to_string(),
                cluster: self.identity.cluster_id.clone(),
                shard: node.shard.to_string(),
                address: host_and_port(&node.host, port),
                uses_tls: port == node.tls_port,
            }
        };
        topology.nodes().map(to_member).collect()
    }

    /// All metrics of this node.
    pub fn metrics(&self) -> Vec<Sample> {
        handlers::info::metrics::samples(self)
    }

    /// Whether a client at `peer` could run `INFO` with these credentials, or as the default user
    /// without any. Credentials that do not suffice are recorded in `ACL LOG`.
    ///
    /// A password replaces the certificate that the client ports require. A user without a password
    /// needs that certificate, because nothing else protects it.
    pub fn may_read_info(&self, peer: RelayedPeer, credentials: Option<(&str, &str)>) -> bool {
        let acl = &self.gateway.acl;
        if acl.protected_mode_denies(peer.address.ip()) {
            return false;
        }
        let lacks_certificate = peer.security < Security::MutualTls
            && self.gateway.required_security() == Some(Security::MutualTls);
        let Some((name, password)) = credentials else {
            let user = acl.default_user();
            return user.is_passwordless() && !lacks_certificate && self.may_run_info(&user);
        };
        let user = acl.get(name.as_bytes()).filter(|user| {
            user.accepts_password(password.as_bytes())
                && !(user.is_passwordless() && lacks_certificate)
        });
        let (reason, object) = match user {
            Some(user) if self.may_run_info(&user) => return true,
            Some(_) => (Reason::Command, INFO),
            None => (Reason::Auth, &b"AUTH"[..]),
        };
        acl.log_http_denial(peer.address, reason, object, name.as_bytes());
        false
    }

    /// Whether an HTTP request that was addressed to the DNS name `host` may act as `user`.
    ///
    /// Any web site can point its own name at this node (DNS rebinding), but it does not know a
    /// password. A user that accepts every password is therefore limited to the announced names.
    pub fn accepts_host(&self, host: &str, user: &str) -> bool {
        let config = self.gateway.config.borrow();
        let announced = [config.cluster_announce_hostname(), config.cluster_announce_ip()];
        announced.into_iter().flatten().any(|name| name.eq_ignore_ascii_case(host))
            || !self.gateway.acl.get(user.as_bytes()).is_some_and(|user| user.is_passwordless())
    }

    fn may_run_info(&self, user: &User) -> bool {
        self.may_run(user, INFO)
    }

    /// Whether `user` may run the command `line`. A denial is not logged.
    pub(crate) fn may_run(&self, user: &User, line: &[u8]) -> bool {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        split_words(line, &mut spans, &mut bytes).expect("the line has no quotes");
        let request = Args::new(&bytes, &spans);
        let entry = self.gateway.registry.find(&request).expect("the command is registered");
        user.permissions.check((entry.command_index, entry.command), &request).is_ok()
    }

    /// This node's health for `/readyz`. Unlike `CLUSTER HEALTH`, this commits no entry.
    pub fn health(&self) -> NodeHealth {
        let health = self.gateway.cluster.raft_health();
        let is_ready_before_join =
            self.gateway.cluster.membership.awaits_join() && !self.blocks_readiness_until_joined();
        let mut health =
            if is_ready_before_join { health } else { self.with_service_state(health) };
        // A rolling restart waits for these builds. Later ones run on all nodes at the same time.
        if self.shard.is_building_first_indexes() {
            health.unavailable.get_or_insert_with(|| Unfit::IncompleteIndexes.to_string());
        }
        health
    }

    /// Adds the application-level conditions that keep this node from serving.
    pub(crate) fn with_service_state(&self, health: NodeHealth) -> NodeHealth {
        let shard = &self.shard;
        let fitness = &self.gateway.cluster.fitness;
        let verdict = fitness.as_replica(ReplicaConditions {
            is_loading: shard.loading().status(shard).is_some(),
            is_installing_snapshot: shard.is_installing_snapshot(),
            has_diverged: shard.has_diverged(),
            is_busy: self.gateway.busy_error(tokio::time::Instant::now()).is_some(),
        });
        let write_rejection_reason = if !shard.is_leader() {
            None
        } else if !shard.can_serve() {
            Some("is not ready to serve yet")
        } else if fitness.disk().is_stalled() {
            Some("is waiting for its disk")
        } else if self.gateway.routing.has_master() {
            Some("is read-only until REPLICAOF NO ONE")
        } else if self.gateway.parked.is_client_paused(/* pauses_as_write */ true) {
            Some("is paused by CLIENT PAUSE")
        } else if !self.gateway.min_replicas.is_met() {
            Some("has fewer followers than min-replicas-to-write")
        } else if shard.is_out_of_memory() {
            Some(shard.out_of_memory_reason())
        } else {
            None
        };
        let topology = self.gateway.cluster.view.topology();
        NodeHealth {
            unavailable: verdict.err().map(|reason| reason.to_string()),
            rejects_writes: write_rejection_reason.map(str::to_owned),
            sealed_slots: shard.sealed_slot_count(),
            cross_slot: self.gateway.refused_requests().counts(topology.colocation()),
            contended: self.gateway.contended.counts(topology.colocation()),
            cross_slot_scripts: self.gateway.cross_slot_scripts.counts(topology.colocation()),
            large_copies: self.gateway.large_copies.counts(topology.colocation()),
            stuck_locks: self.service.lock_stats().stuck,
            ..health
        }
    }

    /// Whether this node fails the readiness check because it is waiting to join a cluster.
    ///
    /// In a multi-node process, only the first node does. Otherwise, raising the `nodes` directive
    /// would deadlock a rolling update: the added nodes cannot form their shard until the other
    /// processes have restarted, and the update restarts those only after this process is ready.
    fn blocks_readiness_until_joined(&self) -> bool {
        let config = self.gateway.config.borrow();
        let is_first =
            config.process_ports().is_none_or(|ports| *ports.start() == config.main_port());
        self.gateway.cluster.membership.awaits_join() && is_first
    }
}
