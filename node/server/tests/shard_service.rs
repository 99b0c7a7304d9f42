//! Requests to a shard through its service interface alone. There is no gateway, and no socket is
//! opened.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use quoris_bus::{BusTls, Peers};
use quoris_cluster::{Addresses, BootstrapConfig, Cluster, Identity};
use quoris_commands::settings;
use quoris_config::Config;
use quoris_consensus::{GroupEnv, GroupHandle, GroupOptions, LogKind, NodeClock, RngScope};
use quoris_engine::effects::Effect;
use quoris_engine::scripting::Caller;
use quoris_engine::sessions::{RequestId, RequestMarker};
use quoris_engine::{Args, EvictionOrder, EvictionPolicy, Interests, ReadParams, Result, Settings};
use quoris_env::StopHandle;
use quoris_gateway::Ports;
use quoris_gateway::registry::Registry;
use quoris_resp::{Protocol, Writer, encode_command};
use quoris_shard::{
    ApplyMonitor, BufferUsage, CommandSet, Host, IndexParts, LazyFree, MemoryLimit,
    PendingSettings, ProcessMemory, Service, Shard, ShardMachine, ShardOptions, ShardParts,
    empty_engine,
};
use quoris_shard_api::{
    Admission, BatchTimes, BatchTrace, Call, Client, ClientEvent, ClientId, CommandInfo,
    ForwardedRequest, Frontend, ItemKind, KeyCheck, Outcome, Rejection, ReplySink, Request,
    ServiceOptions, ShardEvent, ShardService, Transaction, UnblockReason, parse_spans,
};
use quoris_types::Term;
use quoris_types::latency::Stage;
use tokio::task::{JoinSet, yield_now};
use tokio::time::Instant;

use crate::support::{SyncControl, run_local, test_env};

/// Collects what the shard sends to one client.
#[derive(Default)]
struct TestClient {
    id: ClientId,
    output: RefCell<Vec<u8>>,
    events: RefCell<Vec<ClientEvent>>,
    forwarded_request: Cell<Option<ForwardedRequest>>,
}

impl TestClient {
    fn new(id: ClientId) -> Rc<Self> {
        Rc::new(TestClient { id, ..TestClient::default() })
    }

    fn take_output(&self) -> String {
        String::from_utf8(self.output.take()).expect("the replies are text")
    }
}

impl Client for TestClient {
    fn forwarded_request(&self) -> Option<ForwardedRequest> {
        self.forwarded_request.get()
    }

    fn id(&self) -> ClientId {
        self.id
    }

    fn protocol(&self) -> Protocol {
        Protocol::Resp2
    }

    fn is_open(&self) -> bool {
        true
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn is_readonly(&self) -> bool {
        false
    }

    fn tracks_reads(&self) -> bool {
        false
    }

    fn script_caller(&self) -> Option<Rc<Caller>> {
        None
    }
}

/// A frontend and host without statistics or node commands.
#[derive(Default)]
struct TestNode {
    /// If set, the data exceeds this limit whatever is evicted.
    memory_limit: Cell<Option<MemoryLimit>>,
    /// Of a capacity of 1 GiB.
    used_bytes: Cell<u64>,
    /// The events of the keyspace notifications that were published.
    notifications: RefCell<Vec<String>>,
}

impl Frontend for TestNode {
    type Client = TestClient;
    type Sink<'a> = TestSink;
    type ScriptCalls = ();

    fn options(&self) -> ServiceOptions {
        ServiceOptions { syncs_every_batch: true, script_time_limit: Duration::ZERO }
    }

    fn interests(&self) -> Interests {
        Interests { notifications: true, ..Interests::default() }
    }

    fn read_params(&self, _: &TestClient, _: &CommandInfo, db: u16, now_ms: u64) -> ReadParams {
        ReadParams { db, now_ms, expiry_cutoff_ms: 0, seed: 0, updates_access: false }
    }

    fn expiry_cutoff_ms(&self, _: u64) -> u64 {
        0
    }

    fn reply_sink(self: &Rc<Self>, _: Instant) -> TestSink {
        TestSink
    }

