//! Builds the log entries of a slot migration.

use bytes::Bytes;
use quoris_engine::{SlotChange, SlotSet};
use quoris_topology::JobId;

use crate::sequencer::command_payload;

/// Builds the entry for a slot transition.
pub(super) fn transition_entry(
    transition: SlotChange,
    (job, attempt): (JobId, u32),
    slots: &SlotSet,
) -> Bytes {
    let (job, attempt, slots) = (job.to_string(), attempt.to_string(), slots.to_string());
    let mut args = vec!["quoris.slots", transition.name(), &job, &attempt];
    args.extend(slots.split(' '));
    command_payload(&args)
}

/// Builds the entry that imports one chunk.
pub(super) fn import_entry((job, attempt): (JobId, u32), records: &[u8]) -> Bytes {
    let (job, attempt) = (job.to_string(), attempt.to_string());
    command_payload(&[b"quoris.import", job.as_bytes(), attempt.as_bytes(), records])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_entry_encodes_job_attempt_and_slots() {
        let mut slots = SlotSet::default();
        ["0-9", "12"].iter().for_each(|arg| slots.add_range(arg).expect("the range is valid"));
        let entry = transition_entry(SlotChange::Seal, (JobId::new([7; 20]), 3), &slots);
        let expected = format!(
            "*6\r\n$12\r\nquoris.slots\r\n$4\r\nseal\r\n$40\r\n{}\r\n$1\r\n3\r\n$3\r\n0-9\r\n$2\r\n12\r\n",
            "07".repeat(20)
        );
        assert_eq!(String::from_utf8_lossy(&entry), expected);
    }
}
