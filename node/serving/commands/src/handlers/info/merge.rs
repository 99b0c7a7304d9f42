//! Merges the `INFO` texts of all nodes into that of one server, for the standalone port.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quoris_types::latency::Histogram;

use super::Section;
use super::writer::InfoWriter;
use crate::peer_reports::Report;

/// Which nodes contribute to a field, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// It describes the process to which the client is connected.
    Gateway,
    Sum,
    Max,
    /// The samples of all nodes in one [`Histogram`].
    Histogram,
    /// For counters of events that every replica sees.
    SumOfLeaders,
    /// For the state of the data, which is taken from the most current replica of each shard.
    SumOfShards,
    /// For values that the nodes of one process share.
    SumOfProcesses,
    /// The leader that is closest to its memory limit, and thus the first to evict or refuse writes.
    FullestShard,
}

/// Merges `reports`, of which the first is the gateway's. `missing_count` nodes have none.
pub(super) fn render(
    sections: &[&Section],
    reports: &[Rc<Report>],
    missing_count: usize,
) -> String {
    let ranking = |index: usize| &reports[index].ranking;
    let all: Vec<usize> = (0..reports.len()).collect();
    let shard = |index| &ranking(index).shard;
    let leaders = best_of_each(&all, shard, |index| {
        (ranking(index).is_leader, ranking(index).term, ranking(index).applied_index)
    });
    let shards = best_of_each(&all, shard, |index| ranking(index).applied_index);
    let processes = best_of_each(&all, |index| &ranking(index).process, |_| 0);
    let by_fullness = |a: &usize, b: &usize| ranking(*a).fullness.total_cmp(&ranking(*b).fullness);
    let fullest = leaders.iter().copied().max_by(by_fullness);
    let sources = |rule| match rule {
        Rule::Gateway => &all[..1],
        Rule::Sum | Rule::Max | Rule::Histogram => &all[..],
        Rule::SumOfLeaders => &leaders[..],
        Rule::SumOfShards => &shards[..],
        Rule::SumOfProcesses => &processes[..],
        Rule::FullestShard => fullest.as_slice(),
    };
    let mut out = InfoWriter::default();
    for section in sections {
        out.begin_section(section.title);
        match sources(section.rule) {
            // A name can occur more than once, as `module` does.
            [index] if section.exceptions.is_empty() => {
                reports[*index].fields(section.title).for_each(|(name, it)| out.field(name, it));
            }
            _ => merge_section(section, reports, sources, &mut out),
        }
        match section.name {
            "clients" => out.field("quoris_missing_nodes", missing_count),
            "memory" => {
                let sizes = leaders.iter().map(|index| ranking(*index).data_bytes);
                out.field("quoris_cluster_dataset", sizes.sum::<u64>());
            }
            _ => {}
        }
    }
    out.finish()
}

/// `sources` returns the indexes of the reports that contribute under a rule.
fn merge_section<'a>(
    section: &Section,
    reports: &[Rc<Report>],
    sources: impl Fn(Rule) -> &'a [usize],
    out: &mut InfoWriter,
) {
    let fields_of = |index: usize| reports[index].fields(section.title);
    let table_of = |index| LazyCell::new(move || fields_of(index).collect::<BTreeMap<_, _>>());
    let tables: Vec<_> = (0..reports.len()).map(table_of).collect();
    let fields = sources(section.rule).iter().flat_map(|index| fields_of(*index));
    let mut seen = BTreeSet::new();
    let mut names: Vec<_> = fields.map(|it| it.0).filter(|name| seen.insert(*name)).collect();
    names.sort_by_key(|name| name.strip_prefix("db")?.parse::<u32>().ok());
    for name in names {
        let exception = section.exceptions.iter().find(|(field, _)| *field == name);
        let rule = exception.map_or(section.rule, |(_, rule)| *rule);
        let values: Vec<_> =
            sources(rule).iter().filter_map(|index| tables[*index].get(name).copied()).collect();
        match values[..] {
            [] => {}
            [value] => out.field(name, value),
            _ if rule == Rule::Histogram => out.field(name, combine_histograms(&values)),
            [first, ..] if first.contains('=') => out.field(name, combine_lists(&values, rule)),
            _ => out.field(name, combine(values.into_iter(), rule)),
        }
    }
}

