//! Node lifecycle: starts the components in order, runs until a stop is requested, and shuts them
//! down.
//!
//! A node has no global state, so a process can run many. Each node is confined to one thread and
//! must run inside a `LocalSet` or a local runtime.

use std::cell::RefCell;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quoris_bus::{Admission, Bus, BusTls, Multiplexer, NameCache, Peers, Secret};
use quoris_cluster::{
    Addresses, BootstrapConfig, BusListeners, Cluster, ClusterAdmin, ClusterOptions, Identity,
};
use quoris_commands::settings::{
    archive_options, bind_addresses, bus_encryption, cluster_bus_port, cluster_options,
    compaction_limits, durability, raft_timing, redis_files,
};
use quoris_commands::{Server, ServerParts};
use quoris_config::Config;
use quoris_consensus as consensus;
use quoris_consensus::{GroupError, GroupHandle, GroupOptions, LogKind, RngScope, StallWatchdog};
use quoris_engine::{Engine, Seeds};
use quoris_env::event_log::Event;
use quoris_env::{Clock, Env, Exit, StopHandle, ThreadSpawner, Transport};
use quoris_gateway::process::{NoProcess, Process};
use quoris_gateway::users::{AclTable, load_configured};
use quoris_gateway::{Listener, Listeners, Ports, Tls, UnixSocket};
use quoris_shard::{
    ApplyMonitor, ImportError, IndexParts, LazyFree, Loading, PendingSettings, Shard, ShardMachine,
    ShardMigrationHandler, bytes_on_disk, empty_engine, import_redis_data,
};
use quoris_storage::{Disk, LogOptions, LostWrites, read_file};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::StartError;
use crate::persistence;
use crate::steady_clock::SteadyClock;

/// A running node.
pub struct Node {
    server: Rc<Server>,
    addresses: Vec<SocketAddr>,
    tasks: JoinSet<()>,
    bus: BusListeners,
}

impl Node {
    /// Starts a node, which is serving clients when this returns. A node with a large data set
    /// already accepts connections while it loads.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the configuration is invalid, a port cannot be bound, or the
    /// stored data cannot be loaded.
    pub async fn start<T: Transport>(config: Config, env: &Env<T>) -> Result<Node, StartError> {
        Self::start_in_process(config, env, &mut ProcessState::new(Rc::new(NoProcess), None)).await
    }

