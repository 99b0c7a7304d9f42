//! Multi-node groups over real sockets: elections, crashes, snapshots, authentication, address
//! changes, membership changes and disk failures.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_bus::{Announcement, ProposeError, Secret};
use quoris_consensus::{GroupError, Outcome, Role};
use quoris_env::{Durability, Tcp};
use quoris_proto::raft::VoteRequest;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_storage::disk::Fault;
use quoris_types::{GroupId, LogIndex, RaftId, Term};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::common::cluster::Cluster;
use crate::common::{
    CLUSTER, ClusterSetup, NodeConfig, RecordingMachine, TestAddressBook, TestLogKind, run,
    run_in_real_time, tolerant_timing,
};

#[test]
fn a_killed_leader_is_replaced_and_catches_up_when_it_returns() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write_many("a", 50).await;
        let old_leader = cluster.leader().await.id;
        cluster.power_fail(old_leader).await;
        cluster.write_many("b", 50).await;
        assert_ne!(cluster.leader().await.id, old_leader);
        cluster.restart(old_leader).await;
        cluster.write_many("c", 50).await;
        let entries = cluster.wait_for_agreement(150).await;
        assert_eq!(entries[50], "b0");
    });
}

#[test]
fn acknowledged_entries_survive_power_failure_of_all_nodes() {
    for log_kind in [TestLogKind::Segments, TestLogKind::Meta] {
        run(async move {
            let mut cluster =
                Cluster::start(3, ClusterSetup { log_kind, ..ClusterSetup::default() }).await;
            cluster.write_many("a", 30).await;
            for id in 1..=3 {
                cluster.power_fail(id).await;
            }
            for id in 1..=3 {
                cluster.restart(id).await;
            }
            cluster.write("last").await;
            let entries = cluster.wait_for_agreement(31).await;
            assert_eq!((&entries[0][..], &entries[30][..]), (&b"a0"[..], &b"last"[..]));
        });
    }
}

#[test]
fn pipelined_batches_are_applied_in_order_and_each_gets_its_result() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let leader = cluster.leader().await;
        let proposals = (0..200).map(|n| leader.propose(format!("batch {n}")));
        let positions = futures::future::join_all(proposals).await;
        let positions: Vec<_> = positions.into_iter().map(Result::unwrap).collect();
        assert!(positions.is_sorted());
        let entries = cluster.wait_for_agreement(200).await;
        assert_eq!(entries[199], "batch 199");
    });
}

#[test]
fn sole_voter_leads_immediately_and_after_restart() {
    run(async {
        let mut cluster = Cluster::start(1, ClusterSetup::default()).await;
        cluster.write_many("a", 10).await;
        assert!(cluster.nodes[&1].group.can_read(Instant::now()));
        cluster.power_fail(1).await;
        cluster.restart(1).await;
        cluster.write("b").await;
        assert!(cluster.nodes[&1].group.can_read(Instant::now()));
        cluster.wait_for_agreement(11).await;
    });
}

#[test]
fn only_a_shard_with_followers_keeps_its_log_in_memory() {
    run(async {
        let setup = ClusterSetup { cache_bytes: 4 << 20, ..ClusterSetup::default() };
        let large = "x".repeat(100 << 10);
        let cluster = Cluster::start(1, setup.clone()).await;
        for _ in 0..30 {
            cluster.write(large.clone()).await;
        }
        let cached_bytes = cluster.nodes[&1].group.log_memory_bytes();
        assert!(cached_bytes <= 1 << 20, "{cached_bytes} bytes cached without followers");

        let cluster = Cluster::start(3, setup).await;
        for _ in 0..30 {
            cluster.write(large.clone()).await;
        }
        let cached_bytes = cluster.leader().await.group.log_memory_bytes();
        assert!(
            (2 << 20..=4 << 20).contains(&cached_bytes),
            "{cached_bytes} bytes for two followers"
        );
    });
}

