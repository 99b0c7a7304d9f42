//! Startup and graceful shutdown, driven by the node that owns the [`Server`].

use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use quoris_cluster::Identity;
use quoris_config::Config;
use quoris_consensus::Stage;
use quoris_env::{Env, Exit, SpawnBoxed as _, StopHandle, Transport};
use quoris_gateway::observe::traces::EntryStage;
use quoris_gateway::process::Process;
use quoris_gateway::registry::RenameError;
use quoris_gateway::users::AclTable;
use quoris_gateway::{
    Gateway, GatewayConfig, GatewayParts, Listener, Listeners, Outbound, Ports, Tls, host_and_port,
};
use quoris_interop::psync::Psync;
use quoris_interop::upstream::{self, Upstream};
use quoris_request_path::new_service;
use quoris_shard::{CommandSet, Shard};
use quoris_types::{LogIndex, RaftId};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::background::{
    archive, cron, defrag, file_edits, large_entries, samples, saves, storage_faults,
};
use crate::cluster_settings;
use crate::configured_settings::ConfiguredSettings;
use crate::configured_users::ConfiguredUsers;
use crate::handlers::search::temporary;
use crate::peer_reports::PeerReports;
use crate::saves::Saves;
use crate::search_state::SearchState;
use crate::server::{Defrag, Server, Storage};
use crate::{stored_master, table};

/// How long a stopping node keeps serving active clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that shuts down waits for replies that would otherwise be lost. It covers a
/// failover or a slow leader, and fits into the stop timeouts of service managers.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// A stopping node exits once it has received no input for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(25);

/// Minimum drain time with active clients. A redirected client may return on another connection
/// because of routing information that it fetched just before.
const REDIRECT_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// A client that was active within this many milliseconds is expected to send more requests.
const ACTIVE_CLIENT_WINDOW_MS: u64 = 1000;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Arguments of [`Server::new`].
pub struct ServerParts {
    pub config: Config,
    pub identity: Identity,
    pub shard: Rc<Shard>,
    pub listeners: Listeners,
    /// The ports that `listeners` are bound to.
    pub ports: Ports,
    /// TLS configuration for client connections.
    pub tls: Rc<Tls>,
    /// The users and roles from the configuration.
    pub users: AclTable,
    /// Whether the node has already run in this process.
    pub is_restart: bool,
    pub process: Rc<dyn Process>,
    /// Stops the node.
    pub stop: StopHandle,
}

impl Server {
    /// Creates the gateway and connects it to the shard.
    ///
    /// # Errors
    /// Fails if the configuration has invalid `rename-command` directives.
    pub fn new<T: Transport>(parts: ServerParts, env: &Env<T>) -> Result<Rc<Self>, RenameError> {
        let ServerParts {
            mut config,
            identity,
            shard,
            listeners,
            ports,
            tls,
            users,
            is_restart,
            process,
            stop,
        } = parts;
        let (registry, handlers) = table::build();
        let configured_users = ConfiguredUsers::load(
            &users,
            is_restart,
            Rc::clone(registry.catalog()),
            shard.cluster().clone(),
            env.meta.clone(),
        );
        let configured_settings = ConfiguredSettings::load(
            &config,
            is_restart,
            shard.cluster().clone(),
            env.meta.clone(),
        );
        let startup_changes = cluster_settings::adopt(&mut config, &shard).into();
        let config = GatewayConfig::new(config, registry, users)?;
        let (mut service, mut psync) = (None, None);
        let server = Rc::new_cyclic(|server: &Weak<Self>| {
            let parts = GatewayParts {
                config,
                cluster: Rc::clone(shard.cluster()),
                node_commands: server.clone(),
                ports,
                tls,
                clock: Rc::clone(&env.clock),
                process,
                read_seed: env.entropy.next_u64(),
                limits: env.limits,
            };
            let gateway = Gateway::new(
                parts,
                |frontend, registry, script_hooks| {
                    let commands = CommandSet {
                        commands: registry.entries().iter().map(|entry| **entry).collect(),
                        catalog: Rc::clone(registry.catalog()),
                        script_hooks: Some(script_hooks),
                    };
                    let (own, shared) = new_service(shard.clone(), frontend, commands);
                    service = Some(own);
                    shared
                },
                |parts| {
                    psync
                        .insert(Rc::new(Psync::new(parts, shard.clone(), env.entropy.clone())))
                        .clone()
                },
            );
            shard.set_host(server.clone());
            let dial = |purpose| quoris_interop::dial(&env.transport, &gateway, purpose);
            let (replication, dial) = (dial(Outbound::Replication), dial(Outbound::Command));
            Server {
                upstream: Rc::new(Upstream::new(
                    &gateway,
                    shard.clone(),
                    replication,
                    env.entropy.clone(),
                )),
                service: service.expect("the gateway has been created"),
                psync: psync.expect("the gateway has been created"),
                saves: Saves::new(shard.started_ms()),
                gateway,
                shard,
                identity,
                event_log: Rc::clone(&env.event_log),
                entropy: Rc::clone(&env.entropy),
                storage: Storage {
                    disk: Arc::clone(&env.disk),
                    meta: Arc::clone(&env.meta),
                    offload: env.offload,
                    listing: Arc::default(),
                },
                configured_users,
                configured_settings,
                startup_changes,
                shard_settings_changed: Notify::new(),
                listeners,
                dial,
                archive_watermarks: tokio::sync::Mutex::default(),
                defrag: Defrag::default(),
                peer_reports: PeerReports::default(),
                search: SearchState::new(env.entropy.next_u64()),
                handlers,
                stop,
            }
        });
        server.configured_users.enforce(&server.gateway.acl);
        stored_master::resume(&server);
        Ok(server)
    }

