//! Commands on hashes.

mod expire;
mod get;
mod getall;
mod getex;
mod increment;
mod random;
mod remove;
mod scan;
mod set;
mod ttl;

use crate::command::Command;
use crate::command::context::WriteCx;
use crate::command::spec::{Arg, block, integer, string};
use crate::types::HashLimits;

pub(super) const FILES: &[&[Command]] = &[
    expire::COMMANDS,
    get::COMMANDS,
    getall::COMMANDS,
    getex::COMMANDS,
    increment::COMMANDS,
    random::COMMANDS,
    remove::COMMANDS,
    scan::COMMANDS,
    set::COMMANDS,
    ttl::COMMANDS,
];

/// `FIELDS numfields field [field …]`
const FIELDS: Arg =
    block("fields", &[integer("numfields"), string("field").multiple()]).after("FIELDS");

fn limits(cx: &WriteCx<'_>) -> HashLimits {
    HashLimits::new(cx.settings(), cx.hasher())
}
