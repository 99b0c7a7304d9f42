//! The inbound pub/sub state for one other node: how far its messages have been delivered, and what
//! it has yet to learn of this node's interest.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quoris_proto::pubsub as wire;
use quoris_proto::pubsub::change::Kind as WireKind;

use super::holds::Acks;
use crate::session::Kind;

/// Limit on the names in one message.
const NAMES_MAX: usize = 1000;

type Name = (Kind, Rc<[u8]>);
pub(super) type Names = BTreeSet<Name>;

/// How this node's interest in a name has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    Updated,
    Removed,
}

/// Outlives the node's streams, so that each continues where the previous one ended.
#[derive(Default)]
pub(super) struct Source {
    /// Its progress in this node's interest updates.
    pub(super) acks: Rc<Acks>,
    /// It is a standby in another site, for which no client waits.
    pub(super) is_distant: bool,
    epoch: Option<u64>,
    /// The number of the last message in `epoch` that was delivered or reported as dropped.
    delivered: u64,
    /// Identifies the latest stream.
    generation: u64,
    stream: Option<Stream>,
}

#[derive(Default)]
struct Stream {
    /// The names whose number of subscribers has yet to be sent, each with its first change. A
    /// removed name stays only if the node knows it, so a stalled stream retains a bounded set.
    changed: BTreeMap<Name, Change>,
    /// The last message of the latest batch, and the last whose acknowledgment has been sent.
    received: u64,
    acked: u64,
    is_update_due: bool,
    waker: Option<Waker>,
}

impl Stream {
    fn schedule_update(&mut self) {
        self.is_update_due = true;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Source {
    pub(super) fn has_stream(&self) -> bool {
        self.stream.is_some()
    }

    pub(super) fn is_current(&self, generation: u64) -> bool {
        self.has_stream() && self.generation == generation
    }

    /// Replaces the stream with one that first announces `names`, and returns its generation.
    pub(super) fn begin_stream(&mut self, names: Names) -> u64 {
        self.end_stream();
        let changed = names.into_iter().map(|name| (name, Change::Added)).collect();
        self.stream = Some(Stream { changed, is_update_due: true, ..Stream::default() });
        self.generation += 1;
        self.generation
    }

    pub(super) fn end_stream(&mut self) {
        if let Some(mut stream) = self.stream.take() {
            stream.schedule_update();
        }
    }

    pub(super) fn announce(&mut self, kind: Kind, name: &Rc<[u8]>, change: Change) {
        let Some(stream) = &mut self.stream else { return };
        let first = *stream.changed.entry((kind, Rc::clone(name))).or_insert(change);
        if (first, change) == (Change::Added, Change::Removed) {
            stream.changed.remove(&(kind, Rc::clone(name)));
        }
        stream.schedule_update();
    }

    /// Returns whether the numbering has restarted.
    pub(super) fn set_epoch(&mut self, epoch: u64) -> bool {
        let is_new = self.epoch.replace(epoch) != Some(epoch);
        if is_new {
            self.delivered = 0;
        }
        is_new
    }

    /// Advances to message `number`. Returns `false` if that was reached before.
    pub(super) fn advance(&mut self, number: u64) -> bool {
        let is_new = number > self.delivered;
        self.delivered = self.delivered.max(number);
        if let Some(stream) = &mut self.stream {
            stream.received = number;
        }
        is_new
    }

    /// Acknowledges the messages so far.
    pub(super) fn send_ack(&mut self) {
        if let Some(stream) = self.stream.as_mut().filter(|it| it.received > it.acked) {
            stream.schedule_update();
        }
    }

    /// Polls for the parts of update `number`. `count` returns `None` for a name whose messages are
    /// no longer needed. Yields `None` if the stream of `generation` has ended.
    pub(super) fn poll_update(
        &mut self,
        generation: u64,
        number: u64,
        count: impl Fn(Kind, &[u8]) -> Option<usize>,
        cx: &Context<'_>,
    ) -> Poll<Option<Vec<wire::Interest>>> {
        let Some(stream) = self.stream.as_mut().filter(|_| self.generation == generation) else {
            return Poll::Ready(None);
        };
        if !std::mem::take(&mut stream.is_update_due) {
            stream.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        stream.acked = stream.received;
        let names = std::mem::take(&mut stream.changed).into_keys();
        let mut rest = names.map(|(kind, name)| wire_change(kind, &name, count(kind, &name)));
        let mut parts = Vec::new();
        loop {
            let changes = rest.by_ref().take(NAMES_MAX).collect();
            let complete = rest.len() == 0;
            parts.push(wire::Interest { number, complete, changes, acked_message: stream.acked });
            if complete {
                return Poll::Ready(Some(parts));
            }
        }
    }
}

fn wire_change(kind: Kind, name: &[u8], count: Option<usize>) -> wire::Change {
    let kind = match kind {
        Kind::Channel => WireKind::Channel,
        Kind::Pattern => WireKind::Pattern,
        Kind::Shard => WireKind::ShardChannel,
    };
    let (subscribed, subscriber_count) = (count.is_some(), count.unwrap_or(0) as u64);
    let name = Bytes::copy_from_slice(name);
    wire::Change { kind: kind.into(), name, subscribed, subscriber_count }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_retains_only_the_removed_names_that_it_has_announced() {
        let [known, unknown] = [1_u8, 2].map(|byte| Rc::<[u8]>::from(vec![byte; 1 << 20]));
        let (mut source, cx) = (Source::default(), Context::from_waker(Waker::noop()));
        let generation = source.begin_stream(Names::from([(Kind::Channel, Rc::clone(&known))]));
        assert!(source.poll_update(generation, 1, |_, _| Some(1), &cx).is_ready());
        source.announce(Kind::Channel, &known, Change::Removed);
        for name in [&known, &unknown].repeat(4) {
            source.announce(Kind::Channel, name, Change::Added);
            source.announce(Kind::Channel, name, Change::Removed);
        }
        assert!(source.is_current(generation));
        assert_eq!((Rc::strong_count(&known), Rc::strong_count(&unknown)), (2, 1));
    }
}