    /// Like [`Node::start`], for a node that may restart or share its process with others.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_in_process<T: Transport>(
        config: Config,
        env: &Env<T>,
        process: &mut ProcessState,
    ) -> Result<Node, StartError> {
        // A write of the previous run may have failed on a full disk.
        env.meta.resume()?;
        persistence::check(&config, &*env.disk, Some(&env.meta))?;
        // Bind the client ports first, because the cluster options depend on them.
        let bind_addrs = bind_addresses(&config).map_err(StartError::Bind)?;
        let tls = or_previous(Tls::start(&config, env).map(Rc::new), &mut process.files.tls)?;
        let listeners = Listeners::new(&env.transport);
        let (bound_listeners, ports) =
            listeners.bind(&bind_addrs, Ports::from_config(&config)).await?;
        let addresses: Vec<_> = bound_listeners.iter().map(|listener| listener.address).collect();
        let mut unopened = Some((bound_listeners, bind_unix_socket(&config).await?));

        let options = cluster_options(&config, ports);
        let stop = StopHandle::default();
        let (cluster, peers) = load_cluster(&config, options, process, stop.clone(), env)?;
        if let Some(address) = cluster.gossip.find_running_original().await {
            return Err(StartError::Cloned { dir: config.dir().to_owned(), address });
        }
        // The persistent record of the node's cluster, its shard and the bus secret.
        let bootstrap_config = cluster.view.bootstrap_config();
        let identity = Identity::load(bootstrap_config, &env.meta, &*env.entropy)?;
        let (bus_port, timing) = (cluster_bus_port(&config, ports), raft_timing(&config));

        // Create the shard, still empty, and the gateway that serves its clients.
        let shard = new_shard(&config, &cluster, &identity, stop.clone(), process.clock(env), env)?;
        let is_restart = process.files.users.is_some();
        let users = load_configured(&config, quoris_commands::registry().catalog());
        let users = or_previous(users, &mut process.files.users)?;
        let server_parts = ServerParts {
            config,
            identity,
            shard: Rc::clone(&shard),
            listeners,
            ports,
            tls,
            users,
            is_restart,
            process: Rc::clone(&process.host),
            stop,
        };
        let server = Server::new(server_parts, env)?;
        if !cluster.view.is_single_node() {
            // The shard's replicated settings override the node's configuration.
            shard.sync_settings();
        }

        // Open the cluster bus, over which the Raft groups reach their peers.
        let mut tasks = JoinSet::new();
        let watchdog = start_watchdog(&server, &peers, env.watchdog_spawner.clone(), &mut tasks);
        let group_env = consensus::GroupEnv {
            disk: Arc::clone(&env.disk),
            meta: Arc::clone(&env.meta),
            syncers: Arc::clone(&env.syncers),
            offload: env.offload,
            peers,
            registry: cluster.membership.registry(),
            clock: consensus::NodeClock::new(process.clock(env)),
            scope: RngScope::new(env.entropy.next_u64()),
            watchdog,
            disk_health: cluster.fitness.disk().clone(),
            limits: env.limits.replication,
        };
        let admission = Admission::new(timing, process.unauthenticated_max);
        let bus = BusListeners::open(&env.transport, &bind_addrs, bus_port, || Bus {
            groups: group_env.registry.clone(),
            admin: Rc::new(ClusterAdmin(Rc::clone(&cluster))),
            pubsub: Some(server.gateway.pubsub_handler()),
            forwarding: Some(server.gateway.forwarding_handler()),
            gateway: Some(server.gateway.call_handler()),
            migrations: Some(Rc::new(ShardMigrationHandler(Rc::downgrade(&shard)))),
            peers: group_env.peers.clone(),
            admission: admission.clone(),
        });
        let bus = bus.await.map_err(|(address, source)| StartError::Bus { address, source })?;

        // Load the data and start the shard's Raft group, then the cluster layer.
        server.event_log.open();
        server.start_client_tasks(&mut tasks);
        tasks.spawn_local(Loading::run(Rc::clone(&shard)));
        let files = redis_files(&server.gateway.config.borrow());
        let accept_while_loading =
            server.shard.loading().begin(bytes_on_disk(&*env.disk, &files.dir, &files));
        if accept_while_loading {
            accept_clients(&server, unopened.take(), &mut tasks);
        }
        let on_outcome = server.service.outcome_callback();
        let group = match start_shard(&server, on_outcome, &group_env, env.limits.log).await {
            Ok(group) => group,
            Err(error) => {
                tasks.shutdown().await;
                server.close().await;
                return Err(error);
            }
        };
        shard.set_group(group.clone());
        let result =
            cluster.start(group, timing, &group_env, server.gateway.cluster_change_handler()).await;
        result.map_err(|source| {
            let dir = server.gateway.config.borrow().dir().to_owned();
            StartError::Topology { dir, source }
        })?;

        // Start the background tasks and serve clients.
        shard.spawn_tasks(&mut tasks);
        server.start_background_tasks(&mut tasks);
        warn_of_lost_writes(env);
        server.event_log.record(Event::Started { version: env!("CARGO_PKG_VERSION").to_owned() });
        let _ = timeout(timing.leaderless_timeout(), wait_for_uncontested_election(&shard)).await;
        accept_clients(&server, unopened, &mut tasks);
        Ok(Node { server, addresses, tasks, bus })
    }

    /// Returns the gateway, which also gives access to the shard and the cluster state.
    pub fn server(&self) -> &Rc<Server> {
        &self.server
    }

    /// Returns the addresses of the client listeners.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Runs until a stop is requested, then shuts all components down. A graceful shutdown first
    /// transfers leadership.
    pub async fn run(mut self) -> Exit {
        let mut stopped = self.server.stopped();
        // The sender lives as long as the node.
        let exit = stopped.wait_for(Option::is_some).await.map_or(None, |exit| *exit);
        let exit = exit.unwrap_or(Exit::Shutdown);
        self.server.prepare_stop();
        let timing = self.server.shard.cluster().peers.timing();
        if exit == Exit::Shutdown {
            self.server.finish_archive().await;
            // The node stops even if the leadership transfer fails.
            let cluster = self.server.shard.cluster();
            let _ = tokio::time::timeout(
                timing.handover_timeout(),
                cluster.drain.transfer_all_leadership(),
            )
            .await;
            cluster.leaders.announce_successor().await;
        }
        if exit != Exit::Failed {
            self.server.drain(exit).await;
        }
        if exit == Exit::Shutdown {
            self.server.save_at_shutdown().await;
        }
        self.tasks.shutdown().await;
        self.server.close().await;
        self.server.shard.cluster().stop().await;
        let group = self.server.shard.take_group();
        if let Some(group) = group {
            group.shutdown().await;
        }
        // A restart in this process reuses the configuration, which shows the shard's values.
        for (name, value) in self.server.shard.pending_settings() {
            self.server.gateway.config.borrow_mut().apply_replicated(name, &value);
        }
        self.bus.close(timing.shutdown_timeout()).await;
        // A shutdown may have been requested during a restart.
        let exit = stopped.borrow().unwrap_or(exit);
        self.server.event_log.record(Event::Stopped { reason: exit.as_str().to_owned() });
        exit
    }
}

