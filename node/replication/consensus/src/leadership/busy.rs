//! Reports this node as [busy](quoris_bus::Liveness) while its thread executes a slow command.
//!
//! The watchdog thread samples the node thread's [`Activity`](quoris_bus::Activity). When it finds
//! work, it sends a *probe*, which the node thread answers in its next event loop iteration. The node
//! is busy while a probe is unanswered and every sample finds work. Many quick commands thus do not
//! count, and neither does a thread that waits for I/O.
//!
//! The reports stop once a failover would help:
//!
//! | Work | Reports stop |
//! |---|---|
//! | a read | after `engine-stall-timeout` |
//! | an uncommitted write, or indexing | after [`UNCOMMITTED_WRITE_TIMEOUT`], if that is longer |
//! | a committed entry | `engine-stall-timeout` after other voters could take over |
//!
//! Voters can take over if they are a quorum, none of them is busy, and one has applied the entry.
//! The others may not have received it yet. A node that has started late gets as much time as they
//! have taken.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quoris_bus::{AppliedEntry, Peers, Timing, Work};
use quoris_env::next_tick;
use quoris_types::{LogIndex, RaftId};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::disk::health::DiskHealth;

const UNCOMMITTED_WRITE_TIMEOUT: Duration = Duration::from_mins(1);

/// Work that has lasted this long is logged.
const LOG_DELAY: Duration = Duration::from_secs(1);

/// Finds out whether the node thread returns to its event loop.
#[derive(Default)]
pub(super) struct Probe {
    is_pending: AtomicBool,
    sent: Notify,
}

impl Probe {
    /// Runs on the node thread until dropped.
    pub(super) async fn answer(&self) -> ! {
        loop {
            self.sent.notified().await;
            // A task that another thread wakes overtakes those that are ready.
            tokio::task::yield_now().await;
            self.is_pending.store(false, Ordering::Relaxed);
        }
    }

    /// Sends a probe and returns true, unless the previous one is unanswered.
    fn send(&self) -> bool {
        let is_new = !self.is_pending.swap(true, Ordering::Relaxed);
        if is_new {
            self.sent.notify_one();
        }
        is_new
    }
}

/// Consecutive samples that have found the same work, without an answer to the probe.
struct Execution {
    work: Work,
    entry: Option<AppliedEntry>,
    started_at: Instant,
    /// Set with the first report.
    description: Option<String>,
    is_logged: bool,
    /// The applied index of each node that has answered a report, and when it did.
    answers: BTreeMap<RaftId, (LogIndex, Instant)>,
    /// The longest time that one of them has spent on the same work.
    duration_elsewhere: Duration,
    /// Since when other voters could take over.
    replaceable_since: Option<Instant>,
}

impl Execution {
    fn new(work: Work, entry: Option<AppliedEntry>) -> Self {
        Self {
            work,
            entry,
            started_at: Instant::now(),
            description: None,
            is_logged: false,
            answers: BTreeMap::new(),
            duration_elsewhere: Duration::ZERO,
            replaceable_since: None,
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        let position = |it: &Self| it.entry.as_ref().map(|entry| entry.position);
        self.work == other.work && position(self) == position(other)
    }

    fn describe(&mut self) -> &str {
        self.description.get_or_insert_with(|| match &self.entry {
            Some(AppliedEntry { position, payload, command_names }) => {
                format!("entry {} ({})", position.index, command_names(payload))
            }
            None if self.work == Work::Read => "a read".to_owned(),
            None => "an uncommitted write".to_owned(),
        })
    }

    /// Whether the node should count as failed from now on.
    fn is_overdue(&mut self, stall_max: Duration, disk: &DiskHealth, timing: Timing) -> bool {
        let Some(entry) = &self.entry else {
            let limit_min =
                if self.work == Work::Read { Duration::ZERO } else { UNCOMMITTED_WRITE_TIMEOUT };
            return self.started_at.elapsed() > stall_max.max(limit_min);
        };
        if self.replaceable_since.is_some_and(|since| since.elapsed() > stall_max)
            && self.started_at.elapsed() > self.duration_elsewhere + stall_max
        {
            return true;
        }
        let voters = disk.voters();
        let answers = voters.others().filter_map(|voter| self.answers.get(&voter));
        let recent = answers.filter(|(_, at)| at.elapsed() < timing.rpc_timeout());
        let applied: Vec<_> = recent.map(|(applied, _)| *applied).collect();
        let is_replaceable =
            voters.is_quorum(applied.len()) && applied.iter().any(|it| *it >= entry.position.index);
        self.replaceable_since =
            is_replaceable.then(|| self.replaceable_since.unwrap_or_else(Instant::now));
        false
    }
}

/// Runs on the watchdog thread until dropped. `stall_max` returns `engine-stall-timeout`.
pub(super) async fn report(
    peers: &Peers,
    probe: &Probe,
    disk: &DiskHealth,
    stall_max: impl Fn() -> Duration,
) -> ! {
    let (activity, timing) = (peers.liveness().activity(), peers.timing());
    let interval = timing.heartbeat.min(Timing::default().heartbeat);
    let (mut execution, mut busy_since) = (None::<Execution>, Instant::now());
    // A node that is busy too answers late, so each has at most one report outstanding.
    let (mut calls, mut called) = (JoinSet::new(), BTreeSet::new());
    loop {
        next_tick(interval / 2).await;
        while let Some(call) = calls.try_join_next() {
            let (node, answer) = call.expect("a report does not panic");
            called.remove(&node);
            if let (Some(execution), Some((applied, duration))) = (&mut execution, answer) {
                execution.duration_elsewhere = execution.duration_elsewhere.max(duration);
                execution.answers.insert(node, (applied, Instant::now()));
            }
        }
        let Some(sample) = activity.work().map(|it| Execution::new(it, activity.entry())) else {
            execution = None;
            activity.wait_for_work().await;
            continue;
        };
        if probe.send() || execution.is_none() {
            (execution, busy_since) = (None, sample.started_at);
        }
        execution.take_if(|it| !it.is_same(&sample));
        let execution = execution.get_or_insert(sample);
        if busy_since.elapsed() < interval
            || execution.is_overdue(stall_max(), disk, timing)
            || disk.must_resign()
        {
            continue;
        }
        if !execution.is_logged && execution.started_at.elapsed() >= LOG_DELAY {
            execution.is_logged = true;
            tracing::warn!(work = execution.describe(), "a slow command is blocking this node");
        }
        let report = peers.record_busy(busy_since.elapsed(), execution.describe());
        for node in peers.nodes().filter(|node| called.insert(*node)) {
            let report = report.clone();
            calls.spawn(async move { (node, report.send(node).await) });
        }
    }
}
