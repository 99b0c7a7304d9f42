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

pub(super) const COMMANDS: &[Command] = &[
    remove::HDEL,
    get::HEXISTS,
    expire::HEXPIRE,
    expire::HEXPIREAT,
    ttl::HEXPIRETIME,
    get::HGET,
    getall::HGETALL,
    remove::HGETDEL,
    getex::HGETEX,
    increment::HINCRBY,
    increment::HINCRBYFLOAT,
    getall::HKEYS,
    get::HLEN,
    get::HMGET,
    set::HMSET,
    expire::HPERSIST,
    expire::HPEXPIRE,
    expire::HPEXPIREAT,
    ttl::HPEXPIRETIME,
    ttl::HPTTL,
    random::HRANDFIELD,
    scan::HSCAN,
    set::HSET,
    getex::HSETEX,
    set::HSETNX,
    get::HSTRLEN,
    ttl::HTTL,
    getall::HVALS,
];

/// `FIELDS numfields field [field …]`
const FIELDS: Arg =
    block("fields", &[integer("numfields"), string("field").multiple()]).after("FIELDS");

fn limits(cx: &WriteCx<'_>) -> HashLimits {
    HashLimits::new(cx.settings(), cx.hasher())
}
