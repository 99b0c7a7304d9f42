//! How each command runs when its keys are on several shards.

use quoris_engine::commands::{blocking, streams};
use quoris_engine::spec::{Flags, Group};
use quoris_engine::{Args, Command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// All its keys are on one shard, which runs it unchanged.
    Whole,
    /// Each shard runs it for its own keys.
    Split(Merge),
    /// Small reads determine the commands for the shards.
    Inspect(Inspection),
    /// The gateway runs it on copies of its keys.
    Copy,
    /// A message, which joins the home's part.
    Publish,
}

/// How the replies for subsets of the keys become one. An error replaces all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Merge {
    /// They are equal, or only the first matters.
    First,
    Sum,
    /// Arrays with one element per key.
    ByKey,
    /// One reply per key, which is null or has one stream.
    Streams,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inspection {
    /// Pops from the first key that exists.
    Pop,
    MoveElement {
        from_left: bool,
        to_left: bool,
    },
    MoveMember,
    /// Sets its keys if all or none of them exist.
    SetIf {
        exists: bool,
    },
    ReadGroup,
}

/// Returns the method of a command that can have several keys, or `None` if it has none declared.
/// A malformed request is copied, so that the ordinary handler produces its error.
pub(super) fn declared(command: &Command, args: &Args<'_>, key_count: usize) -> Option<Method> {
    use Inspection::{MoveMember, Pop, ReadGroup, SetIf};
    use Method::{Copy, Inspect, Split};
    let has_option = |name| args.find_keyword(2 + 2 * key_count, name).is_some();
    Some(match command.spec.name {
        "mset" | "msetnx" if args.len().is_multiple_of(2) => Copy,
        "xread" | "xreadgroup" if streams::parse_stream_read(args).is_none() => Copy,
        _ if has_invalid_timeout(command, args) => Copy,
        "mget" => Split(Merge::ByKey),
        "del" | "unlink" | "exists" | "touch" => Split(Merge::Sum),
        "xread" => Split(Merge::Streams),
        "msetex" if has_option("xx") => Inspect(SetIf { exists: true }),
        "msetex" if has_option("nx") => Inspect(SetIf { exists: false }),
        "mset" | "msetex" => Split(Merge::First),
        "msetnx" => Inspect(SetIf { exists: false }),
        "blpop" | "brpop" | "lmpop" | "blmpop" | "bzpopmin" | "bzpopmax" | "zmpop" | "bzmpop" => {
            Inspect(Pop)
        }
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => {
            parse_move(command, args).map_or(Copy, Inspect)
        }
        "smove" => Inspect(MoveMember),
        "xreadgroup" => Inspect(ReadGroup),
        "bitop" | "blmovem" | "copy" | "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall"
        | "fcall_ro" | "georadius" | "georadiusbymember" | "geosearchstore" | "lcs" | "lmovem"
        | "move" | "pfcount" | "pfmerge" | "rename" | "renamenx" | "restore-chunks" | "sdiff"
        | "sdiffcard" | "sdiffstore" | "sinter" | "sintercard" | "sinterstore" | "sort"
        | "sort_ro" | "sunion" | "sunioncard" | "sunionstore" | "zdiff" | "zdiffstore"
        | "zinter" | "zintercard" | "zinterstore" | "zrangestore" | "zunion" | "zunionstore" => {
            Copy
        }
        _ => return None,
    })
}

/// Merged pops rely on each other's success. A timeout that could be out of range at the shard's
/// time therefore counts as invalid too.
fn has_invalid_timeout(Command { spec, .. }: &Command, args: &Args<'_>) -> bool {
    let parse = || blocking::parse_timeout(args.get(blocking::timeout_index(spec, args)), 1 << 62);
    spec.flags.has(Flags::BLOCKING) && spec.group != Group::Stream && parse().is_err()
}

fn parse_move(command: &Command, args: &Args<'_>) -> Option<Inspection> {
    let is_left = |index, default| match &*args.keyword(index) {
        _ if command.spec.name.ends_with("rpoplpush") => Some(default),
        b"left" => Some(true),
        b"right" => Some(false),
        _ => None,
    };
    Some(Inspection::MoveElement { from_left: is_left(3, false)?, to_left: is_left(4, true)? })
}

#[cfg(test)]
mod tests {
    use quoris_engine::commands::FAMILIES;
    use quoris_engine::spec::{FindKeys, KeySpec};
    use quoris_resp::Span;

    use super::*;

    #[test]
    fn every_command_with_several_keys_declares_a_method() {
        let args = Args::new(b"1", &[Span { start: 0, len: 1 }; 7]);
        let lacks_method = |command: &&Command| match command.spec.key_specs {
            [None | Some(KeySpec { find: FindKeys::Range { last: 0, .. }, .. }), None, None] => {
                false
            }
            _ => !command.spec.flags.has(Flags::INTERNAL) && declared(command, &args, 2).is_none(),
        };
        let missing = FAMILIES.iter().copied().flatten().filter(lacks_method);
        assert_eq!(missing.map(|it| it.spec.name).collect::<Vec<_>>(), [""; 0]);
    }
}