#[test]
fn the_log_is_compacted_by_bytes_and_a_far_behind_follower_gets_the_snapshot() {
    for log_kind in [TestLogKind::Segments, TestLogKind::Meta] {
        run(async move {
            let setup =
                ClusterSetup { log_kind, snapshot_log_bytes: 20_000, ..ClusterSetup::default() };
            let mut cluster = Cluster::start(3, setup).await;
            cluster.write("first").await;
            let follower = 1 + cluster.leader().await.id % 3;
            cluster.nodes[&follower].wait_for_applied(1).await;
            cluster.power_fail(follower).await;
            let large = "x".repeat(3000);
            let mut count = 1;
            // The leader cannot purge until it has noticed that the follower is down.
            while cluster
                .leader()
                .await
                .group
                .status()
                .purged
                .is_none_or(|position| position.index < LogIndex(9))
            {
                cluster.write(large.clone()).await;
                count += 1;
            }

            cluster.restart(follower).await;
            cluster.write("last").await;
            count += 1;
            let entries = cluster.wait_for_agreement(count).await;
            assert_eq!(entries.first(), Some(&Bytes::from("first")));
            assert_eq!(entries.last(), Some(&Bytes::from("last")));
            assert!(cluster.nodes[&follower].machine.borrow().restore_count > 0);

            // The installed snapshot survives a restart.
            cluster.power_fail(follower).await;
            cluster.restart(follower).await;
            cluster.write("after").await;
            cluster.wait_for_agreement(count + 1).await;
        });
    }
}

#[test]
fn group_replicates_on_real_disks_with_threads() {
    for log_kind in [TestLogKind::Segments, TestLogKind::Meta] {
        run_in_real_time(async move {
            let setup = ClusterSetup {
                log_kind,
                uses_real_disk: true,
                timing: tolerant_timing(),
                snapshot_log_bytes: 2000,
                ..ClusterSetup::default()
            };
            let mut cluster = Cluster::start(3, setup).await;
            cluster.write_many("a", 50).await;
            for durability in [Durability::No, Durability::EverySec, Durability::Always] {
                for node in cluster.nodes.values() {
                    node.group.set_durability(durability).unwrap();
                }
                cluster.write_many("b", 10).await;
            }
            let old_leader = cluster.leader().await.id;
            cluster.power_fail(old_leader).await;
            cluster.write_many("c", 10).await;
            cluster.restart(old_leader).await;
            cluster.write("d").await;
            let entries = cluster.wait_for_agreement(91).await;
            assert_eq!((&entries[0][..], &entries[90][..]), (&b"a0"[..], &b"d"[..]));
        });
    }
}

#[test]
fn unauthenticated_peer_is_rejected() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let wrong_secrets = [Secret::new("wrong-horse"), None];
        for secret in wrong_secrets {
            let outsider = NodeConfig::new(
                9,
                &cluster.address_book,
                &ClusterSetup { secret, ..ClusterSetup::default() },
            );
            let env = outsider.env();
            for node in 1..=3 {
                let error = env.peers.ping(9, node, CLUSTER).await.unwrap_err();
                assert!(error.to_string().contains("Unauthenticated"), "{error}");
            }
        }
        let address = cluster.address_book.0.lock().unwrap()[&1];
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let mut candidate = RaftClient::new(endpoint.connect().await.unwrap());
        let error = candidate.vote(VoteRequest::default()).await.unwrap_err();
        assert_eq!(error.code(), Code::Unauthenticated);
        let mismatch = cluster.nodes[&1].peers.ping(1, 2, "another cluster").await.unwrap_err();
        assert!(mismatch.to_string().contains("another cluster"), "{mismatch}");
        cluster.nodes[&1].peers.ping(1, 2, CLUSTER).await.unwrap();
    });
}

#[test]
fn a_node_without_a_secret_has_no_peers() {
    run(async {
        let address_book = TestAddressBook::default();
        let standalone = NodeConfig::new(
            1,
            &address_book,
            &ClusterSetup { secret: None, ..ClusterSetup::default() },
        )
        .start()
        .await;
        standalone.group.initialize(BTreeSet::from([1])).await.unwrap();
        standalone.wait_for_state("leads", |state| state.is_ready_leader).await;
        for secret in [None, Secret::new("anything")] {
            let outsider = NodeConfig::new(
                2,
                &address_book,
                &ClusterSetup { secret, ..ClusterSetup::default() },
            )
            .env();
            let error = outsider.peers.ping(2, 1, CLUSTER).await.unwrap_err();
            assert!(error.to_string().contains("Unauthenticated"), "{error}");
        }
    });
}

#[test]
fn node_with_new_address_is_reconnected() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("before").await;
        let follower = 1 + cluster.leader().await.id % 3;
        cluster.power_fail(follower).await;
        let old_address = cluster.address_book.0.lock().unwrap()[&follower];
        // Another process takes the old address and never responds.
        let _other_listener = tokio::net::TcpListener::bind(old_address).await.unwrap();
        cluster.restart(follower).await;
        assert_ne!(cluster.address_book.0.lock().unwrap()[&follower], old_address);
        cluster.write("after").await;
        cluster.wait_for_agreement(2).await;
    });
}

