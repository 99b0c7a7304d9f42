//! The internal commands that record what a scripting command did besides its writes to keys.

use alloc::rc::Rc;

use quoris_resp::Writer;

use crate::command::context::WriteCx;
use crate::command::effects::Effect;
use crate::command::scripting::{Script, Sha};
use crate::command::spec::{Flags, Group, ScriptRole, Spec, Traits, one_of, string, token};
use crate::command::{Args, Command, Propagation, Run};
use crate::error::{Result, SYNTAX};

pub(super) const COMMANDS: &[Command] = &[CACHE, PUBLISH];

const FLAGS: Flags = Flags::INTERNAL.or(Flags::NOSCRIPT);

/// `QUORIS.CACHE <LOAD | EVAL> source [sha1 ...]`
///
/// The leader has compiled the script. `EVAL` first evicts the listed scripts.
pub(crate) const CACHE: Command = Command {
    spec: Spec::new("quoris.cache", Group::Scripting, "0.1.0", "Adds a script to the cache.")
        .args(&[
            one_of("origin", &[token("load", "LOAD"), token("eval", "EVAL")]),
            string("source"),
            string("sha1").optional().multiple(),
        ])
        .flags(FLAGS)
        .script_role(ScriptRole::Caches),
    run: Run::Write(Propagation::Skip, cache),
};

/// `QUORIS.PUBLISH <PUBLISH | SPUBLISH> channel message`
pub(crate) const PUBLISH: Command = Command {
    spec: Spec::new("quoris.publish", Group::Scripting, "0.1.0", "Publishes a script's message.")
        .args(&[
            one_of("command", &[token("publish", "PUBLISH"), token("spublish", "SPUBLISH")]),
            string("channel"),
            string("message"),
        ])
        .flags(FLAGS)
        .traits(Traits::PUBLISHES),
    run: Run::Write(Propagation::Skip, publish),
};

fn cache(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let script = Rc::new(Script::new(&args[2])?);
    let sha = script.sha;
    match &*args.keyword(1) {
        b"load" if cx.scripting.cache.is_pinned(&sha) => {}
        b"load" => {
            // A snapshot encodes the cache in one piece.
            cx.check_snapshot_record_size(cx.scripting.cache.pinned_bytes() + script.source.len())?;
            cx.charge_retained(1, script.source.len())?;
            cx.scripting.cache.insert_pinned(script);
        }
        b"eval" => cx.scripting.cache.insert_evaluated(script, args.from(3).filter_map(Sha::parse)),
        _ => return Err(SYNTAX),
    }
    reply.bulk(&sha.hex());
    Ok(())
}

fn publish(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let sharded = args.is_keyword(1, "spublish");
    let (channel, message) = (args[2].to_vec(), args[3].to_vec());
    cx.effects.list.push(Effect::Publish { channel, message, sharded });
    reply.ok();
    Ok(())
}
