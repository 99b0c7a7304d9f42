//! Bus connections that the nodes of two processes share. Every node has its own thread, and a
//! [`Multiplexer`] stands for a process.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::future::join_all;
use quoris_bus::{
    Admission, Bus, BusTls, Encryption, InterestStream, Multiplexer, Peers, PubSubHandler,
    PublishStream, Secret, Timing,
};
use quoris_consensus::Registry;
use quoris_env::{Offload, Tcp, ThreadSpawner, Transport as _, spawn_thread};
use quoris_proto::pubsub::{Interest, Publication, PublishBatch};
use quoris_types::RaftId;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::common::{CLUSTER, EchoAdmin, SECRET, TestAddressBook, run_in_real_time};

/// Answers every batch with its number.
struct EchoPubSub;

impl PubSubHandler for EchoPubSub {
    fn accept(&self, _: RaftId, batches: PublishStream) -> InterestStream {
        let echo = |it: PublishBatch| Interest { number: it.acked_interest, ..Interest::default() };
        batches.map(echo).boxed_local()
    }
}

struct Node {
    id: RaftId,
    address: SocketAddr,
    peers: Peers,
    /// Jobs for the node's thread. The node stops when this is dropped.
    jobs: mpsc::UnboundedSender<Box<dyn FnOnce() + Send>>,
    thread: JoinHandle<()>,
}

/// Nodes on one IP address.
#[derive(Default)]
struct Machine(TestAddressBook);

fn process() -> Multiplexer {
    Multiplexer::start(&(Arc::new(spawn_thread) as ThreadSpawner)).unwrap()
}

impl Machine {
    async fn start(&self, id: RaftId, process: Option<&Multiplexer>) -> Node {
        let tls = BusTls::new(Secret::new(SECRET).as_slice(), Encryption::On, Offload::Inline);
        // No timeout may expire on a slow machine.
        let timing = Timing::default().scaled(100.0);
        let mut peers = Peers::new(id, Tcp, Arc::new(self.0.clone()), tls, timing, id);
        if let Some(multiplexer) = process {
            peers = peers.with_multiplexer(multiplexer.clone());
        }
        let ((jobs, queue), (bound, address)) = (mpsc::unbounded(), oneshot::channel());
        let bus_peers = peers.clone();
        let serve = move || async move {
            let listener = Tcp.bind(([127, 0, 0, 1], 0).into()).await.unwrap();
            bound.send(listener.local_addr().unwrap()).unwrap();
            let bus = Bus {
                groups: Registry::default(),
                admin: Rc::new(EchoAdmin { me: id, announcements: Rc::default() }),
                pubsub: Some(Rc::new(EchoPubSub)),
                migrations: None,
                forwarding: None,
                gateway: None,
                peers: bus_peers,
                admission: Admission::new(timing, quoris_bus::UNAUTHENTICATED_MAX),
            };
            let stopped = queue.for_each(async |job: Box<dyn FnOnce() + Send>| job());
            bus.serve::<Tcp>(listener, stopped).await.unwrap();
        };
        #[expect(clippy::disallowed_methods, reason = "the thread is a node thread")]
        let thread = std::thread::spawn(|| run_in_real_time(serve()));
        let address = address.await.unwrap();
        self.0.0.lock().unwrap().insert(id, address);
        Node { id, address, peers, jobs, thread }
    }

    /// Starts a process with these nodes.
    async fn start_process<const N: usize>(&self, ids: [RaftId; N]) -> [Node; N] {
        let multiplexer = process();
        let nodes = join_all(ids.map(|id| self.start(id, Some(&multiplexer)))).await;
        nodes.try_into().ok().unwrap()
    }
}

impl Node {
    async fn reaches(&self, target: &Node) -> bool {
        self.peers.ping(self.id, target.id, CLUSTER).await.is_ok()
    }

    async fn open_stream(&self, target: &Node) -> EchoStream {
        // The first pub/sub connection waits for a ping.
        assert!(self.reaches(target).await);
        let (batches, outbound) = mpsc::unbounded();
        let replies = self.peers.open_pubsub_stream((self.id, target.id), CLUSTER, outbound);
        EchoStream { batches, replies: replies.await.unwrap() }
    }

