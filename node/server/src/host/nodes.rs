//! The supervisor of a multi-node host: runs each node on its own thread and restarts failed nodes.

use std::time::Duration;

use anyhow::Context as _;
use quoris_admin::Board;
use quoris_config::Config;
use quoris_consensus::Backoff;
use quoris_world::{Entropy as _, Exit};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::{run_node, terminated};
use crate::descriptors::DescriptorBudget;
use crate::logging::Logging;
use crate::process::{Arena, SystemProcess};
use crate::system::SystemEntropy;

/// Bounds of the backoff between restarts of a node that keeps failing to start.
const RESTART_DELAY_MIN: Duration = Duration::from_secs(5);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(20);
/// How long to wait for a node to stop before also stopping the next one.
const HEAD_START: Duration = Duration::from_secs(1);
/// The stack size of a node thread. Matches the usual main thread stack, on which a single node
/// runs.
const STACK_BYTES: usize = 8 << 20;

/// Starts, restarts and stops the nodes of a process. Runs on the main thread.
pub(super) struct Nodes {
    seats: Vec<Seat>,
    logging: Logging,
    board: Board,
    descriptors: DescriptorBudget,
    reporter: UnboundedSender<(usize, Report)>,
    reports: UnboundedReceiver<(usize, Report)>,
}

/// The state of one node that is kept across restarts.
struct Seat {
    config: Config,
    /// The node's jemalloc arena, which separates its memory usage from that of other nodes.
    arena: Option<Arena>,
    stop: watch::Sender<bool>,
    state: State,
    restart_backoff: Backoff,
}

enum State {
    Starting,
    Running,
    /// The node shut down on request.
    Stopped,
    /// The node failed and will be restarted, unless the process exits first.
    Failed(anyhow::Result<Exit>),
}

/// A lifecycle event of a node, sent to the supervisor.
enum Report {
    Ready,
    Ended(anyhow::Result<Exit>),
    /// The restart backoff has elapsed.
    Due,
}

impl Nodes {
    /// Runs one node per configuration until none is starting or running.
    pub(super) fn run(
        configs: Vec<Config>,
        logging: &Logging,
        board: &Board,
        descriptors: DescriptorBudget,
    ) -> anyhow::Result<Exit> {
        let (reporter, reports) = unbounded_channel();
        let seats = configs.into_iter().map(|config| Seat {
            config,
            arena: Arena::create(),
            restart_backoff: Backoff::new(
                RESTART_DELAY_MIN,
                RESTART_DELAY_MAX,
                SystemEntropy.next_u64(),
            ),
            stop: watch::Sender::new(false),
            state: State::Stopped,
        });
        let (seats, logging, board) = (seats.collect(), logging.clone(), board.clone());
        let nodes = Nodes { seats, logging, board, descriptors, reporter, reports };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.context("start the runtime")?.block_on(nodes.look_after())
    }

    async fn look_after(mut self) -> anyhow::Result<Exit> {
        (0..self.seats.len()).for_each(|at| self.start(at));
        let signal = terminated();
        tokio::pin!(signal);
        while self.is_any(|state| matches!(state, State::Starting | State::Running)) {
            tokio::select! {
                () = &mut signal => {
                    self.stop_all().await;
                    break;
                }
                (at, report) = next(&mut self.reports) => match report {
                    Report::Due => self.start(at),
                    report => self.take(at, report),
                }
            }
        }
        let mut states = self.seats.into_iter().map(|seat| seat.state);
        let failure = states.find_map(|state| match state {
            State::Failed(outcome) => Some(outcome),
            _ => None,
        });
        failure.unwrap_or(Ok(Exit::Shutdown))
    }

    /// Stops the nodes one at a time. Does not wait for nodes that are still starting, because they
    /// have no leadership to transfer.
    async fn stop_all(&mut self) {
        for at in 0..self.seats.len() {
            self.seats[at].stop.send_replace(true);
            let alone_until = Instant::now() + HEAD_START;
            while matches!(self.seats[at].state, State::Running)
                && let Ok((at, report)) = timeout_at(alone_until, next(&mut self.reports)).await
            {
                self.take(at, report);
            }
        }
        while self.is_any(|state| matches!(state, State::Running)) {
            let (at, report) = next(&mut self.reports).await;
            self.take(at, report);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the supervisor spawns the node threads")]
    fn start(&mut self, at: usize) {
        let (count, descriptors) = (self.seats.len(), self.descriptors);
        let seat = &mut self.seats[at];
        seat.state = State::Starting;
        let (config, arena) = (seat.config.clone(), seat.arena);
        let (stop, logging) = (seat.stop.subscribe(), self.logging.clone());
        let (reporter, board) = (self.reporter.clone(), self.board.clone());
        let thread = std::thread::Builder::new().name(format!("node-{}", config.port()));
        let run = move || {
            let _lines = tracing::error_span!("node", port = config.port()).entered();
            let process = SystemProcess::of_node(logging, arena, count, descriptors);
            let stopped = || {
                let mut stop = stop.clone();
                async move {
                    // A dropped sender means that the process is exiting.
                    let _ = stop.wait_for(|is_asked| *is_asked).await;
                }
            };
            // The receiver is gone while the process exits.
            let report = |report| drop(reporter.send((at, report)));
            let outcome = run_node(&config, (process, &board), stopped, || report(Report::Ready));
            report(Report::Ended(outcome));
        };
        if let Err(error) = thread.stack_size(STACK_BYTES).spawn(run) {
            let error = anyhow::Error::new(error).context("failed to spawn a node thread");
            self.take(at, Report::Ended(Err(error)));
        }
    }

    /// Updates the state of a node and schedules a restart if it failed.
    fn take(&mut self, at: usize, report: Report) {
        let port = self.seats[at].config.port();
        self.seats[at].state = match report {
            Report::Ready => {
                self.seats[at].restart_backoff.reset();
                State::Running
            }
            Report::Ended(Ok(Exit::Shutdown | Exit::Restart)) => {
                tracing::info!(port, "node stopped");
                State::Stopped
            }
            Report::Ended(outcome) => {
                let why = match &outcome {
                    Ok(_) => "storage failure".to_owned(),
                    Err(error) => format!("{error:#}"),
                };
                let delay = self.seats[at].restart_backoff.next_delay();
                let seconds = delay.as_secs();
                tracing::error!(port, reason = %why, retry_in_seconds = seconds, "node is down");
                let reporter = self.reporter.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    drop(reporter.send((at, Report::Due)));
                });
                State::Failed(outcome)
            }
            // Reached only during shutdown, when nodes are no longer restarted.
            Report::Due => return,
        };
    }

    fn is_any(&self, is: impl Fn(&State) -> bool) -> bool {
        self.seats.iter().any(|seat| is(&seat.state))
    }
}

async fn next(reports: &mut UnboundedReceiver<(usize, Report)>) -> (usize, Report) {
    reports.recv().await.expect("the supervisor holds a sender")
}
