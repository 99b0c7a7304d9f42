//! Which commands a script may call, on which keys.

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Cell;

use quoris_types::Slot;
use quoris_types::colocation::PREFIX_BYTES_MAX;

use super::ScriptHooks;
use crate::command::context::ReadCx;
use crate::command::copies::{Copies, reads_all_shards};
use crate::command::spec::{Arg, ArgKind, Flags, Traits};
use crate::command::{Args, Command, Run, find_subcommand};
use crate::commands::check_sort_pattern_slots;
use crate::error::{CommandError, RULE_CHANGING, Result};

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
pub(crate) const WRITE_SCRIPT_IN_RO_COMMAND: CommandError =
    CommandError::fixed("ERR Can not execute a script with write flag using *_ro command.");
const OTHER_SLOT: CommandError =
    CommandError::fixed("ERR Script attempted to access keys that do not hash to the same slot");
const UNDECLARED_KEY: CommandError = CommandError::fixed(
    "CROSSSLOT Script with keys of different slots attempted to access an undeclared key",
);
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

/// Resolves a script's call to an engine command, or to `None` if the node must execute it.
///
/// # Errors
/// Returns Redis's error for an unknown or denied command, or a wrong number of arguments. Fails
/// too if the command is newer than `engine_version`.
pub(super) fn resolve_call(
    cx: &ReadCx<'_>,
    engine_version: u32,
    args: &Args<'_>,
) -> Result<Option<&'static Command>> {
    let Some((_, command)) = cx.table.find(&args[0]) else {
        return check_node_command(cx, args).map(|()| None);
    };
    let command = match command.run {
        Run::Container(subcommands) => {
            let arg = args.try_get(1).ok_or(WRONG_ARITY)?;
            find_subcommand(subcommands, arg).ok_or(UNKNOWN_COMMAND)?
        }
        _ => command,
    };
    if command.spec.flags.has(Flags::INTERNAL) {
        return Err(UNKNOWN_COMMAND);
    }
    if !command.spec.accepts(args.len()) {
        return Err(WRONG_ARITY);
    }
    if is_denied(cx, command)
        || matches!(command.run, Run::Node | Run::Container(_) | Run::Script(_))
    {
        return Err(NOT_ALLOWED);
    }
    command.check_version(engine_version)?;
    Ok(Some(command))
}

/// The node checks the arity, and reports an unknown subcommand.
fn check_node_command(cx: &ReadCx<'_>, args: &Args<'_>) -> Result {
    let catalog = cx.scripting.catalog();
    catalog.table().find(&args[0]).ok_or(UNKNOWN_COMMAND)?;
    let entry = catalog.find(args).map(|(number, _)| catalog.entries()[usize::from(number)]);
    if entry.is_some_and(|entry| is_denied(cx, entry.command)) { Err(NOT_ALLOWED) } else { Ok(()) }
}

fn is_denied(cx: &ReadCx<'_>, Command { spec, .. }: &Command) -> bool {
    (spec.flags.has(Flags::NOSCRIPT) || spec.traits.has(Traits::NOT_IN_SCRIPTS))
        && !cx.settings.allow_denied_script_commands
}

/// Restricts a script to the slot of its declared keys.
///
/// With a single shard, every key is local and there is no restriction. With several, the shard's
/// log does not record which slots it owns. The request was routed here by the slot of its declared
/// keys, so that is the only slot the script may access. If they have different slots, which only
/// the standalone port allows, it may access only those keys.
///
/// A standalone client's script that needs more is *withdrawn*: its request is undone, and runs again
/// on [copies](Copies), where it may access any key. What is refused there too is reported to the node.
/// A single shard reports both cases, so that an operator learns of them before adding a second one.
#[derive(Default)]
pub(super) struct SlotRestriction {
    /// The slot of the declared keys.
    declared: Option<Slot>,
    /// The database and the declared keys, if no others are accessible.
    only_keys: Option<(u16, BTreeSet<Vec<u8>>)>,
    /// The declared keys are blocked, so the script was dispatched before that. The change of their
    /// colocation rule waits for it.
    precedes_rule_change: bool,
    /// False on a single shard once there is nothing more to report.
    is_checked: Cell<bool>,
    standalone: Option<StandaloneScript>,
    /// It needs a transaction across shards. On a single shard it then continues.
    spans_shards: Cell<bool>,
    is_multi_shard: bool,
}