#[test]
fn members_can_be_added_and_removed() {
    run(async {
        let mut cluster = Cluster::start(1, ClusterSetup::default()).await;
        cluster.write_many("a", 10).await;
        for id in [2, 3] {
            let config = NodeConfig::new(id, &cluster.address_book, &ClusterSetup::default());
            cluster.configs.insert(id, config);
            cluster.restart(id).await;
            cluster.nodes[&1].group.add_learner(id).await.unwrap();
        }
        let learner = cluster.nodes[&2]
            .wait_for_state("follows node 1", |state| state.leader == Some(1))
            .await;
        assert_eq!(learner.role, Role::Learner);
        let three_voters = BTreeSet::from([1, 2, 3]);
        cluster.nodes[&1].group.change_voters(three_voters.clone(), true).await.unwrap();
        cluster.write("three").await;
        cluster.nodes[&3].wait_for_state("votes", |state| state.voters == three_voters).await;

        // The leader is removed, and another node is elected.
        let two_voters = BTreeSet::from([2, 3]);
        cluster.nodes[&1].group.change_voters(two_voters.clone(), false).await.unwrap();
        let successor = cluster.nodes[&2].wait_for_state("sees a new leader", |state| {
            state.leader.is_some_and(|leader| leader != 1)
        });
        assert_eq!(successor.await.voters, two_voters);
        assert!(!cluster.nodes[&1].group.can_read(Instant::now()));
        cluster.power_fail(1).await;
        cluster.write("two").await;
        cluster.wait_for_agreement(12).await;
    });
}

#[test]
fn leadership_transfer_loses_no_write() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        cluster.write("before").await;
        let old_leader = cluster.leader().await;
        let successor = 1 + old_leader.id % 3;
        let result = old_leader.group.transfer_leader(old_leader.id).await;
        assert!(matches!(result, Err(GroupError::Refused(_))), "{result:?}");
        old_leader.group.transfer_leader(successor).await.unwrap();
        assert!(!old_leader.group.can_read(Instant::now()));
        assert_eq!(old_leader.group.leader(), Some(successor));
        let result = old_leader.group.transfer_leader(successor).await;
        assert!(matches!(result, Err(GroupError::NotLeader(_))), "{result:?}");
        cluster.write("after").await;
        cluster.wait_for_agreement(2).await;
    });
}

#[test]
fn leader_with_failed_disk_stops_and_is_replaced() {
    for fault in [Fault::Io, Fault::NoSpace] {
        run(async move {
            let cluster = Cluster::start(3, ClusterSetup::default()).await;
            cluster.write("before").await;
            let old_leader = cluster.leader().await;
            assert!(old_leader.group.can_read(Instant::now()));
            let config = &cluster.configs[&old_leader.id];
            match fault {
                Fault::Io => config.disk.fail_syncs(fault, u32::MAX),
                Fault::NoSpace => config.disk.fail_writes(fault, u32::MAX),
            }
            let outcome = old_leader.propose("lost or not").await;
            assert!(!old_leader.group.can_read(Instant::now()));
            assert_eq!(outcome, Err(Outcome::Unknown));
            let state = old_leader.wait_for_state("has failed", |s| s.fault.is_some()).await;
            assert_eq!(state.role, Role::Stopped);
            assert!(!old_leader.group.is_leader());

            let id = old_leader.id;
            let next = 1 + id % 3;
            let successor = cluster.nodes[&next].wait_for_state("sees a new leader", |s| {
                s.leader.is_some_and(|leader| leader != id)
            });
            let successor = successor.await.leader.unwrap();
            cluster.nodes[&successor].wait_for_state("is ready", |s| s.is_ready_leader).await;
            cluster.nodes[&successor].propose("after").await.unwrap();
        });
    }
}

/// Forwards the connections of `listener` to `target`, and counts the bytes sent to it.
async fn forward(listener: TcpListener, target: SocketAddr, bytes: Rc<Cell<usize>>) {
    while let Ok((client, _)) = listener.accept().await {
        let (mut server, bytes) = (TcpStream::connect(target).await.unwrap(), Rc::clone(&bytes));
        tokio::task::spawn_local(async move {
            let ((mut requests, mut replies), (mut from, mut to)) =
                (client.into_split(), server.split());
            let send = async {
                let mut buffer = vec![0; 1 << 16];
                while let len @ 1.. = requests.read(&mut buffer).await? {
                    bytes.update(|total| total + len);
                    to.write_all(&buffer[..len]).await?;
                }
                Ok(())
            };
            tokio::try_join!(send, tokio::io::copy(&mut from, &mut replies))
        });
    }
}

