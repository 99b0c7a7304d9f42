//! One master whose keys are copied: the state that its follower task shares with the copier.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use tempfile::TempPath;
use tokio::sync::Notify;

use super::{changes::Changes, layout::Slots};
use crate::{
    connection::Connection,
    endpoint::Endpoint,
    failure::{CliResult, Failure},
    login::Credentials,
};

/// The reply timeout for a source, which may be busy or forking.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Reports from the followers of all sources to the copier.
#[derive(Debug, Default)]
pub struct Inbox {
    /// The work that remains to be copied.
    pub changes: RefCell<Changes>,
    /// The error at which a follower has given up.
    pub failure: RefCell<Option<Failure>>,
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

/// How the changes of a source are learned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// Not yet. A value that is read now could change unnoticed.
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
    pub slots: RefCell<Slots>,
    /// See [`Snapshot`].
    pub snapshot: RefCell<Snapshot>,
    /// Bytes of the RDB file that have arrived so far.
    pub received: Cell<u64>,
    /// See [`Position`].
    pub position: RefCell<Position>,
    /// Shared by all sources.
    pub inbox: Rc<Inbox>,
    credentials: Credentials,
}

impl Source {
    /// A source that is not followed yet and has no slots.
    pub fn new(
        endpoint: Endpoint,
        credentials: &Credentials,
        snapshot: Snapshot,
        inbox: &Rc<Inbox>,
    ) -> Source {
        Source {
            endpoint: RefCell::new(endpoint),
            slots: RefCell::default(),
            snapshot: RefCell::new(snapshot),
            received: Cell::default(),
            position: RefCell::new(Position::None),
            inbox: Rc::clone(inbox),
            credentials: credentials.clone(),
        }
    }

    pub fn endpoint(&self) -> Endpoint {
        self.endpoint.borrow().clone()
    }

    /// Opens a connection to it.
    pub async fn connect(&self) -> CliResult<Connection> {
        Ok(Connection::open_as(&self.endpoint(), &self.credentials)
            .await?
            .with_timeout(COMMAND_TIMEOUT))
    }

    /// Whether a change to a value that is read now will be detected.
    pub fn is_followed(&self) -> bool {
        *self.position.borrow() != Position::None
    }

    /// Invalidates all slots of this source, because changes may have been missed.
    pub fn invalidate(&self) {
        self.snapshot.replace(Snapshot::Unused);
        self.inbox.changes.borrow_mut().invalidate(&self.slots.borrow());
    }
}
