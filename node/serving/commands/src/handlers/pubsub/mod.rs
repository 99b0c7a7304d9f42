//! The pub/sub commands. The implementation is in [`quoris_gateway::pubsub`].

mod introspect;
mod publish;
mod subscribe;

use quoris_engine::spec::{
    Arg, BeginSearch, FindKeys, Flags, Group, KeyAccess, KeySpec, Spec, string,
};

use crate::declare::NodeCommand;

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
