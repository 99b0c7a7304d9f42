//! What a node needs from outside, passed in so that a simulation can pass something else: its
//! network, disk, clock, randomness and [journal].
//!
//! Every crate above the state machine is handed its part of this. The real things are opened by the
//! binary, and simulated ones by the simulation.
//!
//! Invariant: nobody reads a clock of the day or draws a random number but through [`Clock`] and
//! [`Entropy`].

pub mod journal;

use std::rc::Rc;
use std::sync::Arc;

pub use quoris_consensus::Clock;
use quoris_consensus::{Offload, Syncers, Transport};
use quoris_storage::{DataDir, Disk, Meta};
use tokio::sync::watch;

use self::journal::Journal;

/// Draws random numbers.
pub trait Entropy {
    /// Sixty-four random bits.
    fn next_u64(&self) -> u64;

    /// Twenty random bytes: enough for an identity.
    fn next_id(&self) -> [u8; 20] {
        let mut id = [0; 20];
        for part in id.chunks_mut(8) {
            part.copy_from_slice(&self.next_u64().to_le_bytes()[..part.len()]);
        }
        id
    }

    /// Thirty-two random bytes: enough for a key.
    fn next_key(&self) -> [u8; 32] {
        let mut key = [0; 32];
        for part in key.chunks_mut(8) {
            part.copy_from_slice(&self.next_u64().to_le_bytes());
        }
        key
    }
}

/// Everything outside a node. The node keeps it over a restart in the same process.
pub struct World<T: Transport> {
    /// Carries clients and the bus.
    pub transport: T,
    /// Segments and snapshot files.
    pub disk: Arc<dyn Disk>,
    /// Votes, the topology, and what the node remembers of its cluster.
    pub meta: Arc<dyn Meta>,
    /// The node's directory, locked, and its identity.
    pub data: Rc<DataDir>,
    /// The time of day.
    pub clock: Rc<dyn Clock>,
    /// Randomness.
    pub entropy: Rc<dyn Entropy>,
    /// What an operator looks back on.
    pub journal: Rc<dyn Journal>,
    /// Who syncs the log.
    pub syncers: Syncers,
    /// Where snapshot files are written.
    pub offload: Offload,
    /// The newest revision of the engine's behaviour that the node knows. In a simulation some nodes
    /// are of an older release.
    pub engine_version: u32,
}

/// Why a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Somebody asked for it.
    Shutdown,
    /// It is to be started again in the same process, with what is on the disk now.
    Restart,
    /// Its storage has failed.
    Failed,
}

impl Exit {
    /// A word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Exit::Shutdown => "shutdown",
            Exit::Restart => "restart",
            Exit::Failed => "failed",
        }
    }
}

/// Stops a node. Cheap to clone; all clones stop the same one.
#[derive(Clone, Debug)]
pub struct Stop(watch::Sender<Option<Exit>>);

impl Default for Stop {
    fn default() -> Self {
        Stop(watch::channel(None).0)
    }
}

impl Stop {
    /// Asks the node to stop. The first reason counts.
    pub fn ask(&self, exit: Exit) {
        self.0.send_if_modified(|current| {
            let first = current.is_none();
            current.get_or_insert(exit);
            first
        });
    }

    /// Tells when it is to stop, and why.
    pub fn asked(&self) -> watch::Receiver<Option<Exit>> {
        self.0.subscribe()
    }
}
