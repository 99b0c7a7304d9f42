//! Internal commands that keep a shard's function libraries in sync with the rest of the cluster.
//!
//! The topology group stores the "cluster-wide record", a versioned set of library sources, and
//! each shard leader proposes new versions to its own log. Clients send `FUNCTION LOAD` and
//! `FUNCTION DELETE` to every shard, so a change can reach a shard through the record before the
//! client's own request does.

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::Effect;
use crate::command::functions::Manifest;
use crate::command::spec::{Flags, Group, Spec, integer, one_of, string, token};
use crate::command::{Args, Command, Run};
use crate::command::{Propagation, options};
use crate::error::{NOT_INTEGER, Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[SYNC_LIBRARIES, MARK_REQUESTED];

const FLAGS: Flags = Flags::INTERNAL.or(Flags::NOSCRIPT);

/// `QUORIS.LIBRARIES version <OURS | THEIRS> manifest [source ...]`
///
/// `OURS` means that this version of the record originated in this shard, and `THEIRS` that it
/// originated in another.
const SYNC_LIBRARIES: Command = Command {
    spec: Spec::new(
        "quoris.libraries",
        Group::Scripting,
        "0.1.0",
        "Replaces the shard's function libraries with the cluster-wide record.",
    )
    .args(&[
        integer("version"),
        one_of("origin", &[token("ours", "OURS"), token("theirs", "THEIRS")]),
        string("manifest"),
        string("source").optional().multiple(),
    ])
    .flags(FLAGS),
    run: Run::Write(Propagation::Functions, sync_libraries),
};

/// `QUORIS.ACK-LIBRARIES name [name ...]`
///
/// Records that a client has now sent this shard the load or delete of the named libraries, which
/// the shard had already applied from the record.
const MARK_REQUESTED: Command = Command {
    spec: Spec::new(
        "quoris.ack-libraries",
        Group::Scripting,
        "0.1.0",
        "Records that a client repeated a library change that came from another shard.",
    )
    .args(&[string("name").multiple()])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, mark_requested),
};

fn sync_libraries(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let version = options::bounded(&args[1], .., NOT_INTEGER)?;
    let is_local_origin = match &*args.keyword(2) {
        b"ours" => true,
        b"theirs" => false,
        _ => return Err(SYNTAX),
    };
    let (functions, mut manifest) = (&mut cx.scripting.functions, Manifest::decode(&args[3])?);
    if functions.sync_to_version(version, is_local_origin, args.from(4), &mut manifest)? {
        cx.effects.list.push(Effect::Functions);
    }
    reply.ok();
    Ok(())
}

fn mark_requested(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    cx.scripting.functions.mark_requested(args.from(1));
    cx.effects.list.push(Effect::Functions);
    reply.ok();
    Ok(())
}
