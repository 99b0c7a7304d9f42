//! Leader leases: each test covers one way in which a local read could be stale.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_bus::Timing;
use quoris_consensus::{GroupHandle, GroupStatus, NotLeader, Outcome};
use quoris_proto::raft as wire;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_types::{LogPosition, RaftId, Term};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::common::cluster::Cluster;
use crate::common::{
    CLUSTER, ClusterSetup, NodeConfig, RecordingMachine, SECRET, TestAddressBook, run,
};

/// A fake candidate that sends arbitrary vote requests.
struct Candidate {
    client: RaftClient<Channel>,
    to: RaftId,
}

impl Candidate {
    async fn connect(address_book: &TestAddressBook, to: RaftId) -> Self {
        let address = address_book.0.lock().unwrap()[&to];
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        Self { client: RaftClient::new(endpoint.connect().await.unwrap()), to }
    }

    fn vote_request(
        &self,
        term: u64,
        status: &GroupStatus,
        is_transfer: bool,
    ) -> Request<wire::VoteRequest> {
        let last = status.applied.expect("the node has applied an entry");
        let route = wire::Route {
            cluster_id: CLUSTER.to_owned(),
            group_id: "shard".to_owned(),
            from: 77,
            to: self.to,
            is_in_memory: false,
        };
        let mut request = Request::new(wire::VoteRequest {
            route: Some(route),
            vote: Some(wire::Vote { term, node: 77, committed: false }),
            last: Some(wire::LogId { term: last.term.0, index: last.index.0 + 1000 }),
            leadership_transfer: is_transfer,
        });
        request.metadata_mut().insert("quoris-cluster-secret", SECRET.parse().unwrap());
        request
    }

    async fn vote(
        &mut self,
        term: u64,
        status: &GroupStatus,
        is_transfer: bool,
    ) -> Result<wire::VoteReply, Status> {
        let request = self.vote_request(term, status, is_transfer);
        Ok(self.client.vote(request).await?.into_inner())
    }
}

/// Timeouts long enough that a test finishes before an election starts.
fn slow_setup() -> ClusterSetup {
    ClusterSetup { timing: Timing::default().scaled(5.0), ..ClusterSetup::default() }
}

#[test]
fn restarted_node_does_not_vote_while_its_lease_may_be_valid() {
    run(async {
        let mut cluster = Cluster::start(3, slow_setup()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await.id;
        let follower = 1 + leader % 3;
        cluster.nodes[&follower].wait_for_applied(1).await;
        let status = cluster.nodes[&follower].group.status();
        let term = status.raft_state.term;
        // With all nodes down, no leader renews the follower's promise not to vote.
        for id in 1..=3 {
            cluster.power_fail(id).await;
        }
        let started_at = Instant::now();
        cluster.restart(follower).await;
        let mut candidate = Candidate::connect(&cluster.address_book, follower).await;
        let error = candidate.vote(term.0 + 10, &status, false).await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);
        let pre_vote = candidate.vote_request(term.0 + 10, &status, false);
        let error = candidate.client.pre_vote(pre_vote).await.unwrap_err();
        assert_eq!(error.code(), Code::Unavailable);

        let reply = loop {
            match candidate.vote(term.0 + 10, &status, false).await {
                Ok(reply) => break reply,
                Err(error) => assert_eq!(error.code(), Code::Unavailable),
            }
        };
        assert!(started_at.elapsed() >= slow_setup().timing.election_max);
        assert!(reply.granted, "the node votes once any lease that it granted has expired");
    });
}

#[test]
fn restarted_node_votes_in_a_leadership_transfer() {
    run(async {
        let mut cluster = Cluster::start(3, slow_setup()).await;
        cluster.write("x").await;
        let follower = 1 + cluster.leader().await.id % 3;
        cluster.nodes[&follower].wait_for_applied(1).await;
        let status = cluster.nodes[&follower].group.status();
        for id in 1..=3 {
            cluster.power_fail(id).await;
        }
        cluster.restart(follower).await;
        let mut candidate = Candidate::connect(&cluster.address_book, follower).await;
        let reply = candidate.vote(status.raft_state.term.0 + 10, &status, true).await.unwrap();
        assert!(reply.granted);
    });
}

#[test]
fn follower_rejects_votes_while_the_leader_is_alive() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await;
        let follower = &cluster.nodes[&(1 + leader.id % 3)];
        follower.wait_for_applied(1).await;
        let status = follower.group.status();
        let term = status.raft_state.term;
        let mut candidate = Candidate::connect(&cluster.address_book, follower.id).await;
        let reply = candidate.vote(term.0 + 10, &status, false).await.unwrap();
        assert!(!reply.granted);
        assert!(leader.group.is_leader());
        leader.propose("y").await.unwrap();
        assert_eq!(leader.group.term(), term);
    });
}

#[test]
fn transfer_revokes_the_lease_before_notifying_followers() {
    run(async {
        let cluster = Cluster::start(3, slow_setup()).await;
        cluster.write("x").await;
        let old_leader = cluster.leader().await;
        let now = Instant::now();
        assert!(old_leader.group.can_read(now));
        let target = 1 + old_leader.id % 3;
        let term = old_leader.group.term();
        let mut transfer = Box::pin(old_leader.group.transfer_leader(target));
        loop {
            // No other task runs during this poll, so no follower can have been notified yet.
            assert!(futures::poll!(&mut transfer).is_pending());
            if !old_leader.group.can_read(now) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(
                cluster.nodes[&target].group.term(),
                term,
                "the target was notified too early"
            );
        }
        assert!(!old_leader.group.can_read(now), "the lease is also invalid for earlier requests");
        transfer.await.unwrap();
        assert!(!old_leader.group.can_read(now));
        let target = &cluster.nodes[&target];
        target.wait_for_state("is ready", |state| state.is_ready_leader).await;
        target.group.renew_lease().await.unwrap();
        assert!(target.group.can_read(Instant::now()));
        assert_eq!(
            old_leader.group.renew_lease().await,
            Err(NotLeader { leader: Some(target.id) })
        );
    });
}