    fn on_client_event(&self, client: &Rc<TestClient>, event: ClientEvent) {
        client.events.borrow_mut().push(event);
    }

    fn publish_effect(&self, effect: &Effect, _: bool) {
        if let Effect::Notify { event, .. } = effect {
            self.notifications.borrow_mut().push(event.to_string());
        }
    }

    fn on_event(&self, _: ShardEvent) {}
    fn replicate(&self, _: &[u8]) {}
    fn invalidate_caches(&self, _: &[Effect]) {}
    fn begin_script(self: &Rc<Self>, _: &Call<'_, TestClient>, _: bool) {}
    fn on_script_committed(&self, _: &Call<'_, TestClient>, (): (), _: &[Vec<u8>]) {}

    fn end_script(&self, _: &Call<'_, TestClient>, _: &Result) -> Option<()> {
        None
    }

    fn record_latency(&self, _: Stage, _: Duration) {}

    fn on_batch_proposed(&self) -> Option<BatchTimes> {
        None
    }

    fn trace_batch<'a, T>(
        &self,
        _: BatchTrace,
        _: impl Iterator<Item = Call<'a, TestClient>>,
        answer: impl FnOnce() -> T,
    ) -> T {
        answer()
    }
}

impl Host for TestNode {
    fn sleep(&self, _: Duration) {}

    fn options(&self) -> ShardOptions {
        ShardOptions {
            hz: 10,
            compresses_snapshots: false,
            verify_period: None,
            migration_bytes_per_sec: None,
        }
    }

    fn memory_limit(&self) -> Option<MemoryLimit> {
        self.memory_limit.get()
    }

    fn buffers(&self) -> BufferUsage {
        BufferUsage::default()
    }

    fn process_memory(&self) -> ProcessMemory {
        let used_bytes = self.used_bytes.get();
        ProcessMemory { capacity_bytes: 1 << 30, used_bytes, allocated_bytes: used_bytes }
    }

    fn allows_background_writes(&self) -> bool {
        true
    }

    fn sync_settings(&self, _: &Settings) -> Vec<&'static str> {
        Vec::new()
    }

    fn release_freed_memory(&self) {}
    fn retry_parked(&self) {}
    fn on_ownership_change(&self) {}
    fn record_latency(&self, _: &'static str, _: Duration) {}
}

struct TestSink;

impl ReplySink<TestClient> for TestSink {
    fn take_output(&mut self, client: &TestClient) -> Vec<u8> {
        client.output.take()
    }

    fn return_output(&mut self, client: &TestClient, output: Vec<u8>) {
        client.output.replace(output);
    }

    fn stop_timer(&mut self, _: &Call<'_, TestClient>) -> Option<Duration> {
        None
    }

    fn reject(&mut self, _: &Call<'_, TestClient>, rejection: Rejection, output: &mut Vec<u8>) {
        output.extend_from_slice(format!("{rejection:?}").as_bytes());
    }

    fn finish(self) -> Duration {
        Duration::ZERO
    }

