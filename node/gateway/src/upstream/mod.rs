//! `REPLICAOF`: a standalone node replicates from a Redis or Valkey master until
//! `REPLICAOF NO ONE`.
//!
//! This lets operators migrate a single server with a command that they know. The node acts as a
//! replica of the [`master`], and imports the RDB file and the replication stream as entries of its
//! own log. Clients may read in the meantime.
//!
//! Invariant: while it replicates, only the master changes the data. Client writes are rejected,
//! and keys are neither expired nor evicted locally.

mod master;

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;

use quoris_engine::CommandError;
use quoris_shard_api::UnblockReason;
use tokio::sync::watch;

use crate::gateway::Gateway;
use crate::node_error;

/// The Redis or Valkey master named by `REPLICAOF`, if any, and the progress of replication.
#[derive(Default)]
pub(crate) struct Upstream {
    /// The host and port set by `REPLICAOF`.
    master_address: watch::Sender<Option<(String, u16)>>,
    /// `None` if there is no master.
    pub(crate) link: Cell<Option<MasterLink>>,
    /// The offset in the master's stream that has been applied.
    pub(crate) offset: Cell<u64>,
    /// Why the link is down.
    pub(crate) last_error: RefCell<Option<String>>,
}

/// The state of the connection to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MasterLink {
    Down,
    /// A full resync is in progress.
    Syncing,
    Up,
}

impl Upstream {
    /// Whether this node is a replica of an upstream master.
    #[inline]
    pub(crate) fn is_replica(&self) -> bool {
        self.link.get().is_some()
    }

    /// Host and port of the master.
    pub(crate) fn master(&self) -> Option<(String, u16)> {
        self.master_address.borrow().clone()
    }

    /// Returns the error for a data command that cannot run while this node is a replica.
    #[inline]
    pub(crate) fn rejection(&self, writes: bool) -> Option<CommandError> {
        match self.link.get()? {
            MasterLink::Syncing => Some(node_error::LOADING),
            MasterLink::Down | MasterLink::Up => writes.then_some(node_error::READ_ONLY),
        }
    }
}

impl Gateway {
    /// Sets or clears the master. After clearing it, clients may write once
    /// [`Upstream::is_replica`] is `false`.
    pub(crate) fn set_master(&self, master: Option<(String, u16)>) {
        if master.is_some() && !self.upstream.is_replica() {
            self.upstream.link.set(Some(MasterLink::Down));
            self.service.unblock_matching(&|_| Some(UnblockReason::RoleChange));
        }
        self.upstream.master_address.send_replace(master);
    }
}

/// Replicates from the current master, restarting whenever it changes, until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let upstream = &gateway.upstream;
    let mut master_address = upstream.master_address.subscribe();
    loop {
        let master = master_address.borrow_and_update().clone();
        upstream.link.set(master.as_ref().map(|_| MasterLink::Down));
        upstream.offset.set(0);
        upstream.last_error.take();
        let replication = async {
            if let Some((host, port)) = master {
                master::replicate_with_retries(&gateway, &host, port).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            _ = master_address.changed() => {}
            () = replication => {}
        }
    }
}