    /// Blocks the node's thread until the result is dropped.
    async fn stall(&self) -> impl Sized + use<> {
        let ((guard, resumed), (started, is_stalled)) =
            (std::sync::mpsc::channel::<()>(), oneshot::channel::<()>());
        let job = move || {
            drop(started);
            resumed.recv().unwrap_err();
        };
        self.jobs.unbounded_send(Box::new(job)).unwrap();
        is_stalled.await.unwrap_err();
        guard
    }

    async fn stop(self) {
        drop(self.jobs);
        while !self.thread.is_finished() {
            sleep(Duration::from_millis(5)).await;
        }
    }
}

struct EchoStream {
    batches: mpsc::UnboundedSender<PublishBatch>,
    replies: InterestStream,
}

impl EchoStream {
    fn send(&self, bytes: usize) {
        let message = Publication { payload: Bytes::from(vec![0; bytes]), ..Default::default() };
        let batch =
            PublishBatch { publications: vec![message], acked_interest: 7, ..Default::default() };
        // Fails once the stream has been reset.
        let _ = self.batches.unbounded_send(batch);
    }

    async fn is_open(&mut self) -> bool {
        self.send(1);
        self.replies.next().await.is_some_and(|reply| reply.number == 7)
    }

    async fn wait_until_closed(mut self) {
        while self.replies.next().await.is_some() {}
    }
}