    /// Starts the tasks that clients need even before the shard's data is loaded.
    pub fn start_client_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        self.gateway.start_tasks(tasks);
        tasks.spawn_boxed(close_listeners_on_drop(Rc::clone(self)));
    }

    /// Starts the remaining tasks. The shard's Raft group must be running.
    pub fn start_background_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        quoris_request_path::spawn_tasks(&self.service, tasks);
        tasks.spawn_boxed(cron::run(Rc::clone(self)));
        tasks.spawn_boxed(storage_faults::run(Rc::clone(self)));
        tasks.spawn_boxed(file_edits::replicate_users(Rc::clone(self)));
        tasks.spawn_boxed(file_edits::replicate_settings(Rc::clone(self)));
        tasks.spawn_boxed(cluster_settings::follow(Rc::clone(self)));
        tasks.spawn_boxed(defrag::run(Rc::clone(self)));
        tasks.spawn_boxed(upstream::run(Rc::clone(&self.upstream)));
        tasks.spawn_boxed(large_entries::make_room(Rc::clone(self)));
        tasks.spawn_boxed(samples::run(Rc::clone(self)));
        tasks.spawn_boxed(saves::run(Rc::clone(self)));
        tasks.spawn_boxed(temporary::run(Rc::clone(self)));
        tasks.spawn_boxed(archive::run(Rc::clone(self)));
        self.init_tracing();
    }

    /// Enables tracing if the process has a trace exporter.
    pub fn init_tracing(&self) {
        let instruments = &self.gateway.instruments;
        if !instruments.process().exports_traces() {
            return;
        }
        let shard = Rc::clone(&self.shard);
        instruments
            .traces
            .enable(move |index, proposed_at| entry_stages(&shard, index, proposed_at));
        if let Some(group) = self.shard.try_group() {
            group.timeline().enable();
        }
    }

    /// Starts accepting connections on `listeners`.
    pub fn accept(&self, listeners: Vec<Listener>) {
        self.listeners.accept(&self.gateway, listeners);
    }

    /// Stops listening and closes all connections.
    pub async fn close(&self) {
        self.listeners.close().await;
        self.gateway.close().await;
    }

    /// Waits until the commands in flight have been answered. If there is a new leader, active
    /// clients get time to be redirected to it and to refresh their slot maps from this node.
    /// Otherwise new commands are paused.
    pub async fn drain(&self, exit: Exit) {
        let started_at = Instant::now();
        let deadline = started_at + DRAIN_TIMEOUT;
        // A shard may be unavailable until this node has restarted.
        let reply_deadline =
            if exit == Exit::Shutdown { started_at + REPLY_TIMEOUT } else { deadline };
        self.gateway.drain_standalone_port();
        let grace = if self.expects_requests() { REDIRECT_GRACE_PERIOD } else { Duration::ZERO };
        if self.other_leader().is_none() {
            self.gateway.parked.pause_for_exit(reply_deadline);
        }
        // The count of socket reads, and when it last changed or work was last in progress.
        let mut last_activity = (self.gateway.stats.socket_reads.get(), Instant::now());
        loop {
            let (receives, now) = (self.gateway.stats.socket_reads.get(), Instant::now());
            if receives != last_activity.0 || !self.gateway.is_drained() {
                last_activity = (receives, now);
            }
            let is_quiet = now - last_activity.1 >= QUIET_PERIOD && !self.expects_requests();
            if now >= deadline || is_quiet && now >= started_at + grace {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.gateway.parked.pause_for_exit(reply_deadline);
        while self.gateway.owes_replies() || self.gateway.pubsub.is_relaying() {
            if Instant::now() >= reply_deadline {
                return tracing::warn!("closing clients whose commands may have been executed");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the shard's leader if it is another node.
    fn other_leader(&self) -> Option<RaftId> {
        let leader = self.shard.status().raft_state.leader;
        leader.filter(|leader| *leader != self.gateway.cluster.view.raft_id())
    }

    /// Whether a recently active client may need a redirect to the new leader. That includes a
    /// client that has had one, because its new slot map can come from a node that is out of date.
    fn expects_requests(&self) -> bool {
        if self.other_leader().is_none() {
            return false;
        }
        let recent_ms =
            self.gateway.service.unix_ms(Instant::now()).saturating_sub(ACTIVE_CLIENT_WINDOW_MS);
        self.gateway
            .clients
            .list()
            .iter()
            .any(|session| session.activity.last_active_ms() >= recent_ms)
    }
}

/// Aborts the accept tasks when dropped, so that they do not outlive the node's other tasks.
async fn close_listeners_on_drop(server: Rc<Server>) {
    struct CloseGuard(Rc<Server>);
    impl Drop for CloseGuard {
        fn drop(&mut self) {
            self.0.listeners.abort();
        }
    }
    let _guard = CloseGuard(server);
    std::future::pending().await
}

/// Returns the stages that the log entry at `index` has passed since its proposal.
fn entry_stages(shard: &Shard, index: LogIndex, proposed_at: Instant) -> Vec<EntryStage> {
    let Some(group) = shard.try_group() else { return Vec::new() };
    let (stages, topology) =
        (group.timeline().stages_of(index, proposed_at), shard.cluster().view.topology());
    let written_at = stages.get(&Stage::Written).copied().unwrap_or(proposed_at);
    let describe = |(stage, reached_at)| {
        let (name, started_at, peer) = match stage {
            Stage::Written => ("write", proposed_at, None),
            Stage::Durable => ("sync", written_at, None),
            Stage::Replicated(node) => ("replicate", written_at, topology.node_by_raft_id(node)),
        };
        let peer = peer.map(|node| host_and_port(&node.host, node.client_port(false)));
        EntryStage { name, peer, period: (started_at, reached_at) }
    };
    stages.into_iter().map(describe).collect()
}
