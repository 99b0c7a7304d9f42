//! The internal command that deletes keys after `MIGRATE` has transferred them.

use alloc::format;
use alloc::vec::Vec;

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::EventClass;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, block, key, string};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::Result;
use crate::keyspace::digest::entry_digest;

pub(super) const COMMANDS: &[Command] = &[DELETE_MIGRATED];

/// `QUORIS.DELETE-MIGRATED key digest [key digest …]`
///
/// Proposed by the leader after `MIGRATE` has copied keys to another server. `digest` is a hash of
/// the key as it was sent. A key whose digest has changed since is kept, because the target has an
/// older version.
const DELETE_MIGRATED: Command = Command {
    spec: Spec::new(
        "quoris.delete-migrated",
        Group::Generic,
        "0.1.0",
        "Deletes keys transferred by MIGRATE.",
    )
    .args(
        &[block("departed", &[key("key").access(KeyAccess::REMOVE), string("digest")]).multiple()],
    )
    .flags(Flags::INTERNAL),
    run: Run::Write(Propagation::Values, delete_migrated),
};

fn delete_migrated(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (mut removed, mut buffer) = (0, Vec::new());
    for index in (1..args.len() - 1).step_by(2) {
        let key = cx.key(&args, index);
        let is_removable = cx.serves(&key) && !cx.feeds.is_stream(cx.db, key.bytes);
        let Some(entry) = cx.entry(&key).filter(|_| is_removable) else { continue };
        let digest = format!("{:032x}", entry_digest(cx.db(), entry, &mut buffer));
        if digest.as_bytes() == &args[index + 1] && cx.remove(&key) {
            cx.record_change(&key, EventClass::Generic, "del");
            removed += 1;
        }
    }
    reply.count(removed);
    Ok(())
}
