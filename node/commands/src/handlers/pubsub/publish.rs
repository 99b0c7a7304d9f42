//! PUBLISH and SPUBLISH.

use quoris_engine::spec::{Channels, Flags, string};
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_gateway::pubsub::Publisher;
use quoris_gateway::session::{ConnectionState, Kind, ReplyMode};
use quoris_resp::Writer;

use super::{FLAGS, SHARD_CHANNEL, pubsub_spec, shard_channels};
use crate::declare::{NodeCommand, NodeCx, Scope};

/// PUBLISH channel message
pub(super) const PUBLISH: NodeCommand = NodeCommand::new(
    Scope::Special,
    pubsub_spec("publish", "2.0.0", "Sends a message to the subscribers of a channel.")
        .args(&[string("channel"), string("message")])
        .channels(Channels::One)
        .complexity("O(N+M) where N is the number of clients subscribed to the receiving channel and M is the total number of subscribed patterns (by any client).")
        .flags(FLAGS.or(Flags::FAST)),
    |cx, args, reply| publish(cx, Kind::Channel, args, reply),
);

/// SPUBLISH shardchannel message
pub(super) const SPUBLISH: NodeCommand = NodeCommand::new(
    Scope::Special,
    pubsub_spec("spublish", "7.0.0", "Sends a message to the subscribers of a shard channel.")
        .args(&[SHARD_CHANNEL, string("message")])
        .keys(shard_channels(0))
        .channels(Channels::One)
        .complexity(
            "O(N) where N is the number of clients subscribed to the receiving shard channel.",
        )
        .flags(FLAGS.or(Flags::FAST)),
    |cx, args, reply| publish(cx, Kind::Shard, args, reply),
);

fn publish(cx: &NodeCx<'_>, kind: Kind, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    if cx.session.is_standalone() || cx.gateway.cluster.membership.is_removed() {
        // The messages of a node outside the cluster reach none of its subscribers.
        cx.gateway.check_membership()?;
    }
    let may_wait = !cx.session.in_exec.get() && cx.session.state() == ConnectionState::Ready;
    if may_wait && cx.gateway.pubsub.is_congested(kind, &args[1]) {
        return publish_and_wait(cx, kind, args);
    }
    // Inside `EXEC` this reply is an array element, so no message may be written after it.
    // `CLIENT REPLY` would suppress such a message together with the reply.
    let appends_messages =
        !cx.session.in_exec.get() && cx.session.options.reply_mode.get() == ReplyMode::On;
    let mut messages = Vec::new();
    let publisher =
        appends_messages.then_some(Publisher { id: cx.session.id, messages: &mut messages });
    let receivers = cx.gateway.pubsub.publish(kind, &args[1], &args[2], publisher);
    reply.count(receivers + cx.gateway.pubsub.remote_receiver_count(cx.session, kind, &args[1]));
    // As in Redis 7.2 and later, a client that publishes to itself gets the reply before the
    // message.
    reply.raw(&messages);
    Ok(Outcome::Done)
}

/// Publishes a message, and delays the reply until the congestion has ended.
fn publish_and_wait(cx: &NodeCx<'_>, kind: Kind, args: Args<'_>) -> Result<Outcome> {
    let (channel, payload) = (args[1].to_vec(), args[2].to_vec());
    cx.defer(async move |cx| {
        let pubsub = &cx.gateway.pubsub;
        let receivers = pubsub.publish(kind, &channel, &payload, None)
            + pubsub.remote_receiver_count(cx.session, kind, &channel);
        drop(payload);
        pubsub.wait_while_congested(kind, &channel).await;
        cx.reply(|reply| reply.count(receivers))
    })
}
