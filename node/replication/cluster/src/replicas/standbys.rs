//! Measures how far the standbys of this node's shard lag.
//!
//! Every node samples its commit index, so that a new leader can tell the age of the entries that a
//! standby lacks. Older samples are thinned out.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{GroupHandle, GroupStatus};
use quoris_env::next_tick;
use quoris_topology::{NodeId, Site};
use quoris_types::LogIndex;
use tokio::time::Instant;

use crate::topology::groups::Groups;
use crate::topology::view::ClusterView;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const SAMPLES_MAX: usize = 1024;

/// When the entries of a log were committed.
#[derive(Default)]
struct CommitTimes {
    /// The entries up to each index that follow the previous one were committed after its time.
    samples: Vec<(LogIndex, Instant)>,
    sampled_at: Option<Instant>,
}

impl CommitTimes {
    fn record(&mut self, committed: LogIndex, now: Instant) {
        let since = self.sampled_at.replace(now).unwrap_or(now);
        if self.samples.last().is_none_or(|(last, _)| *last < committed) {
            self.samples.push((committed, since));
        }
        if self.samples.len() >= SAMPLES_MAX {
            let (older, newer) = self.samples.split_at(SAMPLES_MAX / 2);
            let merged = older.chunks_exact(2).map(|pair| (pair[1].0, pair[0].1));
            self.samples = merged.chain(newer.iter().copied()).collect();
        }
    }

    /// The age of the oldest committed entry after `matched`.
    fn lag(&self, matched: Option<LogIndex>, now: Instant) -> Duration {
        let first = self.samples.partition_point(|(index, _)| Some(*index) <= matched);
        self.samples.get(first).map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

/// The progress of the shard's standbys, as its leader knows it.
pub struct Standbys {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    commit_times: RefCell<CommitTimes>,
}

impl Standbys {
    pub(crate) fn new(view: Rc<ClusterView>, groups: Rc<Groups>) -> Self {
        Self { view, groups, commit_times: RefCell::default() }
    }

    /// Returns the lag of each standby. Empty unless this node leads its shard.
    pub fn lags(&self) -> BTreeMap<NodeId, Duration> {
        let Some(status) = self.leader_status() else { return BTreeMap::new() };
        let (topology, times) = (self.view.topology(), self.commit_times.borrow());
        let standbys = topology.shard(self.view.shard_id()).into_iter().flat_map(|it| &it.standbys);
        standbys.map(|id| (*id, times.lag(self.matched(&status, *id), Instant::now()))).collect()
    }

    /// Returns the sites in which at most half of the shard's nodes have the log through `index`, or
    /// `None` unless this node leads.
    pub fn sites_without(&self, index: LogIndex) -> Option<Vec<Site>> {
        let (status, topology) = (self.leader_status()?, self.view.topology());
        let shard = topology.shard(self.view.shard_id())?;
        let lacks_entry = |site: &&Site| {
            let replicas = topology.replicas_in(shard, site);
            let current = replicas.clone().filter(|id| self.matched(&status, *id) >= Some(index));
            let count = replicas.count();
            count > 0 && 2 * current.count() <= count
        };
        // A commit is enough for the site of the voters.
        let own_site = &topology.node(self.view.local_id())?.site;
        let others = topology.sites().into_iter().filter(|site| *site != own_site);
        Some(others.filter(lacks_entry).cloned().collect())
    }

    fn leader_status(&self) -> Option<GroupStatus> {
        Some(self.groups.shard_group().filter(GroupHandle::is_leader)?.status())
    }

    fn matched(&self, status: &GroupStatus, node: NodeId) -> Option<LogIndex> {
        if node == self.view.local_id() {
            return status.last_index;
        }
        status.replicated.get(&node.raft_id())?.map(|position| position.index)
    }

    /// Background task that samples the commit index while the cluster has standbys.
    pub(crate) async fn sample_commits(self: Rc<Self>) {
        let mut changes = self.view.changes();
        loop {
            if !self.view.topology().has_standbys() {
                self.commit_times.take();
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let committed = self.groups.shard_group().and_then(|group| group.status().committed);
            if let Some(committed) = committed {
                self.commit_times.borrow_mut().record(committed.index, Instant::now());
            }
            next_tick(SAMPLE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_first_missing_entry() {
        let (mut times, start) = (CommitTimes::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        // Entry 7 is committed in the hundredth second.
        (0..100).for_each(|second| times.record(LogIndex(6), at(second)));
        assert_eq!(times.lag(Some(LogIndex(6)), at(99)), Duration::ZERO);
        (100..100_000).for_each(|second| times.record(LogIndex(second - 93), at(second)));
        let lag = |index| times.lag(Some(LogIndex(index)), at(100_000)).as_secs();
        assert!(times.samples.len() < SAMPLES_MAX);
        assert_eq!([lag(99_906), lag(99_900)], [0, 7]);
        assert!((99_901..=100_000).contains(&lag(6)), "an old lag is rounded up");
    }
}
