//! Commands on strings.

mod comparison;
mod counters;
mod delex;
mod get;
mod getex;
mod increx;
mod lcs;
mod mset;
mod range;
mod set;

use crate::command::Command;

pub(super) const FILES: &[&[Command]] = &[
    counters::COMMANDS,
    delex::COMMANDS,
    get::COMMANDS,
    getex::COMMANDS,
    increx::COMMANDS,
    lcs::COMMANDS,
    mset::COMMANDS,
    range::COMMANDS,
    set::COMMANDS,
];
