//! Measures per-slot costs by querying the shard leaders.

use std::time::Duration;

use futures::future::try_join_all;
use quoris_resp::{Reply, encode_command};
use tokio::time::sleep;

use super::balance::Costs;
use crate::{
    args::Measure,
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    view::{SLOT_COUNT, Shard, View},
    wire::{Connection, PATIENCE, Read, is_unknown, refusal},
};

const ALL_SLOTS: [&str; 5] = ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"];

/// Fetches the per-slot costs for a metric. Load is the CPU time spent within `during`.
pub async fn costs(
    view: &View,
    password: Option<&str>,
    measure: Measure,
    during: Duration,
) -> Outcome<Costs> {
    let field = match measure {
        Measure::Slots => return Ok(Costs::Even),
        Measure::Keys => "key-count",
        Measure::Bytes => "memory-bytes",
        Measure::Load => "cpu-usec",
    };
    let before = numbers(view, password, field).await?;
    if measure != Measure::Load {
        return Ok(Costs::measured(before));
    }
    sleep(during).await;
    let after = numbers(view, password, field).await?;
    let spent = after.iter().zip(&before).map(|(after, before)| after.saturating_sub(*before));
    Ok(Costs::measured(spent.collect()))
}

/// Returns one `CLUSTER SLOT-STATS` field for every slot, from its shard's leader.
async fn numbers(view: &View, password: Option<&str>, field: &str) -> Outcome<Vec<u64>> {
    let owners = view.shards.iter().filter(|shard| !shard.slots.is_empty());
    let asked = owners.map(async |shard| -> Outcome<_> {
        let leader = shard.leader().ok_or_else(|| {
            Failure::refused("a shard has no leader; see `cluster-cli doctor`")
        })?;
        Ok((shard, ask(&leader.endpoint(), password, shard, field).await?))
    });
    let mut numbers = vec![0; SLOT_COUNT];
    for (shard, told) in try_join_all(asked).await? {
        for (slot, number) in told {
            if shard.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot)) {
                numbers[usize::from(slot)] = number;
            }
        }
    }
    Ok(numbers)
}

async fn ask(
    leader: &Endpoint,
    password: Option<&str>,
    shard: &Shard,
    field: &str,
) -> Outcome<Vec<(u16, u64)>> {
    let mut node = Connection::open(leader, password).await?;
    let reply = node.ask(&ALL_SLOTS).await?;
    match &reply {
        Reply::Error(text) if is_unknown(text) && field == "key-count" => {
            count_keys(&mut node, shard).await
        }
        Reply::Error(text) => Err(refusal(leader, &ALL_SLOTS, text)),
        _ => read(&reply, field).ok_or_else(|| {
            Failure::refused(format!(
                "{leader} does not report {field} per slot; set cluster-slot-stats-enabled \
                 yes on it, or choose another --by"
            ))
        }),
    }
}

/// Extracts one field from a reply of the form `[[slot, {name: number, …}], …]`.
pub fn read(reply: &Reply, field: &str) -> Option<Vec<(u16, u64)>> {
    let slot = |entry: &Reply| {
        let [slot, numbers] = entry.items() else { return None };
        Some((slot.text()?.parse().ok()?, numbers.field(field)?.text()?.parse().ok()?))
    };
    reply.items().iter().map(slot).collect()
}

/// The fallback for releases without `CLUSTER SLOT-STATS`.
async fn count_keys(node: &mut Connection, shard: &Shard) -> Outcome<Vec<(u16, u64)>> {
    let slots: Vec<u16> = shard.slots.iter().flat_map(|(first, last)| *first..=*last).collect();
    let mut requests = Vec::new();
    for slot in &slots {
        let slot = slot.to_string();
        let words = ["CLUSTER", "COUNTKEYSINSLOT", &slot];
        encode_command(&mut requests, words.iter().map(|word| word.as_bytes()));
    }
    let replies = node.pipeline(&requests, slots.len(), PATIENCE).await?;
    let count = |reply: &Reply| reply.as_integer().unwrap_or(0) as u64;
    Ok(slots.into_iter().zip(replies.iter().map(count)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_read_by_name() {
        let word = |text: &str| Reply::Bulk(text.into());
        let numbers =
            vec![word("key-count"), Reply::Integer(3), word("cpu-usec"), Reply::Integer(9)];
        let reply =
            Reply::Array(vec![Reply::Array(vec![Reply::Integer(5), Reply::Array(numbers)])]);
        assert_eq!(read(&reply, "cpu-usec"), Some(vec![(5, 9)]));
        assert_eq!(read(&reply, "memory-bytes"), None);
    }
}
