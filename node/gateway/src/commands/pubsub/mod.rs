//! The pub/sub commands. The implementation is in [`crate::pubsub`].

mod introspect;
mod publish;
mod subscribe;

use quoris_engine::CommandError;
use quoris_engine::spec::{
    Arg, BeginSearch, FindKeys, Flags, Group, KeyAccess, KeySpec, Spec, string,
};
use quoris_resp::Protocol;

use crate::registry::{CommandEntry, NodeCommand};
use crate::session::Session;

pub(super) const COMMANDS: &[NodeCommand] = &[
    subscribe::PSUBSCRIBE,
    publish::PUBLISH,
    introspect::PUBSUB,
    subscribe::PUNSUBSCRIBE,
    publish::SPUBLISH,
    subscribe::SSUBSCRIBE,
    subscribe::SUBSCRIBE,
    subscribe::SUNSUBSCRIBE,
    subscribe::UNSUBSCRIBE,
];

const FLAGS: Flags = Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE);
const SHARD_CHANNEL: Arg = string("shardchannel");

/// A key specification for shard channels from the first argument to `last`.
const fn shard_channels(last: i32) -> [Option<KeySpec>; 3] {
    let find = FindKeys::Range { last, step: 1, limit: 0 };
    [Some(KeySpec { begin: BeginSearch::Index(1), find, access: KeyAccess::NOT_KEY }), None, None]
}

const fn pubsub_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::PubSub, since, summary)
}

/// Returns the error for a command that a subscribed RESP2 client may not run, because it could not
/// distinguish the reply from a message.
#[cold]
pub(crate) fn subscribed_mode_error(
    session: &Session,
    entry: &CommandEntry,
) -> Option<CommandError> {
    const ALLOWED: [&str; 9] = [
        "ping",
        "subscribe",
        "ssubscribe",
        "unsubscribe",
        "sunsubscribe",
        "psubscribe",
        "punsubscribe",
        "quit",
        "reset",
    ];
    if session.protocol.get() == Protocol::Resp3 || ALLOWED.contains(&entry.command.spec.name) {
        return None;
    }
    Some(CommandError::text(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        entry.full_name()
    )))
}
