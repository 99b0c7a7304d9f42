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

pub(super) const FILES: &[&[Command]] = &[
    addex::COMMANDS,
    algebra_commands::COMMANDS,
    cardinality::COMMANDS,
    expire::COMMANDS,
    members::COMMANDS,
    modify::COMMANDS,
    random::COMMANDS,
    scan::COMMANDS,
    ttl::COMMANDS,
];

/// `MEMBERS nummembers member [member …]`
const MEMBERS: Arg =
    block("members", &[integer("nummembers"), string("member").multiple()]).after("MEMBERS");

fn limits(cx: &WriteCx<'_>) -> SetLimits {
    SetLimits::new(cx.settings(), cx.hasher())
}
