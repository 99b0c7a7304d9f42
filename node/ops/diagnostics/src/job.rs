//! Slot migration jobs, as reported by `CLUSTER MIGRATION STATUS`.

use quoris_resp::Reply;
use serde::{Serialize, Serializer};

use crate::{
    MalformedReply,
    reply::ReplyExt,
    view::{SlotRange, slot_count},
};

/// The command that lists all active and recently finished jobs.
pub const STATUS_COMMAND: [&str; 4] = ["CLUSTER", "MIGRATION", "STATUS", "ALL"];
/// Returns the same jobs in the form of Valkey. The permission for it allows no changes.
pub const READ_ONLY_STATUS_COMMAND: [&str; 2] = ["CLUSTER", "GETSLOTMIGRATIONS"];

/// An active or finished slot migration.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct MigrationJob {
    pub id: String,
    #[cfg_attr(feature = "typescript", ts(as = "Vec<(u16, u16)>"))]
    pub slots: Vec<SlotRange>,
    /// The source shard's ID.
    pub source: String,
    /// The target shard's ID.
    pub dest: String,
    #[cfg_attr(feature = "typescript", ts(as = "String"))]
    pub state: JobState,
    /// Starts at 1 and increases each time the transfer restarts.
    pub attempt: u64,
    /// The estimated number of keys in the slots.
    pub keys_total: u64,
    /// Keys sent so far. A key that changes is counted again.
    pub keys_sent: u64,
    pub bytes_sent: u64,
    pub bytes_per_second: u64,
    /// Start time in Unix milliseconds, by the cluster's clock.
    pub started_ms: u64,
    /// End time in Unix milliseconds; 0 while the job is active.
    pub ended_ms: u64,
    /// Why the job restarted or ended early; empty if nothing went wrong.
    pub last_error: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The source serves the slots while their keys are copied.
    Streaming,
    /// The last keys are in transit, and clients of the slots are waiting.
    Sealed,
    Paused,
    /// The target owns the slots.
    Completed,
    /// The source keeps the slots.
    Cancelled,
    /// A state that only a newer release knows.
    Other(String),
}

impl JobState {
    fn parse(name: String) -> Self {
        if name == "success" {
            return Self::Completed;
        }
        let known = [Self::Streaming, Self::Sealed, Self::Paused, Self::Completed, Self::Cancelled];
        known.into_iter().find(|state| state.name() == name).unwrap_or(Self::Other(name))
    }

    /// Returns the state's name in the protocol.
    pub fn name(&self) -> &str {
        match self {
            Self::Streaming => "streaming",
            Self::Sealed => "sealed",
            Self::Paused => "paused",
            Self::Completed => "moved",
            Self::Cancelled => "cancelled",
            Self::Other(name) => name,
        }
    }
}

impl Serialize for JobState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl MigrationJob {
    /// Whether the job is in a final state.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, JobState::Completed | JobState::Cancelled)
    }

    /// Returns the progress, from 0 to 1.
    pub fn fraction_done(&self) -> f64 {
        match self.state {
            JobState::Completed => 1.0,
            // Changed keys are resent, so `keys_sent` can exceed `keys_total`.
            _ => (self.keys_sent as f64 / self.keys_total.max(1) as f64).min(0.99),
        }
    }

    /// Estimates the remaining time at the current transfer rate.
    pub fn seconds_left(&self) -> Option<u64> {
        let keys_left = self.keys_total.saturating_sub(self.keys_sent) as f64;
        let bytes_per_key = self.bytes_sent as f64 / self.keys_sent as f64;
        let seconds = keys_left * bytes_per_key / self.bytes_per_second as f64;
        (!self.has_ended() && seconds.is_finite()).then_some(seconds.ceil() as u64)
    }

    fn from_reply(reply: &Reply) -> Option<Self> {
        let text = |name: &str| reply.field(name)?.text();
        let number = |name: &str| text(name).and_then(|digits| digits.parse().ok()).unwrap_or(0);
        Some(Self {
            id: text("id").or_else(|| text("name"))?,
            slots: parse_slots(&text("slots").or_else(|| text("slot_ranges"))?)?,
            source: text("source")?,
            dest: text("dest")?,
            state: JobState::parse(text("state")?),
            attempt: number("attempt"),
            keys_total: number("keys_total"),
            keys_sent: number("keys_sent"),
            bytes_sent: number("bytes_sent"),
            bytes_per_second: number("bytes_per_second"),
            started_ms: number("started_ms"),
            ended_ms: number("ended_ms"),
            last_error: text("last_error").or_else(|| text("message")).unwrap_or_default(),
        })
    }
}

