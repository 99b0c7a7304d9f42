//! One master whose keys are copied: the state that its listener, the task that detects changed
//! keys, shares with the copier.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use quoris_types::SlotSet;
use tempfile::TempPath;
use tokio::sync::Notify;

use super::changes::Changes;
use crate::{
    args::Side,
    connect::{Connection, Connector},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    slots::colocate,
};

/// The reply timeout for a source, which may be busy or forking.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Reports from the listeners of all sources to the copier.
#[derive(Debug, Default)]
pub struct ListenerReports {
    /// The work that remains to be copied.
    pub changes: RefCell<Changes>,
    /// The error that ended a listener.
    pub error: RefCell<Option<CliError>>,
    /// Wakes the copier.
    pub wakeup: Notify,
}

/// The RDB file of the first full sync, which is faster to load than a scan.
#[derive(Debug)]
pub enum Snapshot {
    /// It has not arrived yet.
    Pending,
    /// The file and its length in bytes.
    Ready(Rc<TempPath>, u64),
    /// It was loaded, or is not used. A full sync is followed by a scan.
    Unused,
}

/// How the listener detects changes, and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// Changes are not detected yet. A value that is read now could change unnoticed.
    None,
    /// As a replica.
    Stream {
        /// The replication ID.
        id: String,
        /// Every write up to this offset has been recorded.
        offset: u64,
    },
    /// Through client-side caching.
    Tracking {
        /// Completed round trips. Each proves that all earlier invalidations have been recorded.
        rounds: u64,
    },
}

/// A Redis master, or a Quoris shard at its current leader.
#[derive(Debug)]
pub struct Source {
    /// The current address, which changes with the shard's leader.
    pub endpoint: RefCell<Endpoint>,
    /// The slots whose keys are read from it.
    pub slots: RefCell<SlotSet>,
    /// The state of the initial RDB file.
    pub snapshot: RefCell<Snapshot>,
    /// Bytes of the RDB file that have arrived so far.
    pub received_bytes: Cell<u64>,
    /// The listener's progress.
    pub position: RefCell<Position>,
    /// Shared by all sources.
    pub reports: Rc<ListenerReports>,
    connector: Connector,
}

impl Source {
    /// Creates a source that has no listener and no slots yet.
    pub fn new(
        endpoint: Endpoint,
        connector: &Connector,
        snapshot: Snapshot,
        reports: &Rc<ListenerReports>,
    ) -> Source {
        Source {
            endpoint: RefCell::new(endpoint),
            slots: RefCell::default(),
            snapshot: RefCell::new(snapshot),
            received_bytes: Cell::default(),
            position: RefCell::new(Position::None),
            reports: Rc::clone(reports),
            connector: connector.clone(),
        }
    }

    pub fn endpoint(&self) -> Endpoint {
        self.endpoint.borrow().clone()
    }

    /// Opens a connection to the source.
    pub async fn connect(&self) -> CliResult<Connection> {
        let mut server = Connection::open(&self.endpoint(), &self.connector).await?;
        if self.connector.side == Side::Cluster {
            colocate::allow_colocated_keys(&mut server).await?;
        }
        Ok(server.with_timeout(COMMAND_TIMEOUT))
    }

    /// Whether a change to a value that is read now will be detected.
    pub fn is_detecting_changes(&self) -> bool {
        *self.position.borrow() != Position::None
    }

    /// Invalidates all slots of this source, because changes may have been missed.
    pub fn invalidate(&self) {
        self.snapshot.replace(Snapshot::Unused);
        self.reports.changes.borrow_mut().invalidate(&self.slots.borrow());
    }
}
