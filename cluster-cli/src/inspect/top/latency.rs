//! Latency percentiles over an interval, computed from the cumulative counts of
//! `LATENCY HISTOGRAM`.

use std::collections::BTreeMap;

use quoris_resp::Reply;

use crate::connect::ReplyExt;

/// Name prefixes of the commands that `top` itself sends, which are excluded.
const OWN_COMMANDS: [&str; 8] =
    ["info", "cluster|", "latency|", "memory|", "scan", "type", "readonly", "auth"];

/// For each command: bucket limits in microseconds, with cumulative counts since the node started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram(BTreeMap<String, Vec<(u64, u64)>>);

/// The number of commands in each latency bucket, keyed by its upper limit in microseconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Distribution(BTreeMap<u64, u64>);

impl Histogram {
    /// Parses the reply to `LATENCY HISTOGRAM`, skipping [`OWN_COMMANDS`].
    pub fn parse(reply: &Reply) -> Self {
        let command = |pair: &[Reply]| {
            let name = pair[0].text()?;
            let counts = pair[1].field("histogram_usec")?.items().chunks_exact(2);
            let count = |pair: &[Reply]| {
                let number = |reply: &Reply| reply.text()?.parse().ok();
                Some((number(&pair[0])?, number(&pair[1])?))
            };
            let counts: Option<Vec<(u64, u64)>> = counts.map(count).collect();
            (!OWN_COMMANDS.iter().any(|own| name.starts_with(own))).then_some((name, counts?))
        };
        Self(reply.items().chunks_exact(2).filter_map(command).collect())
    }

    /// Returns the distribution of the commands executed since `earlier`.
    pub fn since(&self, earlier: &Self) -> Distribution {
        let mut distribution = Distribution::default();
        for (name, counts) in &self.0 {
            let before = earlier.0.get(name).map_or(&[][..], Vec::as_slice);
            // Counts are cumulative, so a missing bucket has the count of the one below it.
            let earlier_count = |limit: u64| {
                before
                    .iter()
                    .rev()
                    .find(|(other, _)| *other <= limit)
                    .map_or(0, |(_, count)| *count)
            };
            let mut counted = 0;
            for (limit, count) in counts {
                // Counts can decrease after `CONFIG RESETSTAT`.
                let added = count.saturating_sub(earlier_count(*limit));
                *distribution.0.entry(*limit).or_default() += added.saturating_sub(counted);
                counted = counted.max(added);
            }
        }
        distribution
    }
}

impl Distribution {
    /// Merges another node's distribution.
    pub fn add(&mut self, other: &Self) {
        for (limit, count) in &other.0 {
            *self.0.entry(*limit).or_default() += count;
        }
    }

    /// Returns the latency at `quantile` (0 to 1) in microseconds, rounded up to a bucket limit.
    pub fn percentile(&self, quantile: f64) -> Option<u64> {
        let total: u64 = self.0.values().sum();
        let rank = (total as f64 * quantile).ceil().max(1.0) as u64;
        let mut count = 0;
        let reaches_rank = |(_, added): &(&u64, &u64)| {
            count += **added;
            count >= rank
        };
        self.0.iter().find(reaches_rank).map(|(limit, _)| *limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(command: &str, counts: &[(u64, u64)]) -> Histogram {
        Histogram(BTreeMap::from([(command.to_owned(), counts.to_vec())]))
    }

    #[test]
    fn since_subtracts_earlier_counts() {
        let before = histogram("set", &[(8, 10), (16, 100)]);
        let now = histogram("set", &[(8, 60), (16, 199), (33, 200)]);
        let distribution = now.since(&before);
        assert_eq!(distribution, Distribution(BTreeMap::from([(8, 50), (16, 49), (33, 1)])));
        assert_eq!(
            [0.5, 0.99, 1.0].map(|quantile| distribution.percentile(quantile)),
            [Some(8), Some(16), Some(33)]
        );
    }

    #[test]
    fn empty_distribution_has_no_percentile() {
        let same = histogram("get", &[(8, 10)]);
        assert_eq!(same.since(&same).percentile(0.5), None);
        let reset = histogram("get", &[(8, 1)]);
        assert_eq!(reset.since(&same).percentile(0.5), None);
    }

    #[test]
    fn own_commands_are_excluded() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let numbers =
            |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Integer).collect());
        let command = || {
            Reply::Array(vec![
                bulk("calls"),
                Reply::Integer(3),
                bulk("histogram_usec"),
                numbers(&[8, 1, 16, 3]),
            ])
        };
        let reply = Reply::Array(vec![bulk("get"), command(), bulk("cluster|shards"), command()]);
        assert_eq!(Histogram::parse(&reply), histogram("get", &[(8, 1), (16, 3)]));
    }
}
