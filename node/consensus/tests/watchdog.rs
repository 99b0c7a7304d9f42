//! A stalled node thread causes no election. Each node runs on its own thread here, as in
//! production.

#![expect(clippy::disallowed_methods, reason = "the tests spawn node threads and block them")]

mod common;

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use common::{NodeConfig, Setup, TestAddressBook, run, until};
use quoris_consensus::{LogPosition, Outcome, RaftId, RaftState};
use tokio::sync::{mpsc as orders, oneshot, watch};

/// Longer than three elections.
const STALL: Duration = Duration::from_millis(1500);

enum Command {
    Initialize(BTreeSet<RaftId>),
    /// Blocks the node thread for [`STALL`].
    Stall(oneshot::Sender<()>),
    Write(oneshot::Sender<Result<LogPosition, Outcome>>),
}

/// A node on a thread of its own.
struct Remote {
    id: RaftId,
    state: watch::Receiver<RaftState>,
    orders: orders::UnboundedSender<Command>,
    thread: JoinHandle<()>,
}

impl Remote {
    fn start(home: NodeConfig) -> Self {
        let (orders, received) = orders::unbounded_channel();
        let (started, start) = mpsc::channel();
        let id = home.id;
        let thread = std::thread::spawn(move || run(serve(home, started, received)));
        Self { id, state: start.recv().unwrap(), orders, thread }
    }

    fn order(&self, order: Command) {
        assert!(self.orders.send(order).is_ok(), "the node runs");
    }

    async fn stall(&self) {
        let (done, is_done) = oneshot::channel();
        self.order(Command::Stall(done));
        is_done.await.unwrap();
    }

    async fn write(&self) -> Result<LogPosition, Outcome> {
        let (reply, outcome) = oneshot::channel();
        self.order(Command::Write(reply));
        outcome.await.unwrap()
    }
}

async fn serve(
    home: NodeConfig,
    started: mpsc::Sender<watch::Receiver<RaftState>>,
    mut orders: orders::UnboundedReceiver<Command>,
) {
    let node = home.start().await;
    started.send(node.group.watch()).unwrap();
    while let Some(order) = orders.recv().await {
        match order {
            Command::Initialize(voters) => node.group.initialize(voters).await.unwrap(),
            Command::Stall(done) => {
                std::thread::sleep(STALL);
                done.send(()).unwrap();
            }
            Command::Write(reply) => reply.send(node.propose("x").await).unwrap(),
        }
    }
    node.group.shutdown().await;
}

async fn start_three_nodes() -> Vec<Remote> {
    let (book, setup) = (TestAddressBook::default(), Setup { watchdog: true, ..Setup::default() });
    let nodes: Vec<_> =
        (1..=3).map(|id| Remote::start(NodeConfig::new(id, &book, &setup))).collect();
    nodes[0].order(Command::Initialize(BTreeSet::from([1, 2, 3])));
    for node in &nodes {
        let mut state = node.state.clone();
        until(&mut state, "there is a leader", |s| s.leader.is_some()).await;
    }
    let mut state = leader(&nodes).state.clone();
    until(&mut state, "it can serve", |s| s.is_ready).await;
    nodes
}

fn leader(nodes: &[Remote]) -> &Remote {
    let leader = nodes[0].state.borrow().leader.expect("there is one");
    nodes.iter().find(|node| node.id == leader).unwrap()
}

fn stop(nodes: Vec<Remote>) {
    for Remote { orders, thread, .. } in nodes {
        drop(orders);
        thread.join().unwrap();
    }
}

#[test]
fn a_busy_leader_stays_leader() {
    run(async {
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
    run(async {
        let nodes = start_three_nodes().await;
        let leader = leader(&nodes);
        let term = leader.state.borrow().term;
        futures::future::join_all(nodes.iter().map(Remote::stall)).await;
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
    run(async {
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