/// The state of a node that is kept across its restarts within one process.
pub struct ProcessState {
    host: Rc<dyn Process>,
    multiplexer: Option<Multiplexer>,
    names: NameCache,
    /// The limit on unauthenticated connections to the cluster bus.
    pub(crate) unauthenticated_max: usize,
    files: StartupFiles,
    clock: Option<Rc<SteadyClock>>,
}

impl ProcessState {
    /// With a `multiplexer`, the node shares bus connections with the other nodes that use it.
    pub fn new(host: Rc<dyn Process>, multiplexer: Option<Multiplexer>) -> Self {
        let unauthenticated_max = quoris_bus::UNAUTHENTICATED_MAX;
        let names = multiplexer.as_ref().map(Multiplexer::names).unwrap_or_default();
        Self {
            host,
            multiplexer,
            names,
            unauthenticated_max,
            files: StartupFiles::default(),
            clock: None,
        }
    }

    /// Returns the clock from which shard time is derived.
    fn clock<T: Transport>(&mut self, env: &Env<T>) -> Rc<dyn Clock> {
        self.clock.get_or_insert_with(|| Rc::new(SteadyClock::new(Rc::clone(&env.clock)))).clone()
    }
}

/// The last valid contents of the files that a node reads when it starts. Any client can cause an
/// in-process restart with a script, so a file that has become invalid must not prevent one.
#[derive(Default)]
struct StartupFiles {
    tls: Option<Rc<Tls>>,
    users: Option<AclTable>,
    #[expect(clippy::option_option, reason = "the inner option is the value that was loaded")]
    secret: Option<Option<Secret>>,
}

/// Returns and remembers a loaded value. After a failure, returns the previous one if there is one.
fn or_previous<T: Clone, E: Display>(
    loaded: Result<T, E>,
    previous: &mut Option<T>,
) -> Result<T, E> {
    match (loaded, previous.clone()) {
        (Ok(value), _) => Ok(previous.insert(value).clone()),
        (Err(error), Some(value)) => {
            tracing::error!(%error, "failed to reload a file; keeping its previous contents");
            Ok(value)
        }
        (Err(error), None) => Err(error),
    }
}

async fn bind_unix_socket(config: &Config) -> Result<Option<UnixSocket>, StartError> {
    let Some(path) = config.unixsocket().map(|path| config.dir().join(path)) else {
        return Ok(None);
    };
    let socket = UnixSocket::bind(&path, config.unixsocketperm()).await;
    socket.map(Some).map_err(|source| StartError::UnixSocket { path, source })
}

/// Starts accepting clients. `unopened` is `None` if that has happened before.
fn accept_clients(
    server: &Server,
    unopened: Option<(Vec<Listener>, Option<UnixSocket>)>,
    tasks: &mut JoinSet<()>,
) {
    let Some((listeners, socket)) = unopened else { return };
    server.accept(listeners);
    if let Some(socket) = socket {
        tasks.spawn_local(socket.run(Rc::clone(&server.gateway)));
    }
}

/// Creates an empty shard.
fn new_shard<T: Transport>(
    config: &Config,
    cluster: &Rc<Cluster>,
    identity: &Identity,
    stop: StopHandle,
    clock: Rc<dyn Clock>,
    env: &Env<T>,
) -> Result<Rc<Shard>, StartError> {
    let failed_to = |operation| move |source| StartError::System { operation, source };
    let lazy_free = LazyFree::start(env.offload);
    let apply_monitor = ApplyMonitor::open(&*env.disk, env.data.path());
    Ok(Shard::new(quoris_shard::ShardParts {
        engine: empty_engine(identity.hash_seed),
        cluster: Rc::clone(cluster),
        lazy_free: lazy_free.map_err(failed_to("start the thread that frees memory"))?,
        pending_settings: pending_settings(config, cluster),
        clock,
        entropy: Rc::clone(&env.entropy),
        stop,
        limits: env.limits,
        apply_monitor: apply_monitor.map_err(failed_to("open apply.marker"))?,
        indexes: IndexParts::open(env, !config.is_in_memory())
            .map_err(failed_to("read crashed-indexes"))?,
    }))
}