#[test]
fn new_leader_serves_no_reads_before_applying_its_own_entry() {
    run(async {
        let address_book = TestAddressBook::default();
        let config = NodeConfig::new(1, &address_book, &ClusterSetup::default());
        let handle: Rc<RefCell<Option<GroupHandle>>> = Rc::default();
        // For each entry without commands: its term, `is_leader()` and `can_read()` while it is
        // applied.
        let observations: Rc<RefCell<Vec<(Term, bool, bool)>>> = Rc::default();
        let machine = {
            let (handle, observations) = (Rc::clone(&handle), Rc::clone(&observations));
            let on_skip = move |position: LogPosition| {
                let handle = handle.borrow();
                let group = handle.as_ref().unwrap();
                let can_read = group.can_read(Instant::now());
                observations.borrow_mut().push((position.term, group.is_leader(), can_read));
            };
            let mut machine = RecordingMachine::default();
            machine.on_skip = Some(Box::new(on_skip));
            machine
        };
        let node = config.start_with_machine(machine).await;
        *handle.borrow_mut() = Some(node.group.clone());
        node.group.initialize(BTreeSet::from([1])).await.unwrap();
        let ready = node.wait_for_state("is ready", |state| state.is_ready_leader).await;
        assert!(node.group.can_read(Instant::now()));
        assert!(!observations.borrow().is_empty());
        for (term, is_leader, can_read) in observations.borrow().iter() {
            assert!(*is_leader && !*can_read, "while applying the no-op of term {term}");
        }
        assert_eq!(observations.borrow().last().unwrap().0, ready.term);
    });
}

#[test]
fn a_leader_that_votes_for_another_has_no_lease() {
    run(async {
        let cluster = Cluster::start(3, slow_setup()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await;
        let now = Instant::now();
        assert!(leader.group.can_read(now));
        let status = leader.group.status();
        let mut candidate = Candidate::connect(&cluster.address_book, leader.id).await;
        // Only a vote request for a leadership transfer is granted.
        let term = status.raft_state.term;
        let reply = candidate.vote(term.0 + 10, &status, false).await.unwrap();
        assert!(!reply.granted);
        assert!(leader.group.can_read(now));
        let reply = candidate.vote(term.0 + 10, &status, true).await.unwrap();
        assert!(reply.granted);
        assert!(!leader.group.can_read(now));
        assert!(!leader.group.is_leader());
    });
}

#[test]
fn isolated_leader_stops_reads_and_rejects_writes_before_append() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await.id;
        for id in (1..=3).filter(|id| *id != leader) {
            cluster.power_fail(id).await;
        }
        let node = &cluster.nodes[&leader];
        let mut in_flight = Box::pin(node.propose("in flight"));
        assert!(futures::poll!(&mut in_flight).is_pending());
        // Without acknowledgments the lease expires and cannot be renewed.
        while node.group.renew_lease().await.is_ok() {}
        assert!(!node.group.can_read(Instant::now()));
        assert_eq!(node.propose("too late").await, Err(Outcome::NotAppended { leader: None }));
        // The appended entry may still be committed, so its outcome is unknown.
        let ((), outcome) = tokio::join!(node.group.shutdown(), in_flight);
        assert_eq!(outcome, Err(Outcome::Unknown));
    });
}

#[test]
fn large_proposal_without_quorum_does_not_block_later_ones() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await.id;
        for id in (1..=3).filter(|id| *id != leader) {
            cluster.power_fail(id).await;
        }
        let node = &cluster.nodes[&leader];
        let large = node.propose(vec![b'x'; 1 << 20]);
        let (large, small) = tokio::join!(large, node.propose("behind it"));
        let expected = Err(Outcome::NotAppended { leader: None });
        assert_eq!((large, small), (expected, expected));
    });
}

#[test]
fn write_waits_for_briefly_unreachable_followers() {
    run(async {
        let mut cluster = Cluster::start(3, slow_setup()).await;
        cluster.write("x").await;
        let leader = cluster.leader().await.id;
        let term = cluster.nodes[&leader].group.term();
        let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
        for id in &followers {
            cluster.power_fail(*id).await;
        }
        while cluster.nodes[&leader].group.renew_lease().await.is_ok() {}
        let group = cluster.nodes[&leader].group.clone();
        let mut write = Box::pin(cluster.nodes[&leader].propose("y"));
        assert!(futures::poll!(&mut write).is_pending());
        drop(write);
        for id in &followers {
            cluster.restart(*id).await;
        }
        for id in 1..=3 {
            cluster.nodes[&id].wait_for_applied(2).await;
        }
        assert_eq!(group.term(), term, "the leader is still the same");
    });
}

#[test]
fn a_proposal_to_a_follower_names_the_leader() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let leader = cluster.leader().await.id;
        let follower = &cluster.nodes[&(1 + leader % 3)];
        follower.wait_for_state("knows the leader", |state| state.leader == Some(leader)).await;
        let outcome = follower.propose("x").await;
        assert_eq!(outcome, Err(Outcome::NotAppended { leader: Some(leader) }));
        assert_eq!(follower.group.renew_lease().await, Err(NotLeader { leader: Some(leader) }));
        assert!(!follower.group.can_read(Instant::now()));
    });
}
