//! The supervisor of a multi-node host: runs each node on its own thread and restarts failed nodes.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quoris_admin::NodeRegistry;
use quoris_backoff::Backoff;
use quoris_bus::Multiplexer;
use quoris_config::Config;
use quoris_env::{Entropy as _, Exit, ThreadSpawner, spawn_thread};
use quoris_gateway::Siblings;
use quoris_shard::AttributedMemory;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::service_manager::ServiceManager;
use super::{STOP_TIMEOUT, run_node, shutdown_signal};
use crate::descriptors::DescriptorBudget;
use crate::error::format_error_chain;
use crate::logging::Logging;
use crate::process::{Arena, SystemProcess, UsageTable};
use crate::system::SystemEntropy;

/// Bounds of the backoff between restarts of a node that keeps failing to start.
const RESTART_DELAY_MIN: Duration = Duration::from_secs(5);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(20);
/// How long to wait for a node to stop before also stopping the next one.
const STOP_STAGGER: Duration = Duration::from_secs(1);
/// The stack size of a node thread. Matches the usual main thread stack, on which a single node
/// runs.
const STACK_BYTES: usize = 8 << 20;

/// Starts, restarts and stops the nodes of a process. Runs on the main thread.
pub(super) struct Supervisor {
    nodes: Vec<SupervisedNode>,
    usage: UsageTable,
    logging: Logging,
    registry: NodeRegistry,
    descriptors: DescriptorBudget,
    multiplexer: Multiplexer,
    manager: Rc<ServiceManager>,
    /// Events are paired with the index of their node in `nodes`.
    event_sender: UnboundedSender<(usize, NodeEvent)>,
    events: UnboundedReceiver<(usize, NodeEvent)>,
}

