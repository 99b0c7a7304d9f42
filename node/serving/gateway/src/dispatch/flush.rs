//! Drops the search indexes of the databases that `FLUSHDB` or `FLUSHALL` empties, as Redis does.
//! With several shards, a flush on the cluster port empties only one of them, and keeps the indexes.
//!
//! The definitions are in the topology, which a shard's entry cannot change. The client's gateway
//! therefore takes three steps:
//!
//! 1. It reads the indexes from the topology. If it knows any but finds no quorum, it refuses the flush.
//! 2. It submits the flush, or its transaction, as the client's only request.
//! 3. If that has succeeded, it holds the client's output until a task has dropped those indexes.
//!    One that was created meanwhile may have documents that were written after the flush.
//!
//! Nothing announces a flush in a script, so that is refused if it would have indexes to drop.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_engine::spec::Traits;
use quoris_engine::{Args, Result, error, options};
use quoris_resp::split_reply;
use tokio::sync::oneshot;

use super::checks::{Checked, Refusal};
use super::multi::elements_of;
use super::run::Runner;
use crate::gateway::Gateway;
use crate::registry::{CommandEntry, node_error};
use crate::session::{HoldReason, Keeps, Note, Retention, Session, Wait, Wakeup};

static TOPOLOGY: Wait = Wait { wakeup: Wakeup::Resume, keeps: Keeps::Nothing, detects_eof: false };

/// The result of reading the indexes for the next command.
struct TopologyRead {
    is_current: bool,
}

impl Note for TopologyRead {
    const RETENTION: Retention = Retention::Command;
}

/// The [IDs](quoris_topology::IndexRecord::id) of the indexes that a flush drops if it is executed.
pub(super) struct Indexes(Vec<u64>);

impl Note for Indexes {
    const RETENTION: Retention = Retention::Session;
}

impl Indexes {
    /// The flush must be the client's only request in flight.
    pub(super) fn drop_after_reply(self, session: &Session) {
        session.notes.set(self);
    }
}

/// The databases that a command flushes: one, or all.
type Scope = Option<u16>;

/// Returns the scope of a command on database `db`, if it is a valid flush.
fn scope_of(entry: &CommandEntry, args: &Args<'_>, db: u16) -> Option<Scope> {
    let is_flush = entry.has_trait(Traits::DROPS_INDEXES)
        && options::check_flush_mode(args, 1, error::SYNTAX).is_ok();
    is_flush.then(|| entry.command.spec.concerns_database().then_some(db))
}

/// Whether the reply to a valid and permitted flush, or to its `EXEC`, shows that it was executed.
///
/// Some queued commands have no reply or several, so the position of the flush is unknown. But it
/// fails only if a slot is sealed, and then so does every other flush of its transaction.
fn is_executed(reply: &[u8]) -> bool {
    let Some(mut rest) = elements_of(reply) else { return reply.starts_with(b"+") };
    while let Some((element, next)) = split_reply(rest) {
        if element.strip_prefix(b"-").map(<[u8]>::trim_ascii_end)
            == Some(error::SLOT_MIGRATING.as_str().as_bytes())
        {
            return false;
        }
        rest = next;
    }
    true
}

impl Gateway {
    pub(crate) fn flushes_all_shards(&self, session: &Session) -> bool {
        session.is_standalone() || self.cluster.view.is_single_shard()
    }
}