/// Counts the slots of all `jobs`.
pub fn total_slots<'a>(jobs: impl IntoIterator<Item = &'a MigrationJob>) -> usize {
    jobs.into_iter().map(|job| slot_count(&job.slots)).sum()
}

/// Parses the reply to [`STATUS_COMMAND`] or [`READ_ONLY_STATUS_COMMAND`].
///
/// # Errors
/// Returns an error if a job lacks a required field or has invalid slots.
pub fn parse_jobs(reply: &Reply) -> Result<Vec<MigrationJob>, MalformedReply> {
    let jobs: Option<Vec<MigrationJob>> =
        reply.items().iter().map(MigrationJob::from_reply).collect();
    jobs.ok_or_else(|| {
        let text = "cannot parse the reply to CLUSTER MIGRATION STATUS; check that the nodes run the \
         same release";
        MalformedReply(text.to_owned())
    })
}

/// Parses slot ranges such as `0-100 200-300 7`.
fn parse_slots(text: &str) -> Option<Vec<SlotRange>> {
    text.split_whitespace().map(|range| range.parse().ok()).collect()
}

#[cfg(any(test, feature = "fixture"))]
pub mod fixture {
    //! Sample jobs for tests.

    use super::{JobState, MigrationJob};
    use crate::status::fixture::slot_ranges;

    /// Returns a half-finished job between the given shards.
    pub fn job(id: &str, source: &str, dest: &str) -> MigrationJob {
        MigrationJob {
            id: id.into(),
            slots: slot_ranges(&[(0, 99)]),
            source: source.into(),
            dest: dest.into(),
            state: JobState::Streaming,
            attempt: 1,
            keys_total: 1000,
            keys_sent: 500,
            bytes_sent: 50 << 20,
            bytes_per_second: 10 << 20,
            started_ms: 1,
            ended_ms: 0,
            last_error: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::fixture::slot_ranges;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn job_is_parsed_from_map_reply() {
        let mut fields = vec![
            (bulk("id"), bulk("ab")),
            (bulk("slots"), bulk("0-100 200")),
            (bulk("source"), bulk("one")),
            (bulk("dest"), bulk("other")),
            (bulk("state"), bulk("sealed")),
            (bulk("keys_total"), Reply::Integer(7)),
            (bulk("moons"), Reply::Integer(2)),
        ];
        let to_reply = |fields: &[(Reply, Reply)]| {
            let items = fields.iter().flat_map(|(name, value)| [name.clone(), value.clone()]);
            Reply::Array(vec![Reply::Array(items.collect())])
        };
        let jobs = parse_jobs(&to_reply(&fields)).expect("the reply is well formed");
        assert_eq!(jobs[0].slots, slot_ranges(&[(0, 100), (200, 200)]));
        assert_eq!((jobs[0].keys_total, &jobs[0].state), (7, &JobState::Sealed));
        fields[1].1 = bulk("200-100");
        assert!(parse_jobs(&to_reply(&fields)).is_err());
        assert!(parse_jobs(&to_reply(&fields[2..])).is_err());
    }

    #[test]
    fn remaining_time_is_estimated_from_rate() {
        let mut job = fixture::job("a", "b", "c");
        assert_eq!((job.seconds_left(), job.fraction_done()), (Some(5), 0.5));
        job.bytes_per_second = 0;
        assert_eq!(job.seconds_left(), None);
        job.state = JobState::Completed;
        assert_eq!((job.seconds_left(), job.fraction_done()), (None, 1.0));
    }
}
