//! Drops the search indexes of the databases that `FLUSHDB` or `FLUSHALL` empties, as Redis does.
//!
//! The definitions are in the topology, which a shard's entry cannot change. The client's gateway
//! therefore takes three steps:
//!
//! 1. It reads the topology. Without a quorum, it refuses a flush that would have indexes to drop.
//! 2. It submits the flush, or its transaction, as the client's only request.
//! 3. If that has succeeded, it holds the client's output until a task has dropped the indexes.
//!
//! Nothing announces a flush in a script, so that is refused if it would have indexes to drop.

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
use crate::session::{ConnectionState, Flush, Flushes, HoldReason, Session};

impl Flush {
    /// Returns the flush that a command on database `db` is, if it is valid.
    fn of(entry: &CommandEntry, args: &Args<'_>, db: u16, position: Option<usize>) -> Option<Self> {
        let is_flush = entry.has_trait(Traits::DROPS_INDEXES)
            && options::check_flush_mode(args, 1, error::SYNTAX).is_ok();
        is_flush
            .then(|| Flush { db: entry.command.spec.concerns_database().then_some(db), position })
    }

    fn has_succeeded(self, reply: &[u8]) -> bool {
        let Some(position) = self.position else { return reply.starts_with(b"+") };
        let skip = |rest, _| split_reply(rest).map(|(_, rest)| rest);
        let element =
            elements_of(reply).and_then(|elements| (0..position).try_fold(elements, skip));
        element.is_some_and(|element| element.starts_with(b"+"))
    }
}

impl Gateway {
    /// Whether this node knows a search index in one database, or in any.
    pub(crate) fn has_indexes(&self, db: Option<u16>) -> bool {
        !self.cluster.view.topology().indexes().in_scope(db).is_empty()
    }
}

impl Runner<'_> {
    /// Returns a command as a flush if it has indexes to drop.
    #[inline]
    pub(super) fn check_flush(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> Checked<Option<Flushes>> {
        match Flush::of(entry, args, self.session.options.db.get(), None) {
            Some(flush) if self.may_drop_indexes() => self.retain_indexed(vec![flush]),
            _ => Ok(None),
        }
    }

    /// Returns the flushes of the queued transaction that have indexes to drop.
    pub(super) fn check_queued_flushes(&self) -> Checked<Option<Flushes>> {
        if !self.may_drop_indexes() {
            return Ok(None);
        }
        let queued = self.session.transaction.borrow();
        let requests = queued.iter().flat_map(|transaction| transaction.requests()).enumerate();
        let flushes = requests.filter_map(|(position, (_, it))| {
            Flush::of(
                self.gateway.registry.entry(it.command_index),
                &it.args,
                it.db,
                Some(position),
            )
        });
        let flushes: Vec<_> = flushes.collect();
        if flushes.is_empty() { Ok(None) } else { self.retain_indexed(flushes) }
    }

    /// This node may not know the latest index, so it suffices that there has ever been one.
    fn may_drop_indexes(&self) -> bool {
        self.session.proxy().is_none()
            && self.gateway.cluster.view.topology().indexes().version() > 0
            && !self.gateway.routing.has_master()
    }

    #[cold]
    fn retain_indexed(&self, mut flushes: Vec<Flush>) -> Checked<Option<Flushes>> {
        let Runner { gateway, session, .. } = *self;
        if self.has_joined_batch {
            return Err(Refusal::Wait(ConnectionState::Batch));
        }
        let is_alone = gateway.cluster.view.is_single_node().then_some(true);
        let Some(is_current) = session.waits.has_current_indexes.get().or(is_alone) else {
            let future = read_topology(Rc::clone(gateway), Rc::clone(session));
            session.async_command.replace(Some(Box::pin(future)));
            return Err(Refusal::Wait(ConnectionState::AsyncCommand { completes_after_eof: true }));
        };
        flushes.retain(|flush| gateway.has_indexes(flush.db));
        match flushes.is_empty() {
            true => Ok(None),
            false if is_current => Ok(Some(flushes.into())),
            false => Err(Refusal::Reject(node_error::FLUSH_WITHOUT_QUORUM)),
        }
    }
}

async fn read_topology(gateway: Rc<Gateway>, session: Rc<Session>) -> Result {
    let proposer = &gateway.cluster.proposer;
    let is_current = proposer.catch_up_on_records(&proposer.quorum_deadline()).await;
    session.waits.has_current_indexes.set(Some(is_current));
    Ok(())
}

/// Drops the indexes of those `flushes` that have succeeded according to `reply`, also if their client
/// has left, and holds its output meanwhile. Its next command must wait for the returned future.
#[cold]
pub(crate) fn drop_indexes(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    flushes: &[Flush],
    reply: &[u8],
) -> Option<LocalBoxFuture<'static, Result>> {
    let succeeded = flushes.iter().filter(|flush| flush.has_succeeded(reply));
    let scopes: Vec<_> = succeeded.map(|flush| flush.db).collect();
    let commands = gateway.node_commands.upgrade().filter(|_| !scopes.is_empty())?;
    let (clients, session) = (Rc::clone(&gateway.clients), Rc::clone(session));
    let (sender, receiver) = oneshot::channel::<()>();
    session.transport.begin_hold(HoldReason::Flush);
    gateway.tasks.spawn(async move {
        if let Err(error) = commands.drop_indexes(scopes).await {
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
