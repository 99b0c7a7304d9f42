//! `CLUSTER INFO`: lines of `name:value`, each ending in `\r\n`.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::fmt::{self, Write};

use quoris_types::SLOT_COUNT;

use super::{Liveness, View};
use crate::topology::Shard;
use crate::{Epoch, NodeId};

/// Node-local inputs to `CLUSTER INFO`.
#[derive(Debug, Clone, Copy, Default)]
pub struct InfoInputs<'a> {
    /// `cluster-require-full-coverage`: one slot that is not served puts the
    /// whole cluster into state `fail`.
    pub require_full_coverage: bool,
    /// The local node serves no slot for a reason that only an operator can end, so it reports the
    /// state `fail`.
    pub is_out_of_service: bool,
    /// The shard leaders that are known to have no quorum. Their slots count as failed.
    pub leaders_without_quorum: &'a [NodeId],
    /// Bus message counts by type. Zero counts are omitted from the reply.
    pub messages: &'a [MessageCount],
    /// The number of links dropped because their buffer was full.
    pub links_over_limit: u64,
}

/// Counters for one type of bus message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageCount {
    /// As in `cluster_stats_messages_<kind>_sent`.
    pub kind: &'static str,
    pub sent: u64,
    pub received: u64,
}

/// The state of the cluster, as `CLUSTER INFO` and the metrics report it.
#[derive(Clone, Copy, Debug)]
pub struct ClusterSummary {
    /// Whether `cluster_state` is `ok`: every slot is served or, without full coverage, at least one
    /// is.
    pub is_ok: bool,
    pub slots_assigned: u16,
    /// Assigned slots whose leader responds.
    pub slots_ok: u16,
    /// Assigned slots whose leader has missed a ping.
    pub slots_suspected: u16,
    /// Assigned slots whose leader has failed, is unknown or has no quorum.
    pub slots_failed: u16,
    pub nodes: u64,
    /// Shards that own slots.
    pub serving_shards: u64,
    pub epoch: Epoch,
}

impl View<'_> {
    pub fn summary(&self, inputs: &InfoInputs<'_>) -> ClusterSummary {
        let (mut slots_ok, mut slots_suspected, mut slots_failed) = (0, 0, 0);
        let mut serving = BTreeSet::new();
        for (range, shard) in self.topology.slot_ranges() {
            serving.insert(shard.id);
            match self.liveness_of(shard, inputs) {
                Liveness::Alive => slots_ok += range.slot_count(),
                Liveness::Suspected => slots_suspected += range.slot_count(),
                Liveness::Failed => slots_failed += range.slot_count(),
            }
        }
        let served: u16 = slots_ok + slots_suspected;
        let required = if inputs.require_full_coverage { SLOT_COUNT } else { 1 };
        ClusterSummary {
            is_ok: usize::from(served) >= required && !inputs.is_out_of_service,
            slots_assigned: served + slots_failed,
            slots_ok,
            slots_suspected,
            slots_failed,
            nodes: self.topology.nodes().filter(|node| self.is_listed(node)).count() as u64,
            serving_shards: serving.len() as u64,
            epoch: self.topology.epoch(),
        }
    }

    /// Formats the reply to `CLUSTER INFO`.
    pub fn info(&self, inputs: &InfoInputs<'_>) -> String {
        let mut text = String::new();
        let result = self.write_info(&mut text, inputs);
        result.expect("writing to a String cannot fail");
        text
    }

    fn write_info(&self, text: &mut String, inputs: &InfoInputs<'_>) -> fmt::Result {
        let summary = self.summary(inputs);
        let my_epoch = self.topology.shard_of_node(self.myself).map(|shard| shard.config_epoch);
        write!(text, "cluster_state:{}\r\n", if summary.is_ok { "ok" } else { "fail" })?;
        let mut line = |name: &str, value: u64| write!(text, "{name}:{value}\r\n");
        line("cluster_slots_assigned", summary.slots_assigned.into())?;
        line("cluster_slots_ok", summary.slots_ok.into())?;
        line("cluster_slots_pfail", summary.slots_suspected.into())?;
        line("cluster_slots_fail", summary.slots_failed.into())?;
        line("cluster_known_nodes", summary.nodes)?;
        line("cluster_size", summary.serving_shards)?;
        line("cluster_current_epoch", summary.epoch.0)?;
        line("cluster_my_epoch", my_epoch.unwrap_or_default().0)?;
        write_message_counts(text, "sent", inputs.messages, |count| count.sent)?;
        write_message_counts(text, "received", inputs.messages, |count| count.received)?;
        write!(text, "total_cluster_links_buffer_limit_exceeded:{}\r\n", inputs.links_over_limit)
    }

    /// Returns the liveness of the shard's leader, or `Failed` if it has none with a quorum.
    fn liveness_of(&self, shard: &Shard, inputs: &InfoInputs<'_>) -> Liveness {
        match self.hints.leader_of(shard) {
            Some(leader) if inputs.leaders_without_quorum.contains(&leader) => Liveness::Failed,
            Some(leader) if leader == self.myself => Liveness::Alive,
            Some(leader) => (self.health)(leader).liveness,
            None => Liveness::Failed,
        }
    }
}

fn write_message_counts(
    text: &mut String,
    direction: &str,
    messages: &[MessageCount],
    count: impl Fn(&MessageCount) -> u64,
) -> fmt::Result {
    for message in messages.iter().filter(|message| count(message) != 0) {
        write!(text, "cluster_stats_messages_{}_{direction}:{}\r\n", message.kind, count(message))?;
    }
    let total: u64 = messages.iter().map(&count).sum();
    write!(text, "cluster_stats_messages_{direction}:{total}\r\n")
}
