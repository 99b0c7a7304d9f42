//! Commands that act on the connection itself.

use quoris_engine::options;
use quoris_engine::spec::{Categories, Flags, Group, Spec, Traits, integer, string};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use crate::declare::{MultiRole, NodeCommand, NodeCx, Pipelining, Scope, reply_ok};

pub(super) const COMMANDS: &[NodeCommand] =
    &[PING, ECHO, SELECT, RESET, QUIT, READONLY, READWRITE, ASKING];

const FAST: Flags = Flags::FAST.or(Flags::LOADING).or(Flags::STALE);
/// For the commands that log a client in or out.
pub(super) const LOGIN_FLAGS: Flags =
    FAST.or(Flags::NOSCRIPT).or(Flags::NO_AUTH).or(Flags::ALLOW_BUSY);

/// `PING [message]`
const PING: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("ping", Group::Connection, "1.0.0", "Returns the server's liveness response.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .args(&[string("message").optional()])
        .flags(Flags::FAST)
        .traits(Traits::ALLOW_SUBSCRIBED),
    ping,
)
.pipelining(Pipelining::AtDelivery);

/// ECHO message
const ECHO: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    Spec::new("echo", Group::Connection, "1.0.0", "Returns the given string.")
        .args(&[string("message")])
        .flags(FAST),
    |_, args, reply| reply.bulk(&args[1]),
)
.pipelining(Pipelining::AtDelivery);

/// SELECT index
const SELECT: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("select", Group::Connection, "1.0.0", "Changes the selected database.")
        .args(&[integer("index")])
        .flags(FAST)
        .traits(Traits::IGNORES_PAUSE.or(Traits::OBSERVER_POLL)),
    select,
)
.multi_role(MultiRole::Select)
.pipelining(Pipelining::AtDispatch);

/// RESET
const RESET: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    Spec::new("reset", Group::Connection, "6.2.0", "Resets the connection to its initial state.")
        .flags(LOGIN_FLAGS)
        .traits(Traits::ALLOW_SUBSCRIBED.or(Traits::CHANGES_CLIENT_SETTINGS)),
    reset,
)
.multi_role(MultiRole::NotQueued);

/// QUIT
const QUIT: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("quit", Group::Connection, "1.0.0", "Closes the connection.")
        .arity(-1)
        .flags(LOGIN_FLAGS)
        .traits(Traits::ALLOW_SUBSCRIBED),
    quit,
)
.multi_role(MultiRole::NotQueued);

/// READONLY
const READONLY: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new("readonly", Group::Cluster, "3.0.0", "Lets this connection read from followers.")
        .categories(Categories::CONNECTION)
        .redis_difference("Also accepted with `cluster-enabled no`.")
        .flags(FAST)
        .traits(Traits::OBSERVER_POLL),
    readonly,
)
.pipelining(Pipelining::AtDispatch);

/// READWRITE
const READWRITE: NodeCommand = NodeCommand::new(
    Scope::Connection,
    READONLY.command.spec.sibling("readwrite", "3.0.0", "Reverts READONLY."),
    readwrite,
)
.pipelining(Pipelining::AtDispatch);

/// ASKING
const ASKING: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    Spec::new(
        "asking",
        Group::Cluster,
        "3.0.0",
        "Signals that the client is following an -ASK redirect.",
    )
    .categories(Categories::CONNECTION)
    .redis_difference(
        "Accepted but has no effect: slots migrate atomically, so no node replies with \
         `-ASK`.",
    )
    .flags(FAST),
    |_, _, reply| reply.ok(),
)
.pipelining(Pipelining::AtDelivery);

fn ping(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    if args.len() < 3 && cx.session.is_subscriber() && !reply.is_resp3() {
        // A RESP2 subscriber expects the shape of a pub/sub message.
        reply.array(2);
        reply.bulk(b"pong");
        reply.bulk(args.try_get(1).unwrap_or_default());
        return Ok(Outcome::Done);
    }
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(&args[1]),
        _ => return Err(CommandError::arity("ping")),
    }
    Ok(Outcome::Done)
}

fn select(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let db = options::integer(&args[1])?;
    let db = i32::try_from(db).map_err(|_| error::NOT_INT32)?;
    let db_count = cx.gateway.config.borrow().databases() as u16;
    let db = u16::try_from(db).ok().filter(|db| *db < db_count);
    cx.session.options.db.set(db.ok_or(error::DB_OUT_OF_RANGE)?);
    reply_ok(reply)
}

fn reset(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    cx.gateway.instruments.remove_monitor(cx.session);
    cx.gateway.acl.assign_default_user(cx.session);
    cx.session.reset();
    cx.gateway.discard_transaction(cx.session);
    let is_counted_remotely = cx.session.is_subscriber() && cx.session.is_standalone();
    cx.gateway.pubsub.hub.unsubscribe_all(cx.session);
    if is_counted_remotely {
        cx.gateway.pubsub.hub.hold_until_announced(cx.session);
    }
    cx.gateway.tracking.stop(cx.session);
    cx.gateway.instruments.set_trace_parent(cx.session, None);
    // The writer still uses the previous protocol, but simple strings are the same in both.
    reply.simple("RESET");
}

fn quit(_: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.ok();
    Ok(Outcome::Close)
}

fn readonly(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.session.options.readonly.set(true);
    reply_ok(reply)
}

fn readwrite(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cx.session.options.readonly.set(false);
    reply_ok(reply)
}