/// Returns the configured settings that the shard proposes once it has a leader.
fn pending_settings(config: &Config, cluster: &Cluster) -> PendingSettings {
    let settings =
        PendingSettings::new(|name| config.explicit_value(name), cluster.view.is_single_shard());
    // A standalone node discards the data of a full sync from Redis that a crash interrupted.
    if cluster.view.is_single_node() { settings.discarding_incomplete_sync() } else { settings }
}

/// Warns about each saved copy of acknowledged writes that the shard lost. The warning repeats at
/// every start, until an operator removes the copy.
fn warn_of_lost_writes<T: Transport>(env: &Env<T>) {
    let lost_writes = LostWrites::new(Arc::clone(&env.disk), env.data.path());
    for path in lost_writes.list(LostWrites::ACKNOWLEDGED_PREFIX).unwrap_or_default() {
        tracing::warn!(
            path = %path.display(),
            "found a saved copy of lost acknowledged writes; list them with \
             `cluster-cli log print`"
        );
    }
}

/// Loads the node's cluster membership and creates the connection pool for its peers.
fn load_cluster<T: Transport>(
    config: &Config,
    options: ClusterOptions,
    process: &mut ProcessState,
    stop: StopHandle,
    env: &Env<T>,
) -> Result<(Rc<Cluster>, Peers), StartError> {
    let secret = or_previous(configured_secret(config, &*env.disk), &mut process.files.secret)?;
    let local = options.address.to_address();
    let bootstrap_config =
        BootstrapConfig::load(&env.disk, &env.meta, &env.data, &local, secret, &*env.entropy)?;
    let addresses = Addresses::default();
    let address_book = Arc::new(addresses.clone());
    let encryption = bus_encryption(config, bootstrap_config.is_bus_encrypted());
    let tls = BusTls::new(&bootstrap_config.secrets(), encryption, env.offload);
    let transport = process.names.attach(env.transport.clone(), raft_timing(config));
    let seed = env.entropy.next_u64();
    let mut peers = Peers::new(
        bootstrap_config.node_id().raft_id(),
        transport,
        address_book,
        tls,
        raft_timing(config),
        seed,
    );
    if let Some(multiplexer) = process.multiplexer.clone() {
        peers = peers.with_multiplexer(multiplexer);
    }
    let cluster = Cluster::new(bootstrap_config, options, (addresses, peers.clone()), stop, env)?;
    Ok((cluster, peers))
}

/// Starts the background heartbeat sender, which preserves leadership while the node thread is busy.
fn start_watchdog(
    server: &Server,
    peers: &Peers,
    spawner: Option<ThreadSpawner>,
    tasks: &mut JoinSet<()>,
) -> Option<StallWatchdog> {
    let config = server.gateway.config.borrow();
    let disk_health = server.gateway.cluster.fitness.disk().clone();
    let watchdog = StallWatchdog::new(config.engine_stall_timeout(), disk_health);
    tasks.spawn_local(watchdog.clone().run(peers.clone(), spawner?));
    Some(watchdog)
}

/// Reads `cluster-secret-file`, if configured, and trims surrounding whitespace.
fn configured_secret(config: &Config, disk: &dyn Disk) -> Result<Option<Secret>, StartError> {
    let Some(path) = config.cluster_secret_file() else { return Ok(None) };
    let invalid = |reason: String| StartError::Secret { path: path.to_owned(), reason };
    let bytes = read_file(disk, path).and_then(|bytes| quoris_config::text::decode(&bytes[..]));
    let bytes = bytes.map_err(|error| invalid(error.to_string()))?;
    let text = String::from_utf8_lossy(&bytes);
    let secret = Secret::new(text.trim());
    secret.map(Some).ok_or_else(|| invalid("not a line of visible ASCII characters".to_owned()))
}

