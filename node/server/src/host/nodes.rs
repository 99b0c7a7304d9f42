//! Several nodes, each on a thread of its own.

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
/// How long a node that stops is alone in that: usually until it is done.
const HEAD_START: Duration = Duration::from_secs(1);
/// What the main thread of a process usually has, where a node by itself lives.
const STACK_BYTES: usize = 8 << 20;

/// The nodes of a process, as its main thread sees them.
pub(super) struct Nodes {
    seats: Vec<Seat>,
    logging: Logging,
    board: Board,
    descriptors: DescriptorBudget,
    reporter: UnboundedSender<(usize, Report)>,
    reports: UnboundedReceiver<(usize, Report)>,
}

/// Where a node lives, again and again.
struct Seat {
    config: Config,
    /// What it allocates comes from here, so that it can be told from what the others do.
    arena: Option<Arena>,
    stop: watch::Sender<bool>,
    state: State,
    restart_backoff: Backoff,
}

enum State {
    Starting,
    Running,
    /// It was asked to stop, and did.
    Stopped,
    /// It is to be started again soon, if others run that long.
    Failed(anyhow::Result<Exit>),
}

/// What a thread tells of its node.
enum Report {
    Ready,
    Ended(anyhow::Result<Exit>),
    /// It has failed long enough ago.
    Due,
}

impl Nodes {
    /// Runs a node for each of several configurations until none is left.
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

    /// Stops one after the other. Those that are only starting have nothing to hand over, and end with
    /// the process.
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

    #[expect(clippy::disallowed_methods, reason = "this is where nodes get their threads")]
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
                    // If nobody can ask any more, the process is ending.
                    let _ = stop.wait_for(|is_asked| *is_asked).await;
                }
            };
            // Nobody listens any more while the process ends.
            let report = |report| drop(reporter.send((at, report)));
            let outcome = run_node(&config, (process, &board), stopped, || report(Report::Ready));
            report(Report::Ended(outcome));
        };
        if let Err(error) = thread.stack_size(STACK_BYTES).spawn(run) {
            let error = anyhow::Error::new(error).context("start the thread of a node");
            self.take(at, Report::Ended(Err(error)));
        }
    }

    /// Notes what has become of a node, and has it started again if it has failed.
    fn take(&mut self, at: usize, report: Report) {
        let port = self.seats[at].config.port();
        self.seats[at].state = match report {
            Report::Ready => {
                self.seats[at].restart_backoff.reset();
                State::Running
            }
            Report::Ended(Ok(Exit::Shutdown | Exit::Restart)) => {
                tracing::info!("the node on port {port} has stopped");
                State::Stopped
            }
            Report::Ended(outcome) => {
                let why = match &outcome {
                    Ok(_) => "its storage has failed".to_owned(),
                    Err(error) => format!("{error:#}"),
                };
                let delay = self.seats[at].restart_backoff.next_delay();
                let seconds = delay.as_secs();
                tracing::error!(
                    "the node on port {port} is down: {why}; next attempt in {seconds} s"
                );
                let reporter = self.reporter.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    drop(reporter.send((at, Report::Due)));
                });
                State::Failed(outcome)
            }
            // Nothing is started any more.
            Report::Due => return,
        };
    }

    fn is_any(&self, is: impl Fn(&State) -> bool) -> bool {
        self.seats.iter().any(|seat| is(&seat.state))
    }
}

async fn next(reports: &mut UnboundedReceiver<(usize, Report)>) -> (usize, Report) {
    reports.recv().await.expect("the nodes that are looked after have the other end too")
}
