//! Commands on sets.

mod addex;
mod algebra;
mod algebra_commands;
mod cardinality;
mod expire;
mod members;
mod modify;
mod random;
mod scan;
mod ttl;

use crate::command::Command;
use crate::command::context::WriteCx;
use crate::command::spec::{Arg, block, integer, string};
use crate::types::SetLimits;

pub(super) const COMMANDS: &[Command] = &[
    addex::SADDEX,
    cardinality::SDIFFCARD,
    cardinality::SINTERCARD,
    cardinality::SUNIONCARD,
    modify::SADD,
    modify::SMOVE,
    modify::SREM,
    algebra_commands::SDIFF,
    algebra_commands::SDIFFSTORE,
    algebra_commands::SINTER,
    algebra_commands::SINTERSTORE,
    algebra_commands::SUNION,
    algebra_commands::SUNIONSTORE,
    members::SCARD,
    members::SISMEMBER,
    members::SMEMBERS,
    members::SMISMEMBER,
    random::SPOP,
    random::SRANDMEMBER,
    scan::SSCAN,
    expire::SEXPIRE,
    expire::SEXPIREAT,
    ttl::SEXPIRETIME,
    expire::SPERSIST,
    expire::SPEXPIRE,
    expire::SPEXPIREAT,
    ttl::SPEXPIRETIME,
    ttl::SPTTL,
    ttl::STTL,
];

/// `MEMBERS nummembers member [member …]`
const MEMBERS: Arg =
    block("members", &[integer("nummembers"), string("member").multiple()]).after("MEMBERS");

fn limits(cx: &WriteCx<'_>) -> SetLimits {
    SetLimits::new(cx.settings(), cx.hasher())
}