/// Waits until the only voter of a shard has elected itself. Until then, it would report the role of
/// a replica and refuse the commands that need a leader. Returns immediately on any other node.
async fn wait_for_uncontested_election(shard: &Shard) {
    let (group, cluster) = (shard.group(), shard.cluster());
    let is_pending = || {
        // A bootstrapped group reports its members after a delay.
        let bootstraps =
            cluster.view.bootstrap_config().bootstraps_shard() && !group.is_recovering();
        let is_sole_voter = (group.has_members() || bootstraps) && !group.has_other_voters();
        let is_in_service = cluster.membership.membership_error().is_none() && !group.has_fault();
        is_sole_voter && is_in_service && !group.is_leader()
    };
    // A node that waits for a cluster serves alone after all if it finds data.
    let may_resume =
        || cluster.membership.awaits_join() && (!shard.is_loaded() || shard.has_data());
    // A single node with old data needs nobody else to finalize.
    let is_finalizing = || {
        cluster.membership.is_outdated()
            && cluster.view.is_single_node()
            && !cluster.membership.is_removed()
            && !group.has_fault()
    };
    while may_resume() || is_finalizing() || is_pending() {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Imports the Redis files of a new node, if any, and starts the shard's Raft group. A stop request
/// cancels the loading.
async fn start_shard(
    server: &Rc<Server>,
    on_proposal_failure: consensus::OutcomeCallback,
    env: &consensus::GroupEnv,
    log_options: LogOptions,
) -> Result<GroupHandle, StartError> {
    let files = redis_files(&server.gateway.config.borrow());
    let dir = files.dir.clone();
    let state_machine = Rc::new(RefCell::new(ShardMachine::new(&server.shard)));
    let options = group_options(server, log_options);
    let seeds = Seeds { hash: server.identity.hash_seed };
    let is_first_start = persistence::is_first_start(&env.meta);
    let start = async {
        let imported =
            import_redis_data(&server.shard, (&files, seeds), is_first_start, &options, &env.disk)
                .await;
        imported.map_err(|ImportError { path, reason }| StartError::Import { path, reason })?;
        Ok::<_, StartError>(
            GroupHandle::start(options, state_machine, on_proposal_failure, env).await,
        )
    };
    let mut stopped = server.stopped();
    let result = tokio::select! {
        biased;
        started = start => started?,
        _ = stopped.wait_for(Option::is_some) => {
            server.shard.loading().progress.cancel();
            return Err(StartError::Stopped);
        }
    };
    if result.is_ok() {
        persistence::record(&server.gateway.config.borrow(), &env.meta);
    }
    result.map_err(|source| match source {
        GroupError::Gap(error) => {
            StartError::LogGap { reason: error, instructions: recovery_instructions(server, &dir) }
        }
        source => StartError::Shard { dir, source },
    })
}

/// Returns instructions for recovering the shard's state. All replicas share one log, so a snapshot
/// from any of them works if the local log reaches back to it.
fn recovery_instructions(server: &Server, dir: &Path) -> String {
    let cluster = server.shard.cluster();
    let (topology, node_id) = (cluster.view.topology(), cluster.view.local_id());
    let peers =
        topology.nodes().filter(|node| node.shard == cluster.view.shard_id() && node.id != node_id);
    let peer_endpoints: Vec<_> =
        peers.map(|node| format!("{}:{}", node.host, node.client_port(false))).collect();
    if peer_endpoints.is_empty() {
        return "This node has no replica: start it on an empty directory, and load a backup with \
                cluster-cli restore"
            .to_owned();
    }
    format!(
        "To rebuild this node from another one of its shard ({}), run cluster-cli repair {} {}, and start again",
        peer_endpoints.join(", "),
        dir.display(),
        peer_endpoints[0]
    )
}

fn group_options(server: &Server, log_options: LogOptions) -> GroupOptions {
    let (config, cluster) = (server.gateway.config.borrow(), server.shard.cluster());
    let topology = cluster.view.topology();
    let shard = topology.shard(cluster.view.shard_id());
    GroupOptions {
        data_dir: config.dir().to_owned(),
        has_replicas: shard.is_some_and(|shard| shard.replicas().count() > 1)
            || cluster.membership.is_removed(),
        has_client_writes: Engine::has_client_writes,
        group: server.identity.shard_group(),
        cluster_id: server.identity.cluster_id.clone(),
        raft_id: server.identity.raft_id(),
        timing: raft_timing(&config),
        durability: durability(&config),
        log: if config.is_in_memory() {
            LogKind::Memory
        } else {
            LogKind::Segments {
                log_dir: config.dir().join("aof"),
                snapshot_dir: config.dir().join("snapshots"),
                options: LogOptions { segment_bytes: config.aof_segment_size(), ..log_options },
                archive: archive_options(&config),
            }
        },
        compaction: compaction_limits(&config),
    }
}