/// The context for reporting a call outside the declared slot.
struct StandaloneScript {
    hooks: Rc<dyn ScriptHooks>,
    db: u16,
    /// The start of the first declared key; empty if there is none.
    prefix: Vec<u8>,
}

/// A call that several shards do not allow.
struct Violation<'a> {
    error: CommandError,
    /// The key outside the declared slot; empty if the call does not name it.
    key: &'a [u8],
}

impl SlotRestriction {
    /// In a colocated database, a script without declared keys was routed by the database's slot.
    pub(super) fn new<'a>(
        cx: &ReadCx<'_>,
        keys: impl Iterator<Item = &'a [u8]> + Clone,
        hooks: Option<&Rc<dyn ScriptHooks>>,
    ) -> Self {
        let hooks = hooks.filter(|hooks| hooks.has_standalone_client());
        if !cx.settings.multi_shard && hooks.is_none() {
            return SlotRestriction::default();
        }
        let (placement, first) = (cx.keyspace.placement(), keys.clone().next());
        let declared = match first {
            Some(key) => Some(placement.colocation().slot_of(cx.db, key)),
            None => placement.colocation().database_slot(cx.db),
        };
        let first = first.unwrap_or_default();
        let is_outside = |key| declared != Some(placement.colocation().slot_of(cx.db, key));
        let outside = keys.clone().skip(1).find(|key| is_outside(key));
        let (has_several_slots, is_multi_shard) = (outside.is_some(), cx.settings.multi_shard);
        if let Some((hooks, key)) = hooks.zip(outside).filter(|_| !is_multi_shard) {
            hooks.on_cross_slot_script(cx.db, [first, key]);
        }
        let is_cross_slot = cx.scripting.copies.is_some() || has_several_slots;
        // If only its transaction spans shards, the rule must cover keys that are not known here.
        let prefix = if is_cross_slot == has_several_slots { first } else { b"" };
        SlotRestriction {
            declared,
            only_keys: is_cross_slot.then(|| (cx.db, keys.map(<[u8]>::to_vec).collect())),
            precedes_rule_change: placement.is_blocked(cx.db, first),
            is_checked: Cell::new(true),
            spans_shards: Cell::new(has_several_slots && !is_multi_shard),
            is_multi_shard,
            standalone: hooks.map(|hooks| StandaloneScript {
                hooks: Rc::clone(hooks),
                db: cx.db,
                prefix: prefix[..prefix.len().min(PREFIX_BYTES_MAX)].to_vec(),
            }),
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_multi_shard && self.spans_shards.get()
    }

    /// # Errors
    /// With several shards, returns Redis's error if a key is outside the declared slot, and
    /// `TRYAGAIN` if its colocation rule is being changed. The script may also have been withdrawn.
    pub(super) fn check(&self, cx: &ReadCx<'_>, command: &Command, args: &Args<'_>) -> Result {
        let runs_on_copies = || {
            (self.standalone.is_some() || cx.scripting.copies.is_some())
                && (!command.has_unnamed_keys(args) || reads_all_shards(command, args).is_some())
        };
        let spans_shards = self.spans_shards.get() || cx.scripting.copies.is_some();
        if !self.is_checked.get() || spans_shards && runs_on_copies() {
            return Ok(());
        }
        let withdraw = || {
            let control = cx.scripting.control.as_ref().filter(|_| runs_on_copies());
            self.spans_shards.set(control.is_some_and(|it| it.withdraw()));
            self.spans_shards.get()
        };
        let Some(Violation { error, key }) = self.find_violation(cx, command, args) else {
            let is_blocked = |index, _| cx.keyspace.placement().is_blocked(cx.db, args.get(index));
            let must_wait = self.is_multi_shard
                && !self.precedes_rule_change
                && (command.find_key(args, is_blocked).is_some()
                    || command.covers_moving_keys(cx.keyspace.placement(), cx.db));
            return if must_wait {
                Err(RULE_CHANGING).inspect_err(|_| _ = withdraw())
            } else {
                Ok(())
            };
        };
        match &self.standalone {
            Some(_) if self.is_multi_shard && withdraw() => return Err(error),
            Some(script) if !self.is_multi_shard && runs_on_copies() => {
                script.hooks.on_cross_slot_script(cx.db, [&script.prefix, key]);
                self.spans_shards.set(true);
                return Ok(());
            }
            _ => {}
        }
        self.refuse(cx, command, args, Violation { error, key })
    }

    /// Like [`SlotRestriction::check`], for a command that sees only the keys of this node.
    pub(super) fn check_node_command(
        &self,
        cx: &ReadCx<'_>,
        command: &Command,
        args: &Args<'_>,
    ) -> Result {
        let is_checked = self.is_checked.get() && command.spec.accepts(args.len());
        let first_key = is_checked.then(|| command.find_key(args, |_, _| true)).flatten();
        let violation = first_key.and_then(|index| match cx.scripting.copies {
            Some(_) => Some(Violation { error: OTHER_SHARDS, key: args.get(index) }),
            None => self.find_violation(cx, command, args),
        });
        violation.map_or(Ok(()), |violation| self.refuse(cx, command, args, violation))
    }

    /// Counts the violation. A single shard then allows the command.
    fn refuse(
        &self,
        cx: &ReadCx<'_>,
        command: &Command,
        args: &Args<'_>,
        Violation { mut error, key }: Violation<'_>,
    ) -> Result {
        cx.scripting.copies.as_deref().map_or(Ok(()), Copies::decline_if_possible)?;
        // No rule covers several databases.
        if let Some(script) = self.standalone.as_ref().filter(|script| script.db == cx.db)
            && !command.spec.concerns_several_databases()
            && command.target_database(args).is_none_or(|db| db == cx.db)
        {
            error = script.hooks.on_cross_slot_call(cx.db, [&script.prefix, key], error);
            self.is_checked.set(self.is_multi_shard);
        }
        if self.is_multi_shard { Err(error) } else { Ok(()) }
    }

    fn find_violation<'a>(
        &self,
        cx: &ReadCx<'_>,
        command: &Command,
        args: &Args<'a>,
    ) -> Option<Violation<'a>> {
        let colocation = cx.keyspace.placement().colocation();
        let is_outside = |index, _| match &self.only_keys {
            Some((db, keys)) => *db != cx.db || !keys.contains(args.get(index)),
            None => self.declared != Some(colocation.slot_of(cx.db, args.get(index))),
        };
        if let Some(index) = command.find_key(args, is_outside) {
            let error = match self.declared {
                _ if self.only_keys.is_some() => UNDECLARED_KEY,
                Some(_) => OTHER_SLOT,
                None => NOT_LOCAL,
            };
            return Some(Violation { error, key: args.get(index) });
        }
        if self.only_keys.is_some()
            && (command.has_unnamed_keys(args) || command.target_database(args).is_some())
        {
            return Some(Violation { error: UNDECLARED_KEY, key: b"" });
        }
        if let Err(error) = check_sort_pattern_slots(colocation, cx.db, command, args) {
            return Some(Violation { error, key: b"" });
        }
        // A cluster client expects a command without keys to cover only this shard.
        self.standalone.as_ref()?;
        let (slot, key): (_, &[u8]) = match command.spec.args {
            // A prefix has no wildcards, so its rule covers every match.
            [Arg { kind: ArgKind::Pattern, .. }] if command.spec.concerns_database() => {
                (colocation.colocated_slot(cx.db, args.get(1)), args.get(1))
            }
            _ if command.spec.concerns_database() => (colocation.database_slot(cx.db), b""),
            _ if command.spec.concerns_several_databases() => (None, b""),
            _ => return None,
        };
        (slot.is_none() || slot != self.declared).then_some(Violation { error: OTHER_SHARDS, key })
    }
}
