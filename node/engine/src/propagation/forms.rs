//! The form in which each command is told.
//!
//! A command that is not here is told by the values of the keys that it has touched. That suits those
//! that write a whole key anyway.

use super::{elements, places, streams, values};
use crate::command::{Args, Command};
use crate::commands::options::is;
use crate::context::WriteCx;
use crate::spec::Group;

/// Tells what a command has done, of which there are the arguments and the reply.
type Rewrite = fn(&mut WriteCx<'_>, &Args<'_>, &[u8]);

/// How replicas are told of a command that has changed something.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// By the values of the keys that it has touched.
    Values,
    /// As it was asked: it does the same there.
    AsAsked,
    /// The same, whatever its keys have held.
    Blindly,
    /// As it was asked, to those who know it.
    Late,
    /// In other words.
    Rewritten(Rewrite),
    /// It changes nothing itself, but calls others that may.
    Calls,
    /// By all functions that there are.
    Functions,
    /// Not at all: it concerns the shard.
    Nothing,
}

impl Form {
    /// The form of a request.
    pub(super) fn of(command: &Command, args: &Args<'_>) -> Form {
        match command.spec.group {
            Group::Stream => of_stream(command.spec.name),
            Group::Scripting | Group::Server => of_shard(command.spec.name, args),
            _ => of_data(command.spec.name, args),
        }
    }

    /// Whether it does something else if a key has expired that is still there.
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
        // Of Redis 8.6 and 8.8.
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