impl Runner<'_> {
    /// Returns the indexes that a command must drop, if any.
    #[inline]
    pub(super) fn indexes_to_drop(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Checked<Option<Indexes>> {
        match scope_of(entry, args, self.session.options.db.get()) {
            Some(scope) if self.may_drop_indexes() => self.current_indexes(&[scope].into()),
            _ => Ok(None),
        }
    }

    /// Returns the indexes that the queued transaction must drop, if any.
    pub(super) fn indexes_to_drop_in_exec(&self) -> Checked<Option<Indexes>> {
        if !self.may_drop_indexes() {
            return Ok(None);
        }
        let queued = self.session.multi.queued();
        let requests = queued.iter().flat_map(|transaction| transaction.requests());
        let scopes = requests.filter_map(|(_, it)| {
            scope_of(self.gateway.registry.entry(it.command_index), &it.args, it.db)
                .filter(|_| self.recheck_permissions(&it).is_none())
        });
        let scopes: BTreeSet<_> = scopes.collect();
        if scopes.is_empty() { Ok(None) } else { self.current_indexes(&scopes) }
    }

    /// This node may not know the latest index, so it suffices that there has ever been one.
    fn may_drop_indexes(&self) -> bool {
        self.session.proxy().is_none()
            && self.gateway.flushes_all_shards(self.session)
            && self.gateway.cluster.view.topology().indexes().version() > 0
            && !self.gateway.routing.has_master()
    }

    #[cold]
    fn current_indexes(&self, scopes: &BTreeSet<Scope>) -> Checked<Option<Indexes>> {
        let Runner { gateway, session, .. } = *self;
        if self.has_joined_batch {
            return Err(Refusal::AFTER_BATCH);
        }
        let is_alone = gateway.cluster.view.is_single_node().then_some(true);
        let was_read = session.notes.read(|read: &TopologyRead| read.is_current);
        let Some(is_current) = was_read.or(is_alone) else {
            return Err(self.wait_for_task(&TOPOLOGY, read_topology(Rc::clone(gateway))));
        };
        let topology = gateway.cluster.view.topology();
        let ids: Vec<_> =
            scopes.iter().flat_map(|scope| topology.indexes().ids_in_scope(*scope)).collect();
        if !(is_current || ids.is_empty()) {
            return Err(Refusal::Reject(node_error::FLUSH_WITHOUT_QUORUM));
        }
        Ok((!ids.is_empty()).then_some(Indexes(ids)))
    }
}

async fn read_topology(gateway: Rc<Gateway>) -> TopologyRead {
    let proposer = &gateway.cluster.proposer;
    TopologyRead { is_current: proposer.catch_up_on_records(&proposer.quorum_deadline()).await }
}

/// Must be called for every reply, which begins at `reply_start` of `output`. If it is that to a flush
/// with indexes, their removal becomes the client's asynchronous command.
#[inline]
pub(crate) fn on_reply(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    output: &[u8],
    reply_start: usize,
) {
    if session.notes.has::<Indexes>()
        && let Some(removal) =
            drop_indexes(gateway, session, output.get(reply_start..).unwrap_or_default())
    {
        session.set_async_command(removal);
    }
}

/// Takes the `reply` to a client's request. If that has executed a flush, drops its indexes, also if the
/// client has left, and holds the output meanwhile. The next command must wait for the returned future.
#[cold]
pub(crate) fn drop_indexes(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    reply: &[u8],
) -> Option<LocalBoxFuture<'static, Result>> {
    let Indexes(ids) = session.notes.take()?;
    let commands = gateway.node_commands.upgrade().filter(|_| is_executed(reply))?;
    let (clients, session) = (Rc::clone(&gateway.clients), Rc::clone(session));
    let (sender, receiver) = oneshot::channel::<()>();
    session.transport.begin_hold(HoldReason::Flush);
    gateway.tasks.spawn_later(async move {
        if let Err(error) = commands.drop_indexes(ids).await {
            // Neither the reply nor an error would be true, so the client must see an unknown outcome.
            let (client, error) = (session.id, error.as_str());
            tracing::warn!(
                client,
                error,
                "closing a client whose flush has not dropped the indexes"
            );
            session.transport.kill();
        }
        let end = session.transport.close_hold(HoldReason::Flush);
        session.transport.release_hold(HoldReason::Flush, end);
        clients.flusher.mark_dirty(&session);
        drop(sender);
    });
    Some(Box::pin(async move {
        let _ = receiver.await;
        Ok(())
    }))
}

#[cfg(test)]
#[test]
fn flush_is_not_executed_if_its_request_fails_or_a_slot_is_sealed() {
    let sealed = format!("-{}\r\n", error::SLOT_MIGRATING.as_str());
    for reply in ["+OK\r\n", "*2\r\n-ERR other\r\n+OK\r\n"] {
        assert!(is_executed(reply.as_bytes()), "{reply}");
    }
    for reply in [&sealed, &format!("*2\r\n+OK\r\n{sealed}"), "*-1\r\n", "_\r\n"] {
        assert!(!is_executed(reply.as_bytes()), "{reply}");
    }
}
