//! The scripts that a gateway forwards in place of `EVALSHA`, and their removal by `SCRIPT FLUSH`.

use std::rc::Rc;

use futures::future::join_all;
use quoris_engine::Args;
use quoris_engine::scripting::Script;
use quoris_engine::spec::{Group, ScriptRole};
use quoris_resp::encode_command;
use quoris_topology::format::Liveness;
use tokio::time::timeout;

use super::checks::{Checked, Refusal};
use super::run::Runner;
use crate::gateway::Gateway;
use crate::net::remote::RemoteCommand;
use crate::registry::CommandEntry;
use crate::session::{Keeps, Note, Retention, Session, Wait, Wakeup};

static GATEWAYS: Wait = Wait { wakeup: Wakeup::Resume, keeps: Keeps::Timer, detects_eof: false };

/// The gateways have answered the `SCRIPT FLUSH` in the next command, or have timed out.
struct GatewaysFlushed;

impl Note for GatewaysFlushed {
    const RETENTION: Retention = Retention::Command;
}

/// The pipeline that the client is forwarding contains `SCRIPT FLUSH`.
struct FlushInFlight;

impl Note for FlushInFlight {
    const RETENTION: Retention = Retention::Session;
}

impl Runner<'_> {
    /// Returns the script of an `EVALSHA` that must be forwarded as `EVAL`, and remembers that of an
    /// `EVAL`.
    ///
    /// Only the shard that runs an `EVAL` caches its script. Clients such as ioredis then rely on
    /// `EVALSHA` for any key, also in pipelines and transactions, where they cannot retry.
    #[inline]
    pub(super) fn script_to_inline(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        db: u16,
    ) -> Option<Rc<Script>> {
        if entry.command.spec.group != Group::Scripting {
            return None;
        }
        if entry.has_role(ScriptRole::Flushes) {
            self.session.notes.set(FlushInFlight);
        }
        let scripts = self.gateway.service.evaluated_scripts()?;
        let is_on_one_shard = self.gateway.routing.is_single_shard()
            || self.gateway.cluster.view.topology().colocation().database_slot(db).is_some();
        match entry.command.spec.script_role {
            _ if is_on_one_shard || self.session.notes.has::<FlushInFlight>() => {}
            Some(ScriptRole::RunsSource) => scripts.insert(args),
            Some(ScriptRole::RunsDigest) => {
                return scripts.find(&args[1], |script| self.gateway.service.compiles(script));
            }
            _ => {}
        }
        None
    }

    /// Parks a scripting command until the local replica has applied the last `SCRIPT FLUSH` of
    /// this node's clients. That clears the scripts that the node inlines or runs on copies.
    pub(super) fn wait_for_script_flush(&self) -> Checked {
        if self.session.notes.has::<FlushInFlight>() {
            return Err(Refusal::AFTER_BATCH);
        }
        let index = &self.gateway.script_flush_index;
        self.wait_until_applied(index.get(), || index.set(None))
    }

    /// Parks a `SCRIPT FLUSH` until all gateways have dropped the scripts that they inline.
    ///
    /// A gateway also does that when its replica applies the flush. But a follower does so after the
    /// reply, and a transaction flushes only one shard.
    #[cold]
    pub(super) fn flush_gateways(&self) -> Checked {
        let is_flushed = self.session.notes.take::<GatewaysFlushed>().is_some();
        if is_flushed || self.gateway.routing.is_single_shard() {
            return Ok(());
        }
        Err(self.wait_for_task(&GATEWAYS, flush_inlined_scripts(Rc::clone(self.gateway))))
    }
}

/// Must be called when all forwarded commands of a client have been answered.
#[inline]
pub(crate) fn on_pipeline_finished(gateway: &Gateway, session: &Session) {
    if session.notes.take::<FlushInFlight>().is_some() {
        gateway.script_flush_index.update(|index| index.max(session.writes.last_index()));
    }
}

/// Appends an `EVALSHA` or `EVALSHA_RO` with the source of its script.
#[cold]
pub(super) fn encode_as_eval(
    out: &mut Vec<u8>,
    entry: &CommandEntry,
    script: &Script,
    args: &Args<'_>,
) {
    let name: &[u8] = if entry.command.is_write() { b"EVAL" } else { b"EVAL_RO" };
    let words: Vec<_> = [name, &script.source].into_iter().chain(args.from(2)).collect();
    encode_command(out, words.into_iter());
}

/// Drops the scripts that the gateways forward in place of `EVALSHA`. A node that does not answer in
/// time drops them when it applies the `SCRIPT FLUSH`.
async fn flush_inlined_scripts(gateway: Rc<Gateway>) -> GatewaysFlushed {
    gateway.service.evaluated_scripts().inspect(|scripts| scripts.clear());
    let cluster = &gateway.cluster;
    let command = RemoteCommand::new(["script", "flush"].map(str::as_bytes), 1 << 10);
    let mut peers = cluster.view.awaited_peers();
    peers.retain(|node| cluster.monitor.health_of(*node).liveness == Liveness::Alive);
    let calls = peers.into_iter().map(|node| command.run(cluster, node));
    let _ = timeout(cluster.peers.timing().rpc_timeout(), join_all(calls)).await;
    GatewaysFlushed
}
