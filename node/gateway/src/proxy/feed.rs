//! The *feed* of a gateway in another shard: the pub/sub messages in this shard's log, and its
//! keyspace notifications.
//!
//! Messages have a position, so a feed continues on the next leader. Notifications do not, because a
//! replica produces them only on request.

use bytes::Bytes;
use quoris_engine::effects::EventClass;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;

use crate::gateway::Gateway;
use crate::notifications::for_each_key_message;
use crate::pubsub::backlog::end_of;
use crate::session::{InboundStream, Kind};

/// Returns the messages that a gateway has missed, or `None` if they are not all known.
pub(super) fn missed_messages(
    gateway: &Gateway,
    feed: &wire::Feed,
) -> Option<Vec<wire::Publication>> {
    let position = feed.position.map(|it| (it.log_index, it.ordinal));
    // A disaster recovery can shorten the log.
    let is_valid = position <= Some(end_of(gateway.service.applied_index()));
    let backlog = gateway.pubsub.backlog.borrow();
    Some(backlog.since(position).filter(|_| is_valid)?.cloned().collect())
}

/// Starts the feed of a stream that has just been confirmed.
pub(super) fn start(gateway: &Gateway, stream: &InboundStream, missed: Vec<wire::Publication>) {
    missed.into_iter().for_each(|message| send(stream, message));
    stream.feed_index.set(Some(0));
    report_progress(gateway, stream);
}

/// Tells the gateway how far it has the log, so that it can continue on a replica that has started
/// from a snapshot after its last message.
pub(super) fn report_progress(gateway: &Gateway, stream: &InboundStream) {
    let (index, _) = end_of(gateway.service.applied_index());
    // A node that is about to reload its state skips entries, and with them their messages.
    if stream.feed_index.get().is_some_and(|reported| reported < index)
        && gateway.service.replica_state().has_valid_state
    {
        stream.feed_index.set(Some(index));
        stream
            .outbox
            .push(wire::LeaderMessage { client: 0, body: Some(Body::FeedIndex(index)) }, 0);
    }
}

/// Records a message of the entry that is being applied, and sends it to all feeds.
pub(crate) fn publish(gateway: &Gateway, kind: Kind, message: (&[u8], &[u8])) {
    let (mut backlog, index) =
        (gateway.pubsub.backlog.borrow_mut(), gateway.service.applied_index());
    let streams = gateway.inbound_streams.borrow();
    let mut feeds = streams.values().filter(|it| it.feed_index.get().is_some()).peekable();
    match index {
        Some(index) if !gateway.routing.is_single_shard() || feeds.peek().is_some() => {
            let message = backlog.push(index, message, kind == Kind::Shard);
            feeds.for_each(|stream| send(stream, message.clone()));
        }
        _ => backlog.discard_through(index),
    }
}

/// Sends a keyspace event to the feeds whose gateway has enabled it and has a subscriber for it.
pub(crate) fn notify(gateway: &Gateway, class: EventClass, event: &str, db: u16, key: &[u8]) {
    for stream in gateway.inbound_streams.borrow().values() {
        for_each_key_message(
            stream.keyspace_events.get(),
            class,
            (event, db, key),
            |channel, payload| {
                if gateway.pubsub.is_interested(stream.node, channel) {
                    let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
                    send(
                        stream,
                        wire::Publication { channel, payload, sharded: false, position: None },
                    );
                }
            },
        );
    }
}

/// Has the shard produce keyspace events while some feed has requested them.
pub(super) fn update_notifications(gateway: &Gateway) {
    let streams = gateway.inbound_streams.borrow();
    let is_requested = streams.values().any(|stream| stream.keyspace_events.get().is_enabled());
    gateway.notifications.is_requested_remotely.set(is_requested);
}

fn send(stream: &InboundStream, message: wire::Publication) {
    let bytes = message.channel.len() + message.payload.len();
    stream.push(0, Body::Publication(message), bytes);
    if stream.outbox.is_closed() {
        stream.feed_index.set(None);
    }
}
