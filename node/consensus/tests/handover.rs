//! Leadership transfer under write load.

#[path = "common/cluster.rs"]
mod cluster;
mod common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use cluster::Cluster;
use common::{Setup, run};
use quoris_consensus::GroupError;

#[test]
fn an_heir_is_not_elected_before_the_writes_under_way_are_done() {
    run(async {
        let cluster = Cluster::start(3, Setup::default()).await;
        cluster.write("before").await;
        let old = cluster.leader().await;
        let heir = 1 + old.id % 3;
        let is_idle = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_idle);
        old.group.hand_over_when(move || told.load(Ordering::Relaxed));

        let mut transfer = Box::pin(old.group.transfer_leader(heir));
        while !old.group.is_handing_over() {
            assert!(futures::poll!(&mut transfer).is_pending());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let second = old.group.transfer_leader(heir).await;
        assert!(matches!(second, Err(GroupError::Refused(_))), "one at a time: {second:?}");
        let refused = transfer.await;
        assert!(matches!(refused, Err(GroupError::Refused(_))), "{refused:?}");
        assert!(!old.group.is_handing_over());
        old.propose("it still leads").await.unwrap();

        is_idle.store(true, Ordering::Relaxed);
        old.group.transfer_leader(heir).await.unwrap();
        assert_eq!(old.group.leader(), Some(heir));
        cluster.write("after").await;
        cluster.agrees_on(3).await;
    });
}

#[test]
fn who_holds_back_when_told_to_never_writes_in_vain() {
    run(async {
        let cluster = Cluster::start(3, Setup::default()).await;
        let under_way = Arc::new(AtomicUsize::new(0));
        for node in cluster.nodes.values() {
            let under_way = Arc::clone(&under_way);
            node.group.hand_over_when(move || under_way.load(Ordering::Relaxed) == 0);
        }
        let is_over = AtomicBool::new(false);
        let write = async {
            let mut written = 0;
            while !is_over.load(Ordering::Relaxed) {
                let leader = cluster.leader().await;
                if leader.group.is_handing_over() || !leader.group.is_leader() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                }
                under_way.fetch_add(1, Ordering::Relaxed);
                leader.propose(format!("{written}")).await.expect("no transfer was in progress");
                under_way.fetch_sub(1, Ordering::Relaxed);
                written += 1;
            }
            written
        };
        let move_about = async {
            for _ in 0..6 {
                let leader = cluster.leader().await;
                leader.group.transfer_leader(1 + leader.id % 3).await.unwrap();
            }
            is_over.store(true, Ordering::Relaxed);
        };
        let (written, ()) = tokio::join!(write, move_about);
        cluster.agrees_on(written).await;
    });
}

#[test]
fn leadership_goes_to_somebody_who_is_there() {
    run(async {
        let mut cluster = Cluster::start(3, Setup::default()).await;
        cluster.write("before").await;
        let old = cluster.leader().await.id;
        let (dead, alive) = (1 + old % 3, 1 + (old + 1) % 3);
        cluster.kill(dead).await;
        let group = cluster.nodes[&old].group.clone();
        let nobody = group.hand_over(|_| false).await;
        assert!(matches!(nobody, Err(GroupError::Refused(_))), "{nobody:?}");
        group.hand_over(|_| true).await.unwrap();
        assert_eq!(group.leader(), Some(alive));
        let refused = cluster.nodes[&alive].group.transfer_leader(dead).await;
        assert!(matches!(refused, Err(GroupError::Refused(_))), "{refused:?}");
        cluster.write("after").await;
    });
}
