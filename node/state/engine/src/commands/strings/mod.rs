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

pub(super) const COMMANDS: &[Command] = &[
    range::APPEND,
    counters::DECR,
    counters::DECRBY,
    delex::DELEX,
    delex::DELIFEQ,
    delex::DIGEST,
    get::GET,
    getex::GETDEL,
    getex::GETEX,
    range::GETRANGE,
    set::GETSET,
    counters::INCR,
    counters::INCRBY,
    counters::INCRBYFLOAT,
    increx::INCREX,
    lcs::LCS,
    get::MGET,
    mset::MSET,
    mset::MSETEX,
    mset::MSETNX,
    set::PSETEX,
    set::SET,
    set::SETEX,
    set::SETNX,
    range::SETRANGE,
    get::STRLEN,
    range::SUBSTR,
];
