//! Checks slot coverage and slot balance.

use super::Finding;
use crate::{
    naming::letter,
    survey::Survey,
    table::counted,
    view::{SLOT_COUNT, slot_ranges},
};

/// The relative deviation from an even share that is reported. It may be intended, so it is only
/// advice.
const UNEVEN: f64 = 0.1;

pub fn judge(survey: &Survey) -> Vec<Finding> {
    let gaps = survey.view.uncovered();
    if !gaps.is_empty() {
        return vec![Finding::broken(
            format!("no shard owns slots {}", slot_ranges(&gaps)),
            "Their keys can be neither read nor written. A cluster formed by `cluster-cli \
             create` always covers all slots, so check the nodes' logs.",
        )];
    }
    let shards = survey.view.shards.iter().map(crate::view::Shard::slot_count).enumerate();
    let share = SLOT_COUNT as f64 / survey.view.shards.len() as f64;
    let uneven = shards.filter(|(_, count)| (*count as f64 - share).abs() > share * UNEVEN);
    let Some((place, count)) = uneven.min_by_key(|(_, count)| *count) else { return Vec::new() };
    let finding = Finding::advice(
        format!("shard {} has {} of {SLOT_COUNT}", letter(place), counted(count as u64, "slot")),
        "Slots are unevenly distributed. If that is not intended, rebalance them. Use `--by \
         keys`, `bytes` or `load` to balance by something other than slot count.",
    );
    vec![finding.mended_by(format_args!("rebalance --node {}", survey.entrance()))]
}

#[cfg(test)]
mod tests {
    use super::{super::texts, *};
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn slots_of_nobody_are_named() {
        let mut view = whole();
        view.shards[1].slots = vec![(8192, 9999), (10001, 16380)];
        let findings = judge(&survey(view));
        assert_eq!(texts(&findings), ["broken: no shard owns slots 10000, 16381-16383"]);
    }

    #[test]
    fn a_shard_with_few_slots_is_worth_a_word() {
        let mut view = whole();
        (view.shards[0].slots, view.shards[1].slots) = (vec![(0, 16382)], vec![(16383, 16383)]);
        let findings = judge(&survey(view));
        assert_eq!(texts(&findings), ["advice: shard B has 1 slot of 16384"]);
        let command = findings[0].command.as_deref();
        assert_eq!(command, Some("cluster-cli rebalance --node 127.0.0.1:7000"));
    }
}
