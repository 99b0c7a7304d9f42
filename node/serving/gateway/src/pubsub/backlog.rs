//! The latest messages in the shard's log. Every replica keeps them, so that a new leader can send
//! the gateways of other shards those that the previous one did not.

use std::collections::VecDeque;

use bytes::Bytes;
use quoris_proto::forwarding as wire;
use quoris_types::LogIndex;

pub(crate) const BYTES_MAX: usize = 4 << 20;
/// A larger payload is omitted, so that it does not displace the messages of other channels.
const PAYLOAD_BYTES_MAX: usize = BYTES_MAX / 4;
/// Bytes charged per message in addition to its channel and payload.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// The index of a log entry, and the number of a message in it.
pub(crate) type Position = (u64, u64);

/// The position after all messages of an entry.
pub(crate) fn end_of(index: Option<LogIndex>) -> Position {
    (index.map_or(0, |index| index.0), u64::MAX)
}

#[derive(Default)]
pub(crate) struct Backlog {
    messages: VecDeque<(Position, wire::Publication)>,
    bytes: usize,
    /// The latest position whose message may be missing from `messages`.
    discarded: Option<Position>,
}

impl Backlog {
    /// Adds the next message of the entry at `index`, and returns it as it is kept.
    pub(crate) fn push(
        &mut self,
        index: LogIndex,
        (channel, payload): (&[u8], &[u8]),
        sharded: bool,
    ) -> wire::Publication {
        let last = self.messages.back().map(|(position, _)| *position).or(self.discarded);
        let ordinal =
            last.filter(|last| last.0 == index.0).map_or(0, |last| last.1.saturating_add(1));
        let is_omitted = payload.len() > PAYLOAD_BYTES_MAX;
        let message = wire::Publication {
            channel: Bytes::copy_from_slice(channel),
            payload: Bytes::copy_from_slice(if is_omitted { &[] } else { payload }),
            is_omitted,
            sharded,
            position: Some(wire::Position { log_index: index.0, ordinal }),
        };
        self.bytes += charged_bytes(&message);
        self.messages.push_back(((index.0, ordinal), message.clone()));
        while self.bytes > BYTES_MAX
            && let Some((position, oldest)) = self.messages.pop_front()
        {
            self.bytes -= charged_bytes(&oldest);
            self.discarded = Some(position);
        }
        message
    }

    /// Forgets the messages up to the entry at `index`, which may have had some that were not added.
    pub(crate) fn discard_through(&mut self, index: Option<LogIndex>) {
        *self = Backlog { discarded: Some(end_of(index)), ..Backlog::default() };
    }

    /// Returns the messages after `position`, or `None` if some may be missing. Without a position,
    /// that is so unless the log has no message.
    pub(crate) fn since(
        &self,
        position: Option<Position>,
    ) -> Option<impl Iterator<Item = &wire::Publication>> {
        let is_complete =
            position >= self.discarded && (position.is_some() || self.messages.is_empty());
        let later = self.messages.iter().filter(move |(it, _)| Some(*it) > position);
        is_complete.then(|| later.map(|(_, message)| message))
    }
}

fn charged_bytes(message: &wire::Publication) -> usize {
    message.channel.len() + message.payload.len() + MESSAGE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_continues_only_if_no_later_message_was_discarded() {
        let mut backlog = Backlog::default();
        let count = |backlog: &Backlog, position| backlog.since(position).map(Iterator::count);
        assert_eq!(count(&backlog, None), Some(0));
        for (index, bytes) in [(5, 1), (5, 1), (7, 1)] {
            backlog.push(LogIndex(index), (b"c", &vec![0; bytes]), false);
        }
        assert_eq!(count(&backlog, None), None);
        assert_eq!(count(&backlog, Some((4, u64::MAX))), Some(3));
        assert_eq!(count(&backlog, Some((5, 0))), Some(2));
        backlog.push(LogIndex(8), (&vec![0; BYTES_MAX - 299], &vec![0; BYTES_MAX]), false);
        assert_eq!(count(&backlog, Some((5, 0))), None);
        assert_eq!(count(&backlog, Some((5, 1))), Some(2));
        backlog.discard_through(Some(LogIndex(9)));
        assert_eq!(count(&backlog, Some((8, 0))), None);
        assert_eq!(count(&backlog, Some(end_of(Some(LogIndex(9))))), Some(0));
    }
}
