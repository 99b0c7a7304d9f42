//! The internal command behind `DEBUG ABORT-ON-APPLY`, for testing the recovery from a log entry
//! that crashes every replica.

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::spec::{Flags, Group, Spec};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;

pub(super) const COMMANDS: &[Command] = &[ABORT];

/// QUORIS.ABORT
const ABORT: Command = Command {
    spec: Spec::new("quoris.abort", Group::Server, "0.1.0", "Crashes the replica that applies it.")
        .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(Propagation::Skip, abort),
};

fn abort(_: &mut WriteCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result {
    panic!("DEBUG ABORT-ON-APPLY");
}