/// Waits until `nodes` have exactly `count` incoming TCP connections.
async fn wait_for_connections(nodes: &[Node], count: usize) {
    let local: Vec<_> =
        nodes.iter().map(|node| format!("0100007F:{:04X}", node.address.port())).collect();
    let is_incoming = |row: &&str| {
        let columns: Vec<_> = row.split_whitespace().collect();
        local.iter().any(|address| address == columns[1]) && columns[3] == "01"
    };
    while std::fs::read_to_string("/proc/net/tcp").unwrap().lines().filter(is_incoming).count()
        != count
    {
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn two_processes_need_one_connection_per_class() {
    run_in_real_time(async {
        let machine = Machine::default();
        let callers = machine.start_process([1, 2, 3]).await;
        let processes =
            [machine.start_process([4, 5, 6]).await, machine.start_process([7, 8, 9]).await];
        let targets = processes.iter().flatten();
        let pairs = targets.flat_map(|to| callers.iter().map(move |from| from.open_stream(to)));
        let mut streams = join_all(pairs).await;
        for nodes in &processes {
            wait_for_connections(nodes, 2).await;
        }
        for stream in &mut streams {
            assert!(stream.is_open().await);
        }
    });
}

#[test]
fn processes_with_and_without_a_multiplexer_reach_each_other() {
    run_in_real_time(async {
        let machine = Machine::default();
        let ([shared], single) = (machine.start_process([1]).await, machine.start(2, None).await);
        assert!(shared.open_stream(&single).await.is_open().await);
        assert!(single.open_stream(&shared).await.is_open().await);
    });
}

#[test]
fn connection_outlives_the_node_that_accepted_it() {
    run_in_real_time(async {
        let (machine, multiplexer) = (Machine::default(), process());
        let [caller] = machine.start_process([1]).await;
        let first = machine.start(2, Some(&multiplexer)).await;
        let second = machine.start(3, Some(&multiplexer)).await;
        let to_first = caller.open_stream(&first).await;
        let mut to_second = caller.open_stream(&second).await;
        first.stop().await;
        to_first.wait_until_closed().await;
        assert!(caller.peers.ping(1, 2, CLUSTER).await.is_err());
        assert!(to_second.is_open().await && caller.reaches(&second).await);

        let restarted = machine.start(2, Some(&multiplexer)).await;
        assert!(caller.open_stream(&restarted).await.is_open().await);
        assert!(to_second.is_open().await);
    });
}

#[test]
fn stalled_node_with_unread_streams_does_not_block_its_process() {
    run_in_real_time(async {
        let machine = Machine::default();
        let callers = machine.start_process([1, 2, 3, 4, 5, 6]).await;
        let [stalled, other] = machine.start_process([7, 8]).await;
        let mut unread = join_all(callers.iter().map(|it| it.open_stream(&stalled))).await;
        let mut to_other = callers[0].open_stream(&other).await;
        let stall = stalled.stall().await;
        // Together they exceed the window of a dedicated connection.
        for stream in &unread {
            (0..5).for_each(|_| stream.send(1 << 20));
        }
        for _ in 0..40 {
            to_other.send(1 << 20);
            assert!(to_other.replies.next().await.is_some());
        }
        assert!(callers[0].reaches(&other).await);
        drop(stall);
        assert!(unread[0].is_open().await);
    });
}

#[test]
fn failed_caller_and_retired_secret_reset_only_their_streams() {
    run_in_real_time(async {
        let machine = Machine::default();
        let [failed, caller] = machine.start_process([1, 2]).await;
        let [target, rotated] = machine.start_process([3, 4]).await;
        let from_failed = failed.open_stream(&target).await;
        let mut unaffected = caller.open_stream(&target).await;
        let to_rotated = caller.open_stream(&rotated).await;
        target.peers.close_inbound(failed.id, Duration::ZERO);
        from_failed.wait_until_closed().await;
        rotated.peers.tls().set_secrets(Secret::new("another").as_slice());
        to_rotated.wait_until_closed().await;
        assert!(!caller.reaches(&rotated).await);
        assert!(unaffected.is_open().await);
    });
}

#[test]
fn plaintext_connection_serves_no_node_that_needs_tls() {
    run_in_real_time(async {
        let machine = Machine::default();
        let [opener, caller] = machine.start_process([1, 2]).await;
        let [lenient, strict] = machine.start_process([3, 4]).await;
        opener.peers.tls().set_encryption(Encryption::Off);
        caller.peers.tls().set_encryption(Encryption::Off);
        assert!(opener.reaches(&lenient).await && caller.reaches(&strict).await);
        strict.peers.tls().set_encryption(Encryption::Required);
        assert!(!caller.reaches(&strict).await);

        let plaintext = caller.open_stream(&lenient).await;
        caller.peers.tls().set_encryption(Encryption::On);
        plaintext.wait_until_closed().await;
        let mut encrypted = caller.open_stream(&strict).await;
        caller.peers.tls().set_encryption(Encryption::Required);
        assert!(encrypted.is_open().await);
    });
}

#[test]
fn node_with_a_closed_port_is_unreachable() {
    run_in_real_time(async {
        let machine = Machine::default();
        let [caller] = machine.start_process([1]).await;
        let [open, blocked] = machine.start_process([2, 3]).await;
        machine.0.0.lock().unwrap().insert(blocked.id, ([127, 0, 0, 1], 1).into());
        assert!(caller.reaches(&open).await);
        assert!(!caller.reaches(&blocked).await);
        assert!(caller.peers.has_blocked_port(blocked.id).await);
        assert!(!caller.peers.has_blocked_port(open.id).await);
    });
}

#[test]
fn preface_must_name_the_node_a_shared_class_and_the_secret() {
    run_in_real_time(async {
        let [node] = Machine::default().start_process([1]).await;
        let table = [
            (b"QMX1", 0, 1_u64, SECRET, true),
            (b"QMX2", 0, 1, SECRET, false),
            (b"QMX1", 1, 1, SECRET, false),
            (b"QMX1", 0, 2, SECRET, false),
            (b"QMX1", 0, 1, "wrong-horse", false),
        ];
        for (magic, class, target, secret, is_accepted) in table {
            let preface =
                [&magic[..], &[class], &target.to_be_bytes(), &Sha256::digest(secret)].concat();
            let mut stream = TcpStream::connect(node.address).await.unwrap();
            stream.write_all(&preface).await.unwrap();
            assert_eq!(stream.read_u8().await.ok(), is_accepted.then_some(b'+'), "{preface:?}");
        }
    });
}