/// Restarts a node, and returns the number of bytes that it receives from then on.
async fn restart_with_proxy(cluster: &mut Cluster, id: RaftId) -> Rc<Cell<usize>> {
    cluster.power_fail(id).await;
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, listener, bytes) = (bind().await, bind().await, Rc::default());
    cluster.address_book.0.lock().unwrap().insert(id, proxy.local_addr().unwrap());
    tokio::task::spawn_local(forward(proxy, listener.local_addr().unwrap(), Rc::clone(&bytes)));
    let (config, machine) = (&cluster.configs[&id], RecordingMachine::default());
    cluster.nodes.insert(id, config.start_with_transport(&Tcp, listener, machine).await);
    bytes
}

const ENTRY_BYTES: usize = 1 << 20;

#[test]
fn new_leader_does_not_send_entries_that_a_follower_has_committed() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        let id = 1 + cluster.leader().await.id % 3;
        let bytes = restart_with_proxy(&mut cluster, id).await;
        cluster.nodes[&id].group.set_campaign_disabled(true);
        for _ in 0..4 {
            cluster.write(vec![b'x'; ENTRY_BYTES]).await;
        }
        cluster.wait_for_agreement(4).await;
        bytes.set(0);
        cluster.power_fail(cluster.leader().await.id).await;
        cluster.write("after").await;
        cluster.wait_for_agreement(5).await;
        assert!(bytes.get() < ENTRY_BYTES, "{} bytes", bytes.get());
    });
}

#[test]
fn large_entries_are_not_resent_to_a_stopped_follower() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        let id = 1 + cluster.leader().await.id % 3;
        let (bytes, config) =
            (restart_with_proxy(&mut cluster, id).await, cluster.configs[&id].clone());
        cluster.write("before").await;
        cluster.wait_for_agreement(1).await;

        config.disk.fail_syncs(Fault::Io, u32::MAX);
        cluster.write(vec![b'x'; ENTRY_BYTES]).await;
        cluster.nodes[&id].wait_for_state("has stopped", |state| state.fault.is_some()).await;
        // The leader retries at least four times per second.
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(bytes.get() < 2 * ENTRY_BYTES, "{} bytes", bytes.get());

        cluster.power_fail(id).await;
        config.disk.clear_faults();
        cluster.restart(id).await;
        cluster.wait_for_agreement(2).await;
    });
}

#[test]
fn durability_can_be_changed_while_writing() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        for durability in [Durability::No, Durability::EverySec, Durability::Always] {
            for node in cluster.nodes.values() {
                node.group.set_durability(durability).unwrap();
            }
            cluster.write_many("x", 5).await;
        }
        cluster.wait_for_agreement(15).await;
    });
}

#[test]
fn stopped_group_is_unregistered_and_can_restart() {
    run(async {
        let mut cluster = Cluster::start(3, ClusterSetup::default()).await;
        let follower = 1 + cluster.leader().await.id % 3;
        let node = &cluster.nodes[&follower];
        node.group.shutdown().await;
        let state = node.wait_for_state("has stopped", |s| s.role == Role::Stopped).await;
        assert_eq!((state.leader, state.fault), (None, None));
        assert_eq!(format!("{:?}", node.registry), "{}");
        assert_eq!(node.propose("x").await, Err(Outcome::NotAppended { leader: None }));
        cluster.power_fail(follower).await;
        cluster.restart(follower).await;
        cluster.write("y").await;
        cluster.wait_for_agreement(1).await;
    });
}

#[test]
fn peers_forward_proposals_and_announce_leaders() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let peers = &cluster.nodes[&1].peers;
        let topology = GroupId::topology();
        let reply = peers.propose(2, CLUSTER, &topology, Bytes::from("plan")).await;
        assert_eq!(reply, Ok(Bytes::from("plan")));
        let shard = GroupId("shard".to_owned());
        let unknown = peers.propose(2, CLUSTER, &shard, Bytes::from("plan")).await;
        assert_eq!(unknown, Err(ProposeError::Unknown));
        let result = peers.propose(2, "another", &shard, Bytes::from("plan")).await;
        assert_eq!(result, Err(ProposeError::NotAppended { leader: None }));
        let announcement = Announcement { shard, leader: 1, term: Term(7) };
        peers.announce(3, CLUSTER, announcement.clone()).await.unwrap();
        assert_eq!(*cluster.nodes[&3].announcements.borrow(), [announcement]);
    });
}