    fn limit_output(&mut self, _: &TestClient, _: &mut Vec<u8>) {}
    fn on_truncated_write(&mut self, _: &TestClient, _: usize) {}
    fn begin_call(&mut self, _: &TestClient, _: usize) {}
    fn start_timer(&mut self, _: &Call<'_, TestClient>) {}
    fn run_node_command(&mut self, _: &Call<'_, TestClient>, _: &mut Vec<u8>) {}
    fn on_outcome(&mut self, _: &Call<'_, TestClient>, _: Outcome<'_>) {}
    fn end_call(&mut self, _: &Call<'_, TestClient>, _: usize) {}
    fn end_reply(&mut self, _: &Call<'_, TestClient>, _: &mut Vec<u8>, _: usize) {}
}

/// A shard of one replica that leads it.
struct TestShard {
    syncs: SyncControl,
    service: Rc<dyn ShardService<TestClient>>,
    shard: Rc<Shard>,
    registry: Registry,
    node: Rc<TestNode>,
}

impl TestShard {
    async fn start(tasks: &mut JoinSet<()>) -> TestShard {
        let (env, stop) = (test_env(), StopHandle::default());
        let config = Config::from_flags(&["--dir", "/node"]).expect("the flags are valid");
        let (options, timing) = (
            settings::cluster_options(&config, Ports::from_config(&config)),
            settings::raft_timing(&config),
        );
        let address = options.address.to_address();
        let bootstrap =
            BootstrapConfig::load(&env.disk, &env.meta, &env.data, &address, None, &*env.entropy)
                .expect("the directory is empty");
        let identity = Identity::load(&bootstrap, &env.meta, &*env.entropy).expect("it is new");
        let encryption = settings::bus_encryption(&config, false);
        let (addresses, tls) =
            (Addresses::default(), BusTls::new(&bootstrap.secrets(), encryption, env.offload));
        let peers = Peers::new(
            bootstrap.node_id().raft_id(),
            env.transport,
            Arc::new(addresses.clone()),
            tls,
            timing,
            0,
        );
        let cluster =
            Cluster::new(bootstrap, options, (addresses, peers.clone()), stop.clone(), &env)
                .expect("the metadata is readable");
        let shard = Shard::new(ShardParts {
            engine: empty_engine(identity.hash_seed),
            cluster: Rc::clone(&cluster),
            lazy_free: LazyFree::start(env.offload).expect("it needs no thread"),
            pending_settings: PendingSettings::new(|_| None, true),
            clock: Rc::clone(&env.clock),
            entropy: Rc::clone(&env.entropy),
            stop,
            limits: env.limits,
            apply_monitor: ApplyMonitor::open(&*env.disk, env.data.path()).expect("it is new"),
            indexes: IndexParts::open(&env, false).expect("the files are absent"),
        });
        let (node, registry) =
            (Rc::new(TestNode::default()), Registry::new(std::iter::empty(), |_| None));
        shard.set_host(Rc::downgrade(&node) as Weak<dyn Host>);
        let commands = CommandSet {
            commands: registry.entries().iter().map(|entry| **entry).collect(),
            catalog: Rc::clone(registry.catalog()),
            script_hooks: None,
        };
        let service = Service::new(Rc::clone(&shard), Rc::downgrade(&node), commands);
        let syncs = SyncControl::default();
        let syncer = syncs.syncer();
        let group_env = GroupEnv {
            disk_health: quoris_consensus::DiskHealth::default(),
            disk: Arc::clone(&env.disk),
            meta: Arc::clone(&env.meta),
            syncers: Arc::new(move |_| Ok(syncer.clone())),
            offload: env.offload,
            peers,
            registry: cluster.membership.registry(),
            clock: NodeClock::new(Rc::clone(&env.clock)),
            scope: RngScope::new(0),
            watchdog: None,
            limits: env.limits.replication,
        };
        let options = GroupOptions {
            data_dir: "/node".into(),
            has_replicas: false,
            has_client_writes: quoris_engine::Engine::has_client_writes,
            group: identity.shard_group(),
            cluster_id: identity.cluster_id.clone(),
            raft_id: identity.raft_id(),
            timing,
            durability: settings::durability(&config),
            log: LogKind::Segments {
                log_dir: "/node/aof".into(),
                snapshot_dir: "/node/snapshots".into(),
                options: env.limits.log,
                archive: None,
            },
            compaction: settings::compaction_limits(&config),
        };
        let machine = Rc::new(RefCell::new(ShardMachine::new(&shard)));
        let group = GroupHandle::start(options, machine, service.outcome_callback(), &group_env);
        let group = group.await.expect("the group starts");
        shard.set_group(group.clone());
        cluster.start(group, timing, &group_env, |_| {}).await.expect("the cluster starts");
        shard.spawn_tasks(tasks);
        service.spawn_tasks(tasks);
        let shard = TestShard { syncs, service, shard, registry, node };
        shard.run_until(|| shard.service.leader_state(Instant::now(), 0, 0).has_lease).await;
        shard
    }

    /// Lets the shard propose its batches until `condition` holds.
    async fn run_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            self.service.flush();
            yield_now().await;
        }
    }

    async fn settle(&self) {
        self.run_until(|| self.service.is_idle()).await;
    }

    fn with_request<T>(&self, words: &[&str], use_it: impl FnOnce(&Request<'_>) -> T) -> T {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
        let spans = parse_spans(&bytes);
        let args = Args::new(&bytes, &spans);
        let command_index = self.registry.find(&args).expect("the command exists").command_index;
        use_it(&Request { args, encoded: None, command_index, db: 0, prepared: None })
    }

    fn submit(&self, client: &Rc<TestClient>, words: &[&str]) {
        self.with_request(words, |request| {
            let is_write = self.registry.entry(request.command_index).command.is_write();
            self.service.submit(
                client,
                request,
                if is_write { ItemKind::Write } else { ItemKind::Read },
            );
        });
    }

    fn read(&self, words: &[&str]) -> String {
        self.with_request(words, |request| {
            let (command, mut output) = (self.registry.entry(request.command_index), Vec::new());
            let params =
                self.node.read_params(&TestClient::default(), command, 0, self.service.now_ms());
            let mut reply = Writer::new(&mut output, Protocol::Resp2);
            self.service
                .read(command, &request.args, &params, &mut reply)
                .expect("the read succeeds");
            String::from_utf8(output).expect("the reply is text")
        })
    }

    fn entries_proposed(&self) -> u64 {
        self.shard.stats().entries_proposed.get()
    }
}

fn with_shard(test: impl AsyncFnOnce(&TestShard)) {
    run_local(async {
        let mut tasks = JoinSet::new();
        let shard = TestShard::start(&mut tasks).await;
        test(&shard).await;
        tasks.shutdown().await;
        shard.shard.cluster().stop().await;
        shard.shard.take_group().expect("the group is running").shutdown().await;
    });
}

#[test]
fn request_of_a_stream_from_another_term_is_not_appended() {
    with_shard(async |shard| {
        let term = shard.service.leader_term().expect("the replica leads");
        let (client, id) = (TestClient::new(1), RequestId { client: 1, number: 1 });
        let marker = RequestMarker { session: 1, id, protocol: Protocol::Resp2, may_block: false };
        let request = ForwardedRequest { marker, term: Term(term.0 - 1), elapsed: Duration::ZERO };
        client.forwarded_request.set(Some(request));
        for words in [&["INCR", "key"][..], &["EVAL", "return redis.call('INCR', 'key')", "0"]] {
            shard.submit(&client, words);
            shard.settle().await;
            assert_eq!(client.take_output(), "NotAppended { redirect: None }");
            assert_eq!(shard.read(&["EXISTS", "key"]), ":0\r\n");
        }
    });
}

#[test]
fn writes_of_several_clients_share_an_entry_and_are_answered_after_its_commit() {
    with_shard(async |shard| {
        let (first, second, before) =
            (TestClient::new(1), TestClient::new(2), shard.entries_proposed());
        shard.submit(&first, &["SET", "key", "1"]);
        shard.submit(&first, &["GET", "key"]);
        shard.submit(&second, &["INCR", "key"]);
        shard.service.flush();
        assert_eq!(
            (first.take_output().as_str(), shard.read(&["GET", "key"]).as_str()),
            ("", "$-1\r\n")
        );

        shard.settle().await;
        assert_eq!(first.take_output(), "+OK\r\n$1\r\n1\r\n");
        assert_eq!(second.take_output(), ":2\r\n");
        assert_eq!(shard.read(&["GET", "key"]), "$1\r\n2\r\n");
        assert_eq!(shard.entries_proposed() - before, 1);
        assert!(matches!(
            first.events.take()[..],
            [ClientEvent::BatchAnswered { log_index: Some(_) }]
        ));
    });
}

#[test]
fn blocked_pops_are_served_in_order_by_the_entry_of_the_push() {
    with_shard(async |shard| {
        let [first, second, pusher] = [1, 2, 3].map(TestClient::new);
        shard.submit(&first, &["BLPOP", "list", "0"]);
        shard.submit(&second, &["BLPOP", "list", "0"]);
        shard.settle().await;
        for client in [&first, &second] {
            assert_eq!(client.take_output(), "");
            assert!(matches!(client.events.take()[0], ClientEvent::Blocked { .. }));
        }

        let before = shard.entries_proposed();
        shard.submit(&pusher, &["RPUSH", "list", "a"]);
        shard.settle().await;
        assert_eq!(first.take_output(), "*2\r\n$4\r\nlist\r\n$1\r\na\r\n");
        assert_eq!(first.events.take()[0], ClientEvent::Unblocked(None));
        assert_eq!(shard.entries_proposed() - before, 1);

        assert!(shard.service.unblock(second.id, UnblockReason::Timeout));
        assert_eq!(second.events.take(), [ClientEvent::Unblocked(Some(UnblockReason::Timeout))]);
        shard.submit(&pusher, &["RPUSH", "list", "b"]);
        shard.settle().await;
        assert_eq!(
            (second.take_output().as_str(), shard.read(&["LLEN", "list"]).as_str()),
            ("", ":1\r\n")
        );
    });
}

#[test]
fn watch_waits_for_a_write_in_flight_and_fails_after_it() {
    with_shard(async |shard| {
        let (watcher, writer) = (TestClient::new(1), TestClient::new(2));
        let check = || {
            shard.service.check_keys(watcher.id, &[], true, true, shard.service.now_ms()).unwrap()
        };
        shard.service.watch(watcher.id, 0, b"key");
        shard.submit(&writer, &["SET", "other", "1"]);
        assert_eq!(check(), KeyCheck::Passed { has_ttl: false });
        shard.submit(&writer, &["SET", "key", "1"]);
        assert_eq!(check(), KeyCheck::WriteInFlight);
        shard.settle().await;
        assert_eq!(check(), KeyCheck::Failed);

        shard.service.unwatch(watcher.id);
        shard.service.watch(watcher.id, 0, b"key");
        assert_eq!(check(), KeyCheck::Passed { has_ttl: false });
        let mut transaction = Transaction::default();
        shard.with_request(&["INCR", "key"], |it| transaction.push(it, ItemKind::Write));
        shard.with_request(&["GET", "key"], |it| transaction.push(it, ItemKind::Read));
        // The shard does not run the command that stands for `EXEC`.
        shard.with_request(&["DBSIZE"], |exec| {
            shard.service.submit_transaction(&watcher, &transaction, exec, &|_| None)
        });
        shard.settle().await;
        assert_eq!(watcher.take_output(), "*2\r\n:2\r\n$1\r\n2\r\n");
    });
}

#[test]
fn volatile_policy_spares_a_key_whose_ttl_a_write_in_flight_removes() {
    with_shard(async |shard| {
        let client = TestClient::new(1);
        shard.submit(&client, &["SET", "kept", "old", "EX", "10000"]);
        shard.submit(&client, &["SET", "evicted", "old", "EX", "10000"]);
        shard.settle().await;

        shard.syncs.hold();
        shard.submit(&client, &["SET", "kept", "new"]);
        shard.run_until(|| shard.syncs.has_held_sync()).await;
        let policy = EvictionPolicy {
            order: EvictionOrder::Ttl,
            volatile_only: true,
            samples_per_victim: 5,
        };
        shard.node.memory_limit.set(Some(MemoryLimit { bytes: 1, policy: Some(policy) }));
        shard.shard.memory_limit_changed();
        shard.syncs.release();

        shard.run_until(|| shard.read(&["EXISTS", "evicted"]) == ":0\r\n").await;
        assert_eq!(shard.read(&["GET", "kept"]), "$3\r\nnew\r\n");
    });
}

#[test]
fn overdue_write_that_exceeds_the_hard_limit_is_rejected() {
    with_shard(async |shard| {
        shard.submit(&TestClient::new(1), &["SET", "victim", "value", "EX", "10000"]);
        shard.submit(&TestClient::new(2), &["SETRANGE", "persistent", "40000000", "x"]);
        shard.settle().await;

        // The eviction stays in flight.
        shard.syncs.hold();
        let policy = EvictionPolicy {
            order: EvictionOrder::Lru,
            volatile_only: true,
            samples_per_victim: 5,
        };
        shard.node.memory_limit.set(Some(MemoryLimit { bytes: 1 << 20, policy: Some(policy) }));
        shard.shard.memory_limit_changed();
        let value = "x".repeat(1 << 20);
        shard.with_request(&["SET", "key", &value], |request| {
            assert_eq!(shard.service.admit(request, value.len(), false), Admission::Wait);
            assert_eq!(shard.service.admit(request, value.len(), true), Admission::Reject);
        });
        shard.syncs.release();
    });
}

#[test]
fn transaction_is_rolled_back_if_an_earlier_write_takes_its_memory() {
    with_shard(async |shard| {
        // Writes may use half of the free memory, which is enough for one large string.
        shard.node.used_bytes.set((1 << 30) - (16 << 20));
        shard.service.note_allocation(usize::MAX);
        let earlier = ["SETRANGE", "earlier", "6000000", "x"];
        shard.with_request(&earlier, |request| {
            assert_eq!(shard.service.admit(request, 64, false), Admission::Admit);
        });
        shard.submit(&TestClient::new(1), &earlier);

        let mut transaction = Transaction::default();
        (transaction.needs_budget, transaction.is_denyoom) = (true, true);
        for command in [&["SET", "small", "1"][..], &["SETRANGE", "large", "6000000", "x"]] {
            shard.with_request(command, |it| transaction.push(it, ItemKind::Write));
        }
        assert_eq!(shard.service.admit_transaction(&transaction, true), Admission::Admit);
        shard.with_request(&["DBSIZE"], |exec| {
            shard.service.submit_transaction(&TestClient::new(2), &transaction, exec, &|_| None)
        });
        shard.settle().await;
        assert_eq!(shard.read(&["EXISTS", "earlier"]), ":1\r\n");
        assert_eq!(shard.read(&["EXISTS", "small", "large"]), ":0\r\n");
    });
}

#[test]
fn script_is_answered_only_after_its_writes_have_committed() {
    with_shard(async |shard| {
        let client = TestClient::new(1);
        shard.syncs.hold();
        shard.submit(&client, &["EVAL", "return redis.call('INCRBY', KEYS[1], 5)", "1", "key"]);
        let is_speculative = || shard.service.state(Instant::now()).is_speculative;
        shard.run_until(|| is_speculative() && shard.syncs.has_held_sync()).await;
        assert_eq!(client.take_output(), "");
        let must_wait = |key| {
            shard.with_request(&["GET", key], |request| {
                let command = shard.registry.entry(request.command_index);
                shard.service.may_observe_speculation(command, &request.args)
            })
        };
        assert!(must_wait("key") && !must_wait("other"));
        assert!(shard.node.notifications.borrow().is_empty());

        shard.syncs.release();
        shard.settle().await;
        assert!(!is_speculative());
        assert_eq!(shard.node.notifications.take(), ["new", "incrby"]);
        assert_eq!(client.take_output(), ":5\r\n");
        assert_eq!(shard.read(&["GET", "key"]), "$1\r\n5\r\n");

        // The first call adds the script to the replicated script cache. Later ones need no entry.
        let read = ["EVAL", "return redis.call('GET', KEYS[1])", "1", "key"];
        shard.submit(&client, &read);
        shard.settle().await;
        assert_eq!(client.take_output(), "$1\r\n5\r\n");
        let before = shard.entries_proposed();
        shard.submit(&client, &read);
        shard.settle().await;
        assert_eq!(
            (client.take_output().as_str(), shard.entries_proposed()),
            ("$1\r\n5\r\n", before)
        );
    });
}

#[test]
fn writers_wait_for_a_full_sync_without_room() {
    with_shard(async |shard| {
        // A hold can end before this thread observes it, so the first attempt need not succeed.
        for _ in 0..100 {
            shard.shard.cluster().gossip.report_sync_progress(1 << 30, 0);
            shard.submit(&TestClient::new(1), &["SET", "key", &"x".repeat(100_000)]);
            if shard.service.make_room(false).is_err() {
                return shard.run_until(|| shard.service.make_room(false).is_ok()).await;
            }
            shard.settle().await;
        }
        panic!("no write had to wait");
    });
}