/// Returns the index with the highest rank in each group.
fn best_of_each<Group: Ord, Rank: Ord>(
    indexes: &[usize],
    group: impl Fn(usize) -> Group,
    rank: impl Fn(usize) -> Rank,
) -> Vec<usize> {
    let mut best = indexes.to_vec();
    best.sort_by_key(|index| (group(*index), std::cmp::Reverse(rank(*index))));
    best.dedup_by_key(|index| group(*index));
    best
}

fn combine_histograms(texts: &[&str]) -> Histogram {
    let mut sum = Histogram::default();
    texts.iter().filter_map(|text| Histogram::parse(text)).for_each(|it| sum.add(&it));
    sum
}

/// Returns the maximum or sum of some numbers, with as many decimals as they have.
fn combine<'a>(numbers: impl Iterator<Item = &'a str>, rule: Rule) -> String {
    let (mut result, mut digits) = (0.0, 0);
    for text in numbers {
        let number: f64 = text.parse().unwrap_or(0.0);
        result = if rule == Rule::Max { number.max(result) } else { result + number };
        digits = text.split_once('.').map_or(digits, |(_, decimals)| decimals.len().min(6));
    }
    format!("{result:.digits$}")
}

/// Combines values of the form `calls=2,usec=9`.
fn combine_lists(lists: &[&str], rule: Rule) -> String {
    let combined = |key: &str| {
        let pairs = lists.iter().flat_map(|list| list.split(','));
        let numbers = pairs.filter_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
        combine(numbers, if key.ends_with("_max") { Rule::Max } else { rule })
    };
    let total = |key| combined(key).parse::<f64>().unwrap_or(0.0);
    let pairs =
        lists[0].split(',').filter_map(|pair| pair.split_once('=')).map(|(key, _)| match key {
            "usec_per_call" => format!("{key}={:.2}", total("usec") / total("calls").max(1.0)),
            _ => format!("{key}={}", combined(key)),
        });
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::super::SECTIONS;
    use super::*;

    #[test]
    fn each_field_follows_its_rule() {
        let text = |shard, role, applied: u32, maxmemory| {
            format!(
                "# Server\nprocess_id:{maxmemory}\n# Clients\nconnected_clients:2\n\
                 # Memory\nused_memory_dataset:{applied}\nmaxmemory:{maxmemory}\n\
                 # Stats\nexpired_keys:{applied}\n# CPU\nused_cpu_sys:0.25\n\
                 # Replication\nquoris_raft_state:{role}\nquoris_applied_index:{applied}\n\
                 # Commandstats\ncmdstat_get:calls=1,usec={applied},usec_per_call=0.00\n\
                 # Latency\nquoris_latency_sync:usec=1,buckets=1{applied}x1\n\
                 # Cluster\nquoris_shard_id:{shard}\n# Keyspace\ndb0:keys={applied},expires=1\n"
            )
        };
        let texts =
            [text("a", "follower", 11, 99), text("a", "leader", 10, 99), text("b", "leader", 5, 6)];
        let reports = texts.map(|text| Rc::new(Report::new("host".into(), text)));
        let merged = render(&SECTIONS.iter().collect::<Vec<_>>(), &reports, 1);
        let expected = "process_id:99 connected_clients:6 quoris_missing_nodes:1 \
            used_memory_dataset:5 maxmemory:6 quoris_cluster_dataset:15 expired_keys:15 \
            used_cpu_sys:0.50 cmdstat_get:calls=3,usec=26,usec_per_call=8.67 db0:keys=16,expires=2 \
            quoris_latency_sync:count=3,usec=3,p50=0.112,p99=0.112,p99.9=0.112,buckets=15x1;112x2";
        for line in expected.split(' ') {
            assert!(merged.lines().any(|it| it == line), "{line} is missing: {merged}");
        }
    }
}
