//! A stalled node thread causes no election. Each node runs on its own thread here, as in
//! production.

#![expect(clippy::disallowed_methods, reason = "the tests spawn node threads and block them")]

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use quoris_consensus::{Outcome, RaftState};
use quoris_types::{LogPosition, RaftId};
use tokio::sync::{mpsc as async_mpsc, oneshot, watch};

use crate::common::{
    ClusterSetup, NodeConfig, TestAddressBook, run_in_real_time, tolerant_timing, wait_until,
};

/// Longer than a lease and an election timeout together.
const STALL_DURATION: Duration = Duration::from_secs(3);

enum Command {
    Initialize(BTreeSet<RaftId>),
    /// Blocks the node thread for [`STALL_DURATION`].
    Stall(oneshot::Sender<()>),
    Write(oneshot::Sender<Result<LogPosition, Outcome>>),
}

/// A node on a thread of its own.
struct NodeThread {
    id: RaftId,
    state: watch::Receiver<RaftState>,
    commands: async_mpsc::UnboundedSender<Command>,
    thread: JoinHandle<()>,
}

impl NodeThread {
    fn start(config: NodeConfig) -> Self {
        let (commands, command_queue) = async_mpsc::unbounded_channel();
        let (state_sender, state_receiver) = mpsc::channel();
        let id = config.id;
        let thread = std::thread::spawn(move || {
            run_in_real_time(serve(config, state_sender, command_queue))
        });
        Self { id, state: state_receiver.recv().unwrap(), commands, thread }
    }

    fn send(&self, command: Command) {
        assert!(self.commands.send(command).is_ok(), "the node thread is running");
    }

    async fn stall(&self) {
        let (done, finished) = oneshot::channel();
        self.send(Command::Stall(done));
        finished.await.unwrap();
    }

    async fn write(&self) -> Result<LogPosition, Outcome> {
        let (reply, outcome) = oneshot::channel();
        self.send(Command::Write(reply));
        outcome.await.unwrap()
    }
}

async fn serve(
    config: NodeConfig,
    state_sender: mpsc::Sender<watch::Receiver<RaftState>>,
    mut commands: async_mpsc::UnboundedReceiver<Command>,
) {
    let node = config.start().await;
    state_sender.send(node.group.watch()).unwrap();
    while let Some(command) = commands.recv().await {
        match command {
            Command::Initialize(voters) => node.group.initialize(voters).await.unwrap(),
            Command::Stall(done) => {
                std::thread::sleep(STALL_DURATION);
                done.send(()).unwrap();
            }
            Command::Write(reply) => reply.send(node.propose("x").await).unwrap(),
        }
    }
    node.group.shutdown().await;
}

async fn start_three_nodes() -> Vec<NodeThread> {
    let (address_book, setup) = (
        TestAddressBook::default(),
        ClusterSetup { has_watchdog: true, timing: tolerant_timing(), ..ClusterSetup::default() },
    );
    let nodes: Vec<_> =
        (1..=3).map(|id| NodeThread::start(NodeConfig::new(id, &address_book, &setup))).collect();
    nodes[0].send(Command::Initialize(BTreeSet::from([1, 2, 3])));
    for node in &nodes {
        let mut state = node.state.clone();
        wait_until(&mut state, "there is a leader", |raft_state| raft_state.leader.is_some()).await;
    }
    let mut state = leader(&nodes).state.clone();
    wait_until(&mut state, "the leader is ready", |raft_state| raft_state.is_ready_leader).await;
    nodes
}

fn leader(nodes: &[NodeThread]) -> &NodeThread {
    let leader = nodes[0].state.borrow().leader.expect("a leader is known");
    nodes.iter().find(|node| node.id == leader).unwrap()
}

fn stop(nodes: Vec<NodeThread>) {
    for NodeThread { commands, thread, .. } in nodes {
        drop(commands);
        thread.join().unwrap();
    }
}

#[test]
fn a_busy_leader_stays_leader() {
    run_in_real_time(async {
        let nodes = start_three_nodes().await;
        let leader = leader(&nodes);
        leader.write().await.unwrap();
        let term = leader.state.borrow().term;
        leader.stall().await;
        // The lease may have expired. The leader renews it and continues.
        while let Err(outcome) = leader.write().await {
            assert_eq!(outcome, Outcome::NotAppended { leader: None });
        }
        for node in &nodes {
            assert_eq!(node.state.borrow().term, term, "node {}", node.id);
        }
        stop(nodes);
    });
}

#[test]
fn stall_of_all_nodes_causes_no_election() {
    run_in_real_time(async {
        let nodes = start_three_nodes().await;
        let leader = leader(&nodes);
        let term = leader.state.borrow().term;
        futures::future::join_all(nodes.iter().map(NodeThread::stall)).await;
        while let Err(outcome) = leader.write().await {
            assert_eq!(outcome, Outcome::NotAppended { leader: None });
        }
        for node in &nodes {
            assert_eq!(node.state.borrow().term, term, "node {}", node.id);
        }
        stop(nodes);
    });
}

#[test]
fn a_busy_follower_does_not_campaign() {
    run_in_real_time(async {
        let nodes = start_three_nodes().await;
        let leader = leader(&nodes);
        leader.write().await.unwrap();
        let term = leader.state.borrow().term;
        let follower = nodes.iter().find(|node| node.id != leader.id).unwrap();
        follower.stall().await;
        leader.write().await.unwrap();
        for node in &nodes {
            assert_eq!(node.state.borrow().term, term, "node {}", node.id);
        }
        stop(nodes);
    });
}
