//! `SAVE`, `BGSAVE`, `LASTSAVE` and `BGREWRITEAOF`; see [`crate::saves`].

use quoris_engine::spec::{Categories, Flags, Group, Spec, Traits, token};
use quoris_engine::{Args, Result};
use quoris_gateway::{Outcome, node_error};
use quoris_interop::CopyScope;
use quoris_resp::Writer;

use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};
use crate::saves::SaveKind;

pub(super) const COMMANDS: &[NodeCommand] = &[SAVE, BGSAVE, LASTSAVE, BGREWRITEAOF];

const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);
const KEYSPACE_COMPLEXITY: &str = "O(N) where N is the total number of keys";

/// SAVE
const SAVE: NodeCommand = NodeCommand::new(
    Scope::Process,
    Spec::new(
        "save",
        Group::Server,
        "1.0.0",
        "Writes the RDB file and replies when it is complete.",
    )
    .complexity(KEYSPACE_COMPLEXITY)
    .redis_difference("Other clients are served meanwhile; the log before the snapshot is deleted.")
    .flags(FLAGS.or(Flags::NO_MULTI)),
    save,
)
.requirement(Requirement::Backup);

/// `BGSAVE [SCHEDULE]`
const BGSAVE: NodeCommand = NodeCommand::new(
    Scope::Process,
    Spec::new("bgsave", Group::Server, "1.0.0", "Writes the RDB file in the background.")
        .args(&[token("schedule", "SCHEDULE").optional()])
        .redis_difference("The process does not fork; the log before the snapshot is deleted.")
        .flags(FLAGS),
    bgsave,
)
.requirement(Requirement::Backup);

/// LASTSAVE
const LASTSAVE: NodeCommand = NodeCommand::infallible(
    Scope::Process,
    Spec::new("lastsave", Group::Server, "1.0.0", "Returns the Unix time of the last save.")
        .tips(&["nondeterministic_output"])
        .categories(Categories::ADMIN.or(Categories::DANGEROUS))
        .flags(Flags::FAST.or(Flags::LOADING).or(Flags::STALE))
        .traits(Traits::ANSWERS_PEERS),
    lastsave,
)
.requirement(Requirement::None);

/// BGREWRITEAOF
const BGREWRITEAOF: NodeCommand = NodeCommand::new(
    Scope::Process,
    Spec::new("bgrewriteaof", Group::Server, "1.0.0", "Compacts the log by taking a snapshot.")
        .redis_difference("A snapshot replaces the log before it; the log is not rewritten.")
        .flags(FLAGS),
    bgrewriteaof,
);

fn check_persistence(cx: &NodeCx<'_>) -> Result {
    if cx.gateway.config.borrow().is_in_memory() { Err(node_error::NO_PERSISTENCE) } else { Ok(()) }
}

/// Returns the scope of a save for this client, if the node can write one.
pub(super) fn save_scope(cx: &NodeCx<'_>) -> Result<CopyScope> {
    check_persistence(cx)?;
    let scope = CopyScope::of(cx.session);
    scope.check(&cx.server.shard).map(|()| scope)
}

fn save(cx: &mut NodeCx<'_>, _: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let scope = save_scope(cx)?;
    if cx.server.saves.job().is_some() {
        return Err(node_error::SAVE_IN_PROGRESS);
    }
    cx.defer(async move |cx| {
        cx.server.saves.save(scope).await?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

fn bgsave(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let may_schedule = args.options(1).final_flag("schedule")?;
    let scope = save_scope(cx)?;
    reply.simple(match cx.server.saves.job().map(|job| job.kind) {
        None => "Background saving started",
        Some(SaveKind::Rewrite) if may_schedule => "Background saving scheduled",
        Some(SaveKind::Rewrite) => return Err(node_error::SAVE_DURING_REWRITE),
        Some(SaveKind::Save) => return Err(node_error::SAVE_IN_PROGRESS),
    });
    cx.server.saves.request(SaveKind::Save, scope);
    Ok(Outcome::Done)
}

fn lastsave(cx: &NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) {
    reply.integer((cx.server.saves.stats(SaveKind::Save).last_success_ms / 1000) as i64);
}

fn bgrewriteaof(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    check_persistence(cx)?;
    let scope = CopyScope::of(cx.session);
    if scope == CopyScope::Cluster {
        scope.check(&cx.server.shard)?;
    }
    reply.simple(match cx.server.saves.job().map(|job| job.kind) {
        None => "Background append only file rewriting started",
        Some(SaveKind::Save) => "Background append only file rewriting scheduled",
        Some(SaveKind::Rewrite) => return Err(node_error::REWRITE_IN_PROGRESS),
    });
    cx.server.saves.request(SaveKind::Rewrite, scope);
    Ok(Outcome::Done)
}
