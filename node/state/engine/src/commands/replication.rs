//! Internal commands that control the replication stream sent to Redis replicas; see
//! [`crate::ReplicationStream`].

use alloc::string::String;

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::spec::{Flags, Group, Spec, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[SWITCH_STREAM, PROPAGATE];

const FLAGS: Flags = Flags::INTERNAL.or(Flags::NOSCRIPT);

/// `QUORIS.REPLICATION-STREAM [name]`
///
/// Starts the replication stream with the given name, or stops it if the name is omitted.
const SWITCH_STREAM: Command = Command {
    spec: Spec::new(
        "quoris.replication-stream",
        Group::Server,
        "0.1.0",
        "Starts or stops the replication stream.",
    )
    .args(&[string("name").optional()])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, switch_stream),
};

/// `QUORIS.PROPAGATE arg [arg …]`
///
/// Forwards the arguments to Redis replicas as one command, without executing it.
const PROPAGATE: Command = Command {
    spec: Spec::new(
        "quoris.propagate",
        Group::Server,
        "0.1.0",
        "Appends a non-write command to the replication stream.",
    )
    .args(&[string("arg").multiple()])
    .flags(FLAGS),
    run: Run::Write(Propagation::Skip, propagate),
};

fn switch_stream(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let name = args.try_get(1).map(|name| core::str::from_utf8(name).map_err(|_| SYNTAX));
    cx.effects.switch_replication(name.transpose()?.map(String::from));
    reply.ok();
    Ok(())
}

fn propagate(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    if cx.effects.replication.is_enabled() {
        cx.effects.replication.propagate_global(args.from(1));
    }
    reply.ok();
    Ok(())
}
