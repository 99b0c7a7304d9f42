//! Decides from the origin of a shard's commands on which host its leader should be.
//!
//! A host that has sent three quarters of the commands of the last minute is the *preferred host*. A
//! leader whose own host was preferred within five minutes is *pinned*. Idle time does not count.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How often [`Affinity::add`] is due.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// How long a leader stays with its clients.
pub(super) const PIN_TIME: Duration = Duration::from_mins(5);

const WINDOW_SAMPLES: usize = 6;
const PIN_SAMPLES: u64 = PIN_TIME.as_secs() / SAMPLE_INTERVAL.as_secs();

/// A window with fewer commands is idle.
const COMMANDS_MIN: u64 = 100;

/// The commands of one interval.
#[derive(Default)]
pub(super) struct Sample {
    /// With those that have no gateway.
    pub(super) total: u64,
    /// By the host of their gateway.
    pub(super) by_host: BTreeMap<String, u64>,
}

/// The state of one leader's term.
#[derive(Default)]
pub(super) struct Affinity {
    window: VecDeque<Sample>,
    pinned_samples: u64,
}

impl Affinity {
    /// Less than a full window can pin a new leader, which balancing would otherwise move first.
    pub(super) fn add(&mut self, sample: Sample, own_host: &str) {
        self.window.push_front(sample);
        self.window.truncate(WINDOW_SAMPLES);
        if self.preferred_host() == Some(own_host) {
            self.pinned_samples = PIN_SAMPLES;
        } else if self.total() >= COMMANDS_MIN {
            self.pinned_samples = self.pinned_samples.saturating_sub(1);
        }
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.pinned_samples > 0
    }

    /// The host to which the leader should move.
    pub(super) fn destination(&self) -> Option<&str> {
        self.preferred_host().filter(|_| self.window.len() == WINDOW_SAMPLES && !self.is_pinned())
    }

    fn total(&self) -> u64 {
        self.window.iter().map(|sample| sample.total).sum()
    }

    fn preferred_host(&self) -> Option<&str> {
        let mut counts = BTreeMap::<&str, u64>::new();
        for (host, count) in self.window.iter().flat_map(|sample| &sample.by_host) {
            *counts.entry(host).or_default() += count;
        }
        let (host, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count >= COMMANDS_MIN && count * 4 >= self.total() * 3).then_some(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `minutes` of these commands per sample, for a leader on host `a`.
    fn run(affinity: &mut Affinity, minutes: usize, direct: u64, by_host: &[(&str, u64)]) {
        for _ in 0..minutes * WINDOW_SAMPLES {
            let total = direct + by_host.iter().map(|it| it.1).sum::<u64>();
            let by_host = by_host.iter().map(|(host, count)| ((*host).into(), *count)).collect();
            affinity.add(Sample { total, by_host }, "a");
        }
    }

    #[test]
    fn only_a_host_with_most_commands_attracts_the_leader() {
        for (case, direct, by_host, destination) in [
            ("one host", 0, &[("b", 17)][..], Some("b")),
            ("three quarters", 0, &[("a", 25), ("b", 75)], Some("b")),
            ("too few commands", 0, &[("b", 16)], None),
            ("evenly spread", 0, &[("a", 100), ("b", 100), ("c", 100)], None),
            ("the cluster port", 1000, &[], None),
            ("mostly the cluster port", 100, &[("b", 290)], None),
        ] {
            let mut affinity = Affinity::default();
            run(&mut affinity, 1, direct, by_host);
            assert_eq!(
                (affinity.destination(), affinity.is_pinned()),
                (destination, false),
                "{case}"
            );
        }
    }

    #[test]
    fn a_leader_stays_for_five_busy_minutes_after_its_clients_have_left() {
        let mut affinity = Affinity::default();
        run(&mut affinity, 1, 0, &[("a", 100)]);
        run(&mut affinity, 60, 1, &[]);
        run(&mut affinity, 4, 0, &[("b", 100)]);
        assert_eq!((affinity.destination(), affinity.is_pinned()), (None, true));
        run(&mut affinity, 1, 0, &[("b", 100)]);
        assert_eq!((affinity.destination(), affinity.is_pinned()), (Some("b"), false));
    }
}
