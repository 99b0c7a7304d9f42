//! Planned leadership transfers: failover, drain and graceful shutdown.

use quoris_tests::tool::cli;
use quoris_tests::wait;
use quoris_tests::wire::{ask, text};

use super::CLUSTER;
use super::writer::Writer;

#[test]
fn leadership_moves_on_demand_under_a_writer() {
    CLUSTER.lend(|cluster| {
        let writer = Writer::start(cluster, "handed over");
        let key = "handed:over";
        let old = cluster.leader_of(key);
        let new = cluster.followers_of(key)[0];
        let target = cluster.nodes[new].address().to_string();
        let said = cli(&["failover", "--yes", &target]).success();
        assert!(said.contains(&format!("{target} is now the leader for slots")), "{said}");
        assert_eq!(cluster.leader_of(key), new);
        wait::until("the old leader redirects to the new one", || {
            let reply = ask(cluster.nodes[old].address(), &format!("GET {key}")).ok()?;
            text(&reply).ends_with(&target).then_some(())
        });
        writer.wait_for_rounds(1);
        writer.finish().saw_no_error().is_all_there(cluster);
    });
}

#[test]
fn no_client_notices_that_leadership_goes_round() {
    CLUSTER.lend(|cluster| {
        let writers = ["first", "second"].map(|name| Writer::start(cluster, name));
        let key = "going:round";
        for _ in 0..9 {
            let heir = cluster.followers_of(key)[0];
            let address = cluster.nodes[heir].address();
            wait::until("the follower leads", || {
                // The transfer can fail on a loaded machine, so it is retried.
                ask(address, "CLUSTER FAILOVER").expect("a reply");
                (cluster.leader_of(key) == heir).then_some(())
            });
            writers.iter().for_each(|writer| writer.wait_for_rounds(1));
        }
        for writer in writers {
            writer.finish().saw_no_error().is_all_there(cluster);
        }
    });
}

#[test]
fn a_drained_node_leads_nothing_until_it_may_again() {
    CLUSTER.lend(|cluster| {
        let writer = Writer::start(cluster, "drained");
        let key = "drained:key";
        let node = cluster.leader_of(key);
        let address = cluster.nodes[node].address();
        let name = address.to_string();
        cli(&["drain", "--yes", &name]).success();
        assert_ne!(cluster.leader_of(key), node);
        let status = cli(&["status", &name]).success();
        assert!(status.contains("drained"), "{status}");
        let refused = text(&ask(address, "CLUSTER FAILOVER").expect("a reply"));
        assert!(refused.starts_with("ERR This node is drained"), "{refused}");
        cli(&["drain", "--undo", "--yes", &name]).success();
        cli(&["failover", "--yes", &name]).success();
        assert_eq!(cluster.leader_of(key), node);
        writer.wait_for_rounds(1);
        writer.finish().saw_no_error().is_all_there(cluster);
    });
}

#[test]
fn a_leader_that_is_stopped_is_missed_by_nobody() {
    CLUSTER.lend(|cluster| {
        let writer = Writer::start(cluster, "stopped");
        let leader = cluster.leader_of("stopped:key");
        let status = cluster.nodes[leader].terminate().expect("send signal");
        assert!(status.success(), "{status}");
        writer.wait_for_rounds(1);
        cluster.nodes[leader].restart();
        cluster.wait_until_whole();
        writer.wait_for_rounds(1);
        writer.finish().saw_no_error().is_all_there(cluster);
    });
}

#[test]
fn whoever_leads_already_is_not_promoted() {
    CLUSTER.lend(|cluster| {
        let leader = cluster.nodes[cluster.leader_of("foo")].address();
        let reply = ask(leader, "CLUSTER FAILOVER").expect("a reply");
        assert_eq!(text(&reply), "ERR You should send CLUSTER FAILOVER to a replica");
        let ended = cli(&["failover", "--yes", &leader.to_string()]);
        assert_eq!(ended.code, Some(4), "{ended:#?}");
        assert!(ended.stderr.contains("is already the leader"), "{ended:#?}");
    });
}