/// The state of one node that is kept across restarts.
struct SupervisedNode {
    config: Config,
    /// The node's jemalloc arena, which separates its memory usage from that of other nodes.
    arena: Option<Arena>,
    siblings: Siblings,
    stop: watch::Sender<StopRequest>,
    state: NodeState,
    restart_backoff: Backoff,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StopRequest {
    None,
    /// The process is exiting, and other nodes stop first.
    Planned,
    Now,
}

enum NodeState {
    Starting,
    Running {
        is_loaded: bool,
    },
    /// The node shut down on request.
    Stopped,
    /// The node failed and will be restarted, unless the process exits first.
    Failed(anyhow::Result<Exit>),
}

/// A lifecycle event of a node, sent to the supervisor.
enum NodeEvent {
    Ready,
    Loaded,
    Exited(anyhow::Result<Exit>),
    /// The restart backoff has elapsed.
    RestartDue,
}

impl Supervisor {
    /// Runs one node per configuration until none is starting or running.
    pub(super) fn run(
        configs: Vec<Config>,
        logging: &Logging,
        registry: &NodeRegistry,
        descriptors: DescriptorBudget,
        manager: Rc<ServiceManager>,
    ) -> anyhow::Result<Exit> {
        let (event_sender, events) = unbounded_channel();
        let usage = UsageTable::new(configs.len());
        let siblings = Siblings::for_process(configs.len());
        let nodes = configs.into_iter().zip(siblings).map(|(config, siblings)| SupervisedNode {
            config,
            siblings,
            arena: Arena::create(),
            restart_backoff: Backoff::new(
                RESTART_DELAY_MIN,
                RESTART_DELAY_MAX,
                SystemEntropy.next_u64(),
            ),
            stop: watch::Sender::new(StopRequest::None),
            state: NodeState::Stopped,
        });
        let (nodes, logging, registry) = (nodes.collect(), logging.clone(), registry.clone());
        let spawner: ThreadSpawner = Arc::new(spawn_thread);
        let multiplexer = Multiplexer::start(&spawner).context("start the bus threads")?;
        let supervisor = Supervisor {
            nodes,
            usage,
            logging,
            registry,
            descriptors,
            multiplexer,
            manager,
            event_sender,
            events,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("start the runtime")?.block_on(supervisor.supervise())
    }

    async fn supervise(mut self) -> anyhow::Result<Exit> {
        (0..self.nodes.len()).for_each(|index| self.start_node(index));
        let timeout = STOP_TIMEOUT + STOP_STAGGER * (self.nodes.len() as u32 - 1);
        let signal = shutdown_signal(Rc::clone(&self.manager), timeout);
        tokio::pin!(signal);
        let mut has_notified = false;
        while self
            .any_node(|state| matches!(state, NodeState::Starting | NodeState::Running { .. }))
        {
            let is_starting = |state: &_| {
                matches!(state, NodeState::Starting | NodeState::Running { is_loaded: false })
            };
            if !has_notified && !self.any_node(is_starting) {
                has_notified = true;
                self.manager.notify_ready();
            }
            tokio::select! {
                () = &mut signal => {
                    self.stop_all().await;
                    break;
                }
                (index, event) = next_event(&mut self.events) => match event {
                    NodeEvent::RestartDue => self.start_node(index),
                    event => self.handle_event(index, event),
                }
            }
        }
        let mut states = self.nodes.into_iter().map(|node| node.state);
        let failure = states.find_map(|state| match state {
            NodeState::Failed(result) => Some(result),
            _ => None,
        });
        failure.unwrap_or(Ok(Exit::Shutdown))
    }

    /// Stops the nodes one at a time. Does not wait for nodes that are still starting, because they
    /// have no leadership to transfer.
    async fn stop_all(&mut self) {
        for node in &self.nodes {
            node.stop.send_replace(StopRequest::Planned);
        }
        for index in 0..self.nodes.len() {
            self.nodes[index].stop.send_replace(StopRequest::Now);
            let deadline = Instant::now() + STOP_STAGGER;
            while matches!(self.nodes[index].state, NodeState::Running { .. })
                && let Ok((index, event)) = timeout_at(deadline, next_event(&mut self.events)).await
            {
                self.handle_event(index, event);
            }
        }
        while self.any_node(|state| matches!(state, NodeState::Running { .. })) {
            let (index, event) = next_event(&mut self.events).await;
            self.handle_event(index, event);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the supervisor spawns the node threads")]
    fn start_node(&mut self, index: usize) {
        let (usage, descriptors) = (self.usage.clone(), self.descriptors);
        let node = &mut self.nodes[index];
        node.state = NodeState::Starting;
        let (config, arena, siblings) = (node.config.clone(), node.arena, node.siblings.clone());
        let (stop, logging) = (node.stop.subscribe(), self.logging.clone());
        let (event_sender, registry) = (self.event_sender.clone(), self.registry.clone());
        let multiplexer = Some(self.multiplexer.clone());
        let thread = std::thread::Builder::new().name(format!("node-{}", config.main_port()));
        let run = move || {
            let _span = tracing::error_span!("node", port = config.main_port()).entered();
            let mut process =
                SystemProcess::for_node(logging, arena, usage.clone(), index, descriptors);
            process.siblings = Some(siblings);
            let wait_for = |level| {
                let mut stop = stop.clone();
                async move {
                    // A dropped sender means that the process is exiting.
                    let _ = stop.wait_for(|request| *request >= level).await;
                }
            };
            // The receiver is gone while the process exits.
            let send_event = |event| drop(event_sender.send((index, event)));
            let stop = (|| wait_for(StopRequest::Planned), || wait_for(StopRequest::Now));
            let result = run_node(
                &config,
                (process, &registry, multiplexer),
                stop,
                || send_event(NodeEvent::Ready),
                || send_event(NodeEvent::Loaded),
            );
            usage.set(index, AttributedMemory::default());
            send_event(NodeEvent::Exited(result));
        };
        if let Err(error) = thread.stack_size(STACK_BYTES).spawn(run) {
            let error = anyhow::Error::new(error).context("failed to spawn a node thread");
            self.handle_event(index, NodeEvent::Exited(Err(error)));
        }
    }

    /// Updates the state of a node and schedules a restart if it failed.
    fn handle_event(&mut self, index: usize, event: NodeEvent) {
        let port = self.nodes[index].config.main_port();
        self.nodes[index].state = match event {
            NodeEvent::Ready => {
                self.nodes[index].restart_backoff.reset();
                self.manager.write_pidfile();
                NodeState::Running { is_loaded: false }
            }
            NodeEvent::Loaded => NodeState::Running { is_loaded: true },
            NodeEvent::Exited(Ok(Exit::Shutdown | Exit::Restart)) => {
                tracing::info!(port, "node stopped");
                NodeState::Stopped
            }
            NodeEvent::Exited(result) => {
                let reason = match &result {
                    Ok(_) => "storage failure".to_owned(),
                    Err(error) => format_error_chain(error),
                };
                let delay = self.nodes[index].restart_backoff.next_delay();
                let delay_secs = delay.as_secs();
                tracing::error!(port, %reason, retry_in_seconds = delay_secs, "node is down");
                let event_sender = self.event_sender.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    drop(event_sender.send((index, NodeEvent::RestartDue)));
                });
                NodeState::Failed(result)
            }
            // Reached only during shutdown, when nodes are no longer restarted.
            NodeEvent::RestartDue => return,
        };
    }

    fn any_node(&self, predicate: impl Fn(&NodeState) -> bool) -> bool {
        self.nodes.iter().any(|node| predicate(&node.state))
    }
}

async fn next_event(events: &mut UnboundedReceiver<(usize, NodeEvent)>) -> (usize, NodeEvent) {
    events.recv().await.expect("the supervisor holds a sender")
}
