//! Connections that the nodes of two processes share.
//!
//! Every node has a control and a pub/sub [traffic class](TrafficClass) to every other. If both
//! processes run several nodes, each of these classes uses one HTTP/2 connection per direction, and
//! every call names its target node in a header.
//!
//! ```text
//! node thread ─┐                                          ┌─► node thread
//! node thread ─┼─► I/O thread ══ connection ══► I/O thread ┼─► node thread
//! node thread ─┘                                          └─► node thread
//! ```
//!
//! - Each class has its own I/O thread, so neither a stalled node nor pub/sub traffic delays the
//!   heartbeats of other nodes. Messages are encoded and decoded on the node threads.
//! - A connection is opened to the bus port of any one node and starts with a [`Preface`]. It
//!   outlives a restart of that node. A process without a multiplexer closes it, and the caller
//!   opens a dedicated connection instead.
//! - Every call is authenticated by its target node. What would close a dedicated connection, such
//!   as a failed caller, resets only the streams of that call.

mod client;
mod preface;
mod relay;
mod server;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quoris_env::ThreadSpawner;
use tokio::sync::mpsc;

pub(crate) use self::client::SharedConnection;
pub(crate) use self::preface::Preface;
pub(crate) use self::relay::relay;
use crate::{NameCache, TrafficClass};

/// Names the node for which a call on a shared connection is meant, in decimal.
pub(crate) const TARGET_HEADER: &str = "quoris-target";

/// The largest HTTP/2 flow-control window. With a smaller one, the unread streams of one stalled
/// node would block the whole connection. The stream windows bound the memory.
pub(crate) const SHARED_WINDOW: u32 = i32::MAX as u32;

/// The classes that share connections, with the names of their threads.
const SHARED_CLASSES: [(TrafficClass, &str); 2] =
    [(TrafficClass::Control, "quoris-control"), (TrafficClass::PubSub, "quoris-pubsub")];

/// The shared connections of a process. Its threads stop when the last clone is dropped.
#[derive(Clone)]
pub struct Multiplexer {
    threads: Arc<BTreeMap<TrafficClass, IoThread>>,
    outgoing: Arc<client::Pools>,
    endpoints: Arc<server::Endpoints>,
    names: NameCache,
}

impl Multiplexer {
    /// Starts one I/O thread per shared traffic class.
    ///
    /// # Errors
    /// Returns an error if a thread cannot be started.
    pub fn start(spawner: &ThreadSpawner) -> io::Result<Self> {
        let threads = SHARED_CLASSES
            .iter()
            .map(|(class, name)| Ok((*class, IoThread::start(spawner, name)?)))
            .collect::<io::Result<_>>()?;
        Ok(Self {
            threads: Arc::new(threads),
            outgoing: Arc::default(),
            endpoints: Arc::default(),
            names: NameCache::default(),
        })
    }

    /// The cache for all nodes of the process. A node whose connections were opened by another has
    /// not resolved the names of its peers itself.
    pub fn names(&self) -> NameCache {
        self.names.clone()
    }

    pub(crate) fn is_shared(&self, class: TrafficClass) -> bool {
        self.threads.contains_key(&class)
    }
}

/// A thread that runs the tasks that it is given, until this is dropped.
struct IoThread(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl IoThread {
    fn start(spawner: &ThreadSpawner, name: &str) -> io::Result<Self> {
        let (sender, mut tasks) = mpsc::unbounded_channel();
        let run = async move {
            while let Some(task) = tasks.recv().await {
                quoris_env::spawn(task);
            }
        };
        spawner(name, run.boxed())?;
        Ok(Self(sender))
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // The thread outlives its sender.
        let _ = self.0.send(task.boxed());
    }

    /// Runs `task` on the thread. Dropping the returned future cancels it.
    async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        let (task, result) = task.remote_handle();
        self.spawn(task);
        result.await
    }
}
