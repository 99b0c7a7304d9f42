//! Selects how each command is propagated.
//!
//! A command that is not listed here is propagated as the full values of the keys it modified. That
//! suits commands that write a whole key anyway.

use super::{elements, places, streams, values};
use crate::command::{Args, Command};
use crate::commands::options::is;
use crate::context::WriteCx;
use crate::spec::Group;

/// Propagates a command's effect, given its arguments and its encoded reply.
type Rewrite = fn(&mut WriteCx<'_>, &Args<'_>, &[u8]);

/// How a command that changed data is propagated to Redis replicas.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// As the full values of the modified keys.
    Values,
    /// Unchanged, after deleting any of its keys that have expired.
    AsAsked,
    /// Unchanged. Its effect does not depend on the previous values of its keys.
    Blindly,
    /// Unchanged, but after the enclosing transaction, because older servers reject it.
    Late,
    /// As other commands, produced by this function.
    Rewritten(Rewrite),
    /// As the commands that the script calls, in one transaction.
    Calls,
    /// As the complete set of function libraries.
    Functions,
    /// Not propagated, because it affects only the shard's own state.
    Nothing,
}

impl Form {
    pub(super) fn of(command: &Command, args: &Args<'_>) -> Form {
        match command.spec.group {
            Group::Stream => of_stream(command.spec.name),
            Group::Scripting | Group::Server => of_shard(command.spec.name, args),
            _ => of_data(command.spec.name, args),
        }
    }

    /// Returns whether expired keys must be deleted on the Redis replica before the command.
    pub(super) fn needs_keys(self) -> bool {
        matches!(self, Form::AsAsked | Form::Late | Form::Rewritten(_))
    }
}

fn of_data(name: &str, args: &Args<'_>) -> Form {
    match name {
        _ if is(args.get(0), "bless") => Form::Late,
        "set" if args.len() == 3 => Form::Blindly,
        "del" | "unlink" | "flushall" | "flushdb" | "mset" => Form::Blindly,
        "incr" | "incrby" | "decr" | "decrby" | "append" | "setbit" | "setnx" | "setrange"
        | "bitfield" | "msetnx" | "pfadd" | "hset" | "hdel" | "hincrby" | "hmset" | "hsetnx"
        | "lpush" | "rpush" | "lpop" | "rpop" | "lpushx" | "rpushx" | "linsert" | "lrem"
        | "lset" | "ltrim" | "lmove" | "rpoplpush" | "sadd" | "srem" | "smove" | "zadd"
        | "zrem" | "zincrby" | "zpopmax" | "zpopmin" | "zremrangebylex" | "zremrangebyrank"
        | "geoadd" => Form::AsAsked,
        "rename" | "renamenx" => Form::Rewritten(places::renamed),
        "move" => Form::Rewritten(places::moved),
        "copy" => Form::Rewritten(places::copied),
        "swapdb" => Form::Rewritten(places::exchanged),
        "zremrangebyscore" => Form::Rewritten(elements::removed_by_score),
        "expire" | "expireat" | "pexpire" | "pexpireat" | "persist" | "getex" => {
            Form::Rewritten(values::deadline)
        }
        "blpop" | "brpop" | "bzpopmax" | "bzpopmin" => Form::Rewritten(elements::popped_from_one),
        "lmpop" | "zmpop" | "blmpop" | "bzmpop" => Form::Rewritten(elements::popped_from_first),
        "blmove" | "brpoplpush" => Form::Rewritten(elements::moved),
        "lmovem" | "blmovem" => Form::Rewritten(elements::moved_many),
        "spop" => Form::Rewritten(elements::drawn),
        "hincrbyfloat" => Form::Rewritten(elements::field_increased),
        "hsetex" | "hgetex" | "hgetdel" | "hexpire" | "hexpireat" | "hpexpire" | "hpexpireat"
        | "hpersist" => Form::Rewritten(elements::fields),
        "saddex" | "sexpire" | "sexpireat" | "spexpire" | "spexpireat" | "spersist" => {
            Form::Rewritten(elements::members)
        }
        _ => Form::Values,
    }
}

fn of_stream(name: &str) -> Form {
    match name {
        "xadd" => Form::Rewritten(streams::added),
        "xtrim" => Form::Rewritten(streams::trimmed),
        "xreadgroup" | "xclaim" | "xautoclaim" => Form::Rewritten(streams::delivered),
        "xdelex" | "xackdel" => Form::Rewritten(streams::removed),
        // Subcommands of XGROUP.
        "create" | "setid" => Form::Rewritten(streams::positioned),
        "createconsumer" | "delconsumer" | "destroy" | "xack" | "xdel" | "xsetid" => Form::AsAsked,
        // Added in Redis 8.6 and 8.8.
        "xcfgset" | "xidmprecord" | "xnack" => Form::Late,
        _ => Form::Values,
    }
}

fn of_shard(name: &str, args: &Args<'_>) -> Form {
    match name {
        "eval" | "evalsha" | "fcall" => Form::Calls,
        "quoris.functions" => Form::Functions,
        _ if is(args.get(0), "function") => Form::Functions,
        _ if is(args.get(0), "script") || name.starts_with("quoris.") => Form::Nothing,
        _ => of_data(name, args),
    }
}
