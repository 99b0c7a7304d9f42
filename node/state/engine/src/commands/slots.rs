//! Internal commands that leaders propose for slot migration ([`crate::keyspace::migration`]) and for colocation
//! rules ([`Placement`](crate::keyspace::Placement)).
//!
//! `job` and `attempt` identify one attempt of a migration job. A "staged" slot is being imported
//! and is not yet served to clients.

use quoris_resp::Writer;
use quoris_types::colocation::Colocation;
use quoris_types::version::SHARDING;

use crate::command::context::WriteCx;
use crate::command::effects::Effect;
use crate::command::spec::{Flags, Group, Spec, integer, string};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{CommandError, INVALID_SLOT, NOT_INTEGER, Result, SYNTAX};
use crate::keyspace::migration::{MigrationAttempt, SlotChange, SlotSet, import};

pub(super) const COMMANDS: &[Command] =
    &[CHANGE_SLOTS, IMPORT, SET_COLOCATION, RELOCATE, MOVE_KEYS];

const NOT_MOVING: CommandError = CommandError::fixed("ERR no keys are moving in this version");

const FLAGS: Flags = Flags::INTERNAL.or(Flags::NOSCRIPT);

/// `QUORIS.SLOTS change job attempt first-last [first-last …]`
///
/// Changes all slots atomically. Slots that this attempt has already changed are left as they are.
const CHANGE_SLOTS: Command = Command {
    spec: Spec::new(
        "quoris.slots",
        Group::Server,
        "0.1.0",
        "Changes the ownership state of slots.",
    )
    .args(&[string("change"), string("job"), integer("attempt"), string("range").multiple()])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, change_slots),
};

/// `QUORIS.IMPORT job attempt chunk`
const IMPORT: Command = Command {
    spec: Spec::new(
        "quoris.import",
        Group::Server,
        "0.1.0",
        "Imports a migration chunk into staged slots.",
    )
    .args(&[string("job"), integer("attempt"), string("chunk")])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, import_chunk),
};

/// `QUORIS.COLOCATION record`
///
/// An older version than the current one is ignored.
const SET_COLOCATION: Command = Command {
    spec: Spec::new("quoris.colocation", Group::Server, "0.1.0", "Replaces the colocation rules.")
        .args(&[string("record")])
        .flags(FLAGS),
    run: Run::Write(Propagation::Skip, set_colocation),
};

/// `QUORIS.RELOCATE end`
const RELOCATE: Command = Command {
    spec: Spec::new(
        "quoris.relocate",
        Group::Server,
        "0.1.0",
        "Relocates the keys of some tables.",
    )
    .args(&[integer("end")])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, relocate),
};

/// `QUORIS.MOVE-KEYS version chunk`
///
/// Stores or deletes the keys of a migration chunk, without events. Fails unless keys are moving in
/// this version of the colocation rules, because clients may have changed them since.
const MOVE_KEYS: Command = Command {
    spec: Spec::new(
        "quoris.move-keys",
        Group::Server,
        "0.1.0",
        "Stores or deletes keys whose colocation rule has changed.",
    )
    .args(&[integer("version"), string("chunk")])
    .flags(FLAGS)
    .min_engine_version(SHARDING),
    run: Run::Write(Propagation::Skip, move_keys),
};

fn change_slots(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let change = SlotChange::parse(args.get(1)).ok_or(SYNTAX)?;
    let attempt = MigrationAttempt::parse(args.get(2), args.get(3)).ok_or(NOT_INTEGER)?;
    let mut slots = SlotSet::default();
    for arg in args.from(4) {
        let range = core::str::from_utf8(arg).ok().and_then(|arg| slots.add_range(arg));
        range.ok_or(INVALID_SLOT)?;
    }
    if cx.keyspace_mut().change_slots(change, attempt, &slots)? {
        cx.effects.list.push(Effect::Slots);
        // Keys were added or removed without being propagated to Redis replicas.
        cx.effects.switch_replication(None);
    }
    reply.ok();
    Ok(())
}

fn import_chunk(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let attempt = MigrationAttempt::parse(args.get(1), args.get(2)).ok_or(NOT_INTEGER)?;
    let clock = cx.clock();
    let record_count = import(cx.keyspace, cx.settings, clock, Some(attempt), args.get(3))?;
    reply.count(record_count);
    Ok(())
}

fn set_colocation(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let record = core::str::from_utf8(args.get(1)).ok().and_then(|text| text.parse().ok());
    let colocation: Colocation = record.ok_or(SYNTAX)?;
    if colocation.version >= cx.keyspace.colocation().version {
        let was_moving = cx.keyspace.colocation().moving().is_some();
        cx.keyspace_mut().set_colocation(colocation)?;
        if was_moving {
            // The moves were not propagated to Redis replicas.
            cx.effects.switch_replication(None);
        }
        cx.effects.list.push(Effect::Colocation);
    }
    reply.ok();
    Ok(())
}

fn relocate(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if cx.keyspace_mut().relocate(options::bounded(args.get(1), .., NOT_INTEGER)?) {
        cx.effects.list.push(Effect::Colocation);
    }
    reply.ok();
    Ok(())
}

fn move_keys(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let version: u64 = options::bounded(args.get(1), .., NOT_INTEGER)?;
    let (colocation, clock) = (cx.keyspace.colocation(), cx.clock());
    if colocation.moving().is_none() || colocation.version != version {
        return Err(NOT_MOVING);
    }
    reply.count(import(cx.keyspace, cx.settings, clock, None, args.get(2))?);
    Ok(())
}
