//! The internal command that sets the ACL user for the scripts in a log entry. The leader inserts
//! it before them.

use quoris_resp::Writer;

use crate::command::{Args, Command, Run};
use crate::context::WriteCx;
use crate::error::Result;
use crate::spec::{Flags, Group, Spec, string};

/// `QUORIS.USER [name [selector ...]]`
pub(super) const USER: Command = Command {
    spec: Spec::new(
        "quoris.user",
        Group::Scripting,
        "0.1.0",
        "Sets the ACL permissions for the following scripts in the same entry.",
    )
    .args(&[string("name").optional(), string("selector").optional().multiple()])
    .flags(Flags::INTERNAL.or(Flags::NOSCRIPT)),
    run: Run::Write(set_script_user),
};

fn set_script_user(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let catalog = cx.scripting.catalog();
    cx.scripting.callers.set(args.from(1), &catalog);
    reply.ok();
    Ok(())
}
