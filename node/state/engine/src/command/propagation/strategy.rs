//! Selects how each command is propagated.
//!
//! A command that is not listed here is propagated as the full values of the keys it modified. That
//! suits commands that write a whole key anyway.

use super::{elements, key_moves, streams, values};
use crate::command::context::WriteCx;
use crate::command::spec::Group;
use crate::command::{Args, Command};

/// How a command that changed data is propagated to Redis replicas.
#[derive(Clone, Copy, Debug)]
pub(super) enum Strategy {
    /// As the full values of the modified keys.
    Values,
    /// Unchanged, after deleting any of its keys that have expired.
    Verbatim,
    /// Unchanged. Its effect does not depend on the previous values of its keys.
    BlindWrite,
    /// Unchanged, but after the enclosing transaction, because older servers reject it.
    Deferred,
    /// As other commands, which this function produces from the arguments.
    Rewritten(fn(&mut WriteCx<'_>, &Args<'_>)),
    /// As other commands, which this function produces from the arguments and the encoded reply.
    FromReply(fn(&mut WriteCx<'_>, &Args<'_>, &[u8])),
    /// As the complete set of function libraries.
    Functions,
    /// Not propagated, because it affects only the shard's own state.
    Skip,
}

impl Strategy {
    pub(super) fn for_command(command: &Command, args: &Args<'_>) -> Strategy {
        match command.spec.group {
            Group::Stream => for_stream_command(command.spec.name),
            Group::Scripting | Group::Server => for_server_command(command.spec.name, args),
            _ => for_data_command(command.spec.name, args),
        }
    }

    /// Returns whether expired keys must be deleted on the Redis replica before the command.
    pub(super) fn needs_expired_deleted(self) -> bool {
        matches!(self, Strategy::Verbatim | Strategy::Deferred) || self.is_rewritten()
    }

    pub(super) fn is_rewritten(self) -> bool {
        matches!(self, Strategy::Rewritten(_) | Strategy::FromReply(_))
    }
}

fn for_data_command(name: &str, args: &Args<'_>) -> Strategy {
    match name {
        _ if args.is_keyword(0, "bless") => Strategy::Deferred,
        "set" if args.len() == 3 => Strategy::BlindWrite,
        "del" | "unlink" | "flushall" | "flushdb" | "mset" => Strategy::BlindWrite,
        "incr" | "incrby" | "decr" | "decrby" | "append" | "setbit" | "setnx" | "setrange"
        | "bitfield" | "msetnx" | "pfadd" | "hset" | "hdel" | "hincrby" | "hmset" | "hsetnx"
        | "lpush" | "rpush" | "lpop" | "rpop" | "lpushx" | "rpushx" | "linsert" | "lrem"
        | "lset" | "ltrim" | "lmove" | "rpoplpush" | "sadd" | "srem" | "smove" | "zadd"
        | "zrem" | "zincrby" | "zpopmax" | "zpopmin" | "zremrangebyrank" | "geoadd" => {
            Strategy::Verbatim
        }
        "rename" | "renamenx" => Strategy::Rewritten(key_moves::rename),
        "move" => Strategy::Rewritten(key_moves::move_key),
        "copy" => Strategy::Rewritten(key_moves::copy),
        "swapdb" => Strategy::Rewritten(key_moves::swapdb),
        "zremrangebylex" => Strategy::Rewritten(elements::zremrangebylex),
        "zremrangebyscore" => Strategy::Rewritten(elements::zremrangebyscore),
        "expire" | "expireat" | "pexpire" | "pexpireat" | "persist" | "getex" => {
            Strategy::Rewritten(values::propagate_key_expiry)
        }
        "blpop" | "brpop" | "bzpopmax" | "bzpopmin" => Strategy::Rewritten(elements::blocking_pop),
        "lmpop" | "zmpop" | "blmpop" | "bzmpop" => Strategy::FromReply(elements::multi_pop),
        "blmove" | "brpoplpush" => Strategy::Rewritten(elements::blocking_move),
        "lmovem" | "blmovem" => Strategy::FromReply(elements::lmovem),
        "spop" => Strategy::FromReply(elements::spop),
        "hincrbyfloat" => Strategy::FromReply(elements::hincrbyfloat),
        "hsetex" | "hgetex" | "hgetdel" | "hexpire" | "hexpireat" | "hpexpire" | "hpexpireat"
        | "hpersist" => Strategy::Rewritten(elements::hash_field_command),
        "saddex" | "sexpire" | "sexpireat" | "spexpire" | "spexpireat" | "spersist" => {
            Strategy::Rewritten(elements::set_member_command)
        }
        _ => Strategy::Values,
    }
}

fn for_stream_command(name: &str) -> Strategy {
    match name {
        "xadd" => Strategy::FromReply(streams::xadd),
        "xtrim" => Strategy::Rewritten(streams::xtrim),
        "xreadgroup" | "xclaim" | "xautoclaim" => Strategy::Rewritten(streams::pending_deliveries),
        "xdelex" | "xackdel" => Strategy::Rewritten(streams::entry_deletions),
        // Subcommands of XGROUP.
        "create" | "setid" => Strategy::Rewritten(streams::xgroup_position),
        "createconsumer" | "delconsumer" | "destroy" | "xack" | "xdel" | "xsetid" => {
            Strategy::Verbatim
        }
        // Added in Redis 8.6 and 8.8.
        "xcfgset" | "xidmprecord" | "xnack" => Strategy::Deferred,
        _ => Strategy::Values,
    }
}

fn for_server_command(name: &str, args: &Args<'_>) -> Strategy {
    match name {
        "quoris.function" | "quoris.libraries" => Strategy::Functions,
        _ if args.is_keyword(0, "function") => Strategy::Functions,
        _ if args.is_keyword(0, "script") || name.starts_with("quoris.") => Strategy::Skip,
        _ => for_data_command(name, args),
    }
}
