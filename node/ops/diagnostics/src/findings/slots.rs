//! Checks slot coverage and slot balance.

use super::Finding;
use crate::{
    naming::shard_letter,
    status::ClusterStatus,
    table::pluralize,
    view::{SLOT_COUNT, format_slots},
};

/// The relative deviation from an even share that is reported. It may be intended, so it is only
/// advice.
const IMBALANCE_MAX: f64 = 0.1;

pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let gaps = status.view.unowned_slots();
    if !gaps.is_empty() {
        return vec![Finding::broken(
            format!("no shard owns slots {}", format_slots(&gaps)),
            "Their keys can be neither read nor written. A cluster formed by `cluster-cli \
             create` always covers all slots, so check the nodes' logs.",
        )];
    }
    let shards = status.view.shards.iter().map(crate::view::Shard::slot_count).enumerate();
    let share = SLOT_COUNT as f64 / status.view.shards.len() as f64;
    let uneven = shards.filter(|(_, count)| (*count as f64 - share).abs() > share * IMBALANCE_MAX);
    let Some((index, count)) = uneven.min_by_key(|(_, count)| *count) else { return Vec::new() };
    let finding = Finding::advice(
        format!(
            "shard {} has {} of {SLOT_COUNT}",
            shard_letter(index),
            pluralize(count as u64, "slot")
        ),
        "Slots are unevenly distributed. If that is not intended, rebalance them. Use `--by \
         keys`, `bytes` or `load` to balance by something other than slot count.",
    );
    vec![finding.with_fix(format_args!("rebalance --node {}", status.suggested_seed()))]
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::status::fixture::{healthy_view, slot_ranges, status_from_view};

    #[test]
    fn unowned_slots_are_reported() {
        let mut view = healthy_view();
        view.shards[1].slots = slot_ranges(&[(8192, 9999), (10001, 16380)]);
        let findings = check(&status_from_view(view));
        assert_eq!(finding_lines(&findings), ["broken: no shard owns slots 10000, 16381-16383"]);
    }

    #[test]
    fn slot_imbalance_is_reported() {
        let mut view = healthy_view();
        (view.shards[0].slots, view.shards[1].slots) =
            (slot_ranges(&[(0, 16382)]), slot_ranges(&[(16383, 16383)]));
        let findings = check(&status_from_view(view));
        assert_eq!(finding_lines(&findings), ["advice: shard B has 1 slot of 16384"]);
        let command = findings[0].command.as_deref();
        assert_eq!(command, Some("cluster-cli rebalance --node 127.0.0.1:7000"));
    }
}
