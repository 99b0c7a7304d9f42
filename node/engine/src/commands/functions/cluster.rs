//! Internal commands that a shard leader proposes to synchronize the shard's function libraries
//! with the cluster-wide record.

use quoris_resp::Writer;

use crate::command::{Args, Command, Run};
use crate::commands::scripts::eval::with_host;
use crate::context::WriteCx;
use crate::effects::Effect;
use crate::error::{NOT_INTEGER, Result, SYNTAX};
use crate::spec::{Flags, Group, Spec, integer, one_of, string, token};

const FLAGS: Flags = Flags::INTERNAL.or(Flags::NOSCRIPT);

/// `QUORIS.FUNCTIONS version <OURS | THEIRS> [source ...]`
pub(super) const SYNC_LIBRARIES: Command = Command {
    spec: Spec::new(
        "quoris.functions",
        Group::Scripting,
        "0.1.0",
        "Replaces the shard's function libraries with the cluster-wide record.",
    )
    .args(&[
        integer("version"),
        one_of("origin", &[token("ours", "OURS"), token("theirs", "THEIRS")]),
        string("source").optional().multiple(),
    ])
    .flags(FLAGS),
    run: Run::Write(sync_libraries),
};

/// `QUORIS.ASKED name [name ...]`
pub(super) const MARK_REQUESTED: Command = Command {
    spec: Spec::new(
        "quoris.asked",
        Group::Scripting,
        "0.1.0",
        "Records that a client repeated a library change that came from another shard.",
    )
    .args(&[string("name").multiple()])
    .flags(FLAGS),
    run: Run::Write(mark_requested),
};

fn sync_libraries(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let version = quoris_resp::parse_i64(&args[1]).and_then(|version| version.try_into().ok());
    let version = version.ok_or(NOT_INTEGER)?;
    let is_local_origin = match args[2].to_ascii_lowercase().as_slice() {
        b"ours" => true,
        b"theirs" => false,
        _ => return Err(SYNTAX),
    };
    let has_changed = with_host(cx, |cx, host| {
        cx.scripting.functions.sync_to_version(version, is_local_origin, args.from(3), host)
    })?;
    if has_changed {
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
