//! Measures per-slot costs by querying the shard leaders.

use std::time::Duration;

use futures::future::try_join_all;
use quoris_resp::Reply;
use tokio::time::sleep;

use super::balance::Costs;
use crate::{
    args::BalanceMetric,
    connect::{Connection, Connector, ReplyExt},
    error::{CliError, CliResult},
    view::{SLOT_COUNT, Slot, View},
};

const SLOT_STATS_COMMAND: [&str; 5] = ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"];

/// Fetches the per-slot costs for a metric. Load is the CPU time spent within `sample_duration`.
pub async fn measure_costs(
    view: &View,
    connector: &Connector,
    metric: BalanceMetric,
    sample_duration: Duration,
) -> CliResult<Costs> {
    let field = match metric {
        BalanceMetric::Slots => return Ok(Costs::Even),
        BalanceMetric::Keys => "key-count",
        BalanceMetric::Bytes => "memory-bytes",
        BalanceMetric::Load => "cpu-usec",
    };
    let before = slot_stats(view, connector, field).await?;
    if metric != BalanceMetric::Load {
        return Ok(Costs::measured(before));
    }
    sleep(sample_duration).await;
    let after = slot_stats(view, connector, field).await?;
    let cpu_usec = after.iter().zip(&before).map(|(after, before)| after.saturating_sub(*before));
    Ok(Costs::measured(cpu_usec.collect()))
}

/// Returns one `CLUSTER SLOT-STATS` field for every slot, from its shard's leader.
async fn slot_stats(view: &View, connector: &Connector, field: &str) -> CliResult<Vec<u64>> {
    let owners = view.shards.iter().filter(|shard| !shard.slots.is_empty());
    let queries = owners.map(async |shard| -> CliResult<_> {
        let leader = shard
            .leader()
            .ok_or_else(|| CliError::aborted("a shard has no leader; see `cluster-cli doctor`"))?;
        let mut node = Connection::open(&leader.endpoint(), connector).await?;
        let stats = parse_slot_stats(&node.call(&SLOT_STATS_COMMAND).await?, field);
        stats.map(|stats| (shard, stats)).ok_or_else(|| {
            CliError::aborted(format!(
                "{} does not report {field} per slot; set cluster-slot-stats-enabled yes on it, \
                 or choose another --by",
                leader.address
            ))
        })
    });
    let mut values = vec![0; SLOT_COUNT];
    for (shard, stats) in try_join_all(queries).await? {
        for (slot, number) in stats {
            if shard.owns(slot) {
                values[slot.index()] = number;
            }
        }
    }
    Ok(values)
}

/// Extracts one field from a reply of the form `[[slot, {name: number, …}], …]`.
pub fn parse_slot_stats(reply: &Reply, field: &str) -> Option<Vec<(Slot, u64)>> {
    let slot = |entry: &Reply| {
        let [slot, values] = entry.items() else { return None };
        let slot = Slot::new(slot.text()?.parse().ok()?)?;
        Some((slot, values.field(field)?.text()?.parse().ok()?))
    };
    reply.items().iter().map(slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_read_by_name() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let values =
            vec![bulk("key-count"), Reply::Integer(3), bulk("cpu-usec"), Reply::Integer(9)];
        let reply = Reply::Array(vec![Reply::Array(vec![Reply::Integer(5), Reply::Array(values)])]);
        let slot = Slot::new(5).expect("the slot is valid");
        assert_eq!(parse_slot_stats(&reply, "cpu-usec"), Some(vec![(slot, 9)]));
        assert_eq!(parse_slot_stats(&reply, "memory-bytes"), None);
    }
}
