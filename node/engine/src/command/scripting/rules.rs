//! Which commands a script may call, on which keys.

use quoris_types::Slot;

use crate::command::context::ReadCx;
use crate::command::spec::Flags;
use crate::command::{Args, Command, CommandTable, Run, find_subcommand};
use crate::error::{CommandError, RULE_CHANGING, Result};
use crate::settings::Settings;

use self::rejections::{NOT_ALLOWED, UNKNOWN_COMMAND, WRONG_ARITY};

/// Redis's errors for commands that a script cannot call.
pub mod rejections {
    use crate::error::CommandError;

    pub const UNKNOWN_COMMAND: CommandError =
        CommandError::fixed("ERR Unknown Redis command called from script");
    pub const WRONG_ARITY: CommandError =
        CommandError::fixed("ERR Wrong number of args calling Redis command from script");
    pub const NOT_ALLOWED: CommandError =
        CommandError::fixed("ERR This Redis command is not allowed from script");
}

pub(crate) const NO_WRITES: CommandError =
    CommandError::fixed("ERR Write commands are not allowed from read-only scripts.");
const OTHER_SLOT: CommandError =
    CommandError::fixed("ERR Script attempted to access keys that do not hash to the same slot");
const NOT_LOCAL: CommandError =
    CommandError::fixed("ERR Script attempted to access a non local key in a cluster node");
const OTHER_SHARDS: CommandError = CommandError::fixed(
    "CROSSSLOT Script attempted to run a command that concerns the keys of several shards",
);
/// A script tried to write on a node that is not the leader.
pub(crate) const READ_ONLY_REPLICA: CommandError =
    CommandError::fixed("READONLY You can't write against a read only replica.");
/// The error of a write that `min-replicas-to-write` forbids.
pub const NO_REPLICAS: CommandError =
    CommandError::fixed("NOREPLICAS Not enough good replicas to write.");

/// Node commands that scripts may call.
const ALLOWED_NODE_COMMANDS: &[&str] =
    &["cluster", "command", "info", "lastsave", "lolwut", "memory", "pubsub", "slowlog"];

/// Node commands that scripts may not call, except for their `HELP` subcommands.
const DENIED_NODE_COMMANDS: &[&str] = &[
    "acl",
    "auth",
    "bgrewriteaof",
    "bgsave",
    "client",
    "config",
    "debug",
    "discard",
    "exec",
    "failover",
    "hello",
    "latency",
    "migrate",
    "module",
    "monitor",
    "multi",
    "psubscribe",
    "psync",
    "punsubscribe",
    "quit",
    "replconf",
    "replicaof",
    "reset",
    "role",
    "save",
    "shutdown",
    "slaveof",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "sync",
    "unsubscribe",
    "unwatch",
    "watch",
];

/// Resolves a script's call to an engine command, or to `None` if the node must execute it.
///
/// # Errors
/// Returns Redis's error for an unknown or denied command, or a wrong number of arguments.
pub(super) fn resolve_call(
    table: &CommandTable,
    settings: &Settings,
    args: &Args<'_>,
) -> Result<Option<&'static Command>> {
    let Some((_, command)) = table.find(&args[0]) else {
        return resolve_node_command(settings, args);
    };
    let command = match command.run {
        Run::Container(subcommands) => {
            let arg = args.try_get(1).ok_or(WRONG_ARITY)?;
            find_subcommand(subcommands, arg).ok_or(UNKNOWN_COMMAND)?
        }
        _ => command,
    };
    let flags = command.spec.flags;
    if flags.has(Flags::INTERNAL) {
        return Err(UNKNOWN_COMMAND);
    }
    if !command.spec.accepts(args.len()) {
        return Err(WRONG_ARITY);
    }
    if flags.has(Flags::NOSCRIPT) && !settings.allow_denied_script_commands
        || matches!(command.run, Run::Node | Run::Container(_) | Run::Script(_))
    {
        return Err(NOT_ALLOWED);
    }
    Ok(Some(command))
}

fn resolve_node_command(settings: &Settings, args: &Args<'_>) -> Result<Option<&'static Command>> {
    let is_in = |names: &[&str]| names.iter().any(|name| args.is_keyword(0, name));
    let asks_for_help = || args.is_keyword(1, "help");
    if is_in(ALLOWED_NODE_COMMANDS) {
        Ok(None)
    } else if is_in(DENIED_NODE_COMMANDS) {
        if settings.allow_denied_script_commands || asks_for_help() {
            Ok(None)
        } else {
            Err(NOT_ALLOWED)
        }
    } else {
        Err(UNKNOWN_COMMAND)
    }
}

/// Restricts a script to the slot of its declared keys.
///
/// With a single shard, every key is local and there is no restriction. With several, the shard's
/// log does not record which slots it owns. The request was routed here by the slot of its declared
/// keys, so that is the only slot the script may access.
#[derive(Clone, Copy)]
pub(super) struct SlotRestriction {
    /// The slot of the declared keys, if there are several shards.
    declared: Option<Slot>,
    /// The declared keys are blocked, so the script was dispatched before that. The change of their
    /// colocation rule waits for it.
    precedes_rule_change: bool,
}

impl SlotRestriction {
    /// In a colocated database, a script without declared keys was routed by the database's slot.
    pub(super) fn new<'a>(cx: &ReadCx<'_>, mut keys: impl Iterator<Item = &'a [u8]>) -> Self {
        if !cx.settings.multi_shard {
            return SlotRestriction { declared: None, precedes_rule_change: false };
        }
        let (placement, first) = (cx.keyspace.placement(), keys.next());
        let declared = match first {
            Some(key) => Some(placement.colocation().slot_of(cx.db, key)),
            None => placement.colocation().database_slot(cx.db),
        };
        SlotRestriction {
            declared,
            precedes_rule_change: placement.is_blocked(cx.db, first.unwrap_or_default()),
        }
    }

    /// # Errors
    /// Returns Redis's error if a key is outside the declared slot, and `TRYAGAIN` if its
    /// colocation rule is being changed.
    pub(super) fn check(
        self,
        cx: &ReadCx<'_>,
        command: &'static Command,
        args: &Args<'_>,
    ) -> Result {
        if !cx.settings.multi_shard {
            return Ok(());
        }
        let placement = cx.keyspace.placement();
        for key in command.key_indexes(args).into_iter().map(|index| args.get(index)) {
            match self.declared {
                None => return Err(NOT_LOCAL),
                Some(slot) if slot != placement.colocation().slot_of(cx.db, key) => {
                    return Err(OTHER_SLOT);
                }
                Some(_) if placement.is_blocked(cx.db, key) && !self.precedes_rule_change => {
                    return Err(RULE_CHANGING);
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Refuses a command that would cover only this shard's part of a database.
    pub(super) fn check_keyless(
        self,
        cx: &ReadCx<'_>,
        command: &Command,
        args: &Args<'_>,
    ) -> Result {
        let colocation = cx.keyspace.colocation();
        let slot = match command.spec.name {
            // A prefix has no wildcards, so its rule covers every match.
            "keys" => colocation.colocated_slot(cx.db, args.get(1)),
            _ if command.spec.concerns_database() => colocation.database_slot(cx.db),
            _ if command.spec.concerns_several_databases() => None,
            _ => return Ok(()),
        };
        if slot.is_some() && slot == self.declared { Ok(()) } else { Err(OTHER_SHARDS) }
    }
}
