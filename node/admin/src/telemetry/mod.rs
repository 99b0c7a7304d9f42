//! Tells a collector of OpenTelemetry how the process is doing: metrics, logs and traces.
//!
//! ```text
//! nodes ── traces ──┐
//! logs ─── lines ───┴► Feed ──► a thread ──► POST /v1/traces /v1/logs /v1/metrics
//!                        metrics ──┘ asked of the nodes, as for Prometheus
//! ```
//!
//! It speaks OTLP by HTTP in its JSON form, which every collector takes. Nobody ever waits for the
//! collector: what it does not take in time is lost, and how much that was is logged.

mod collector;
mod feed;
mod otlp;

use std::fs;
use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval};

use self::collector::Collector;
pub use self::feed::{Feed, Line, Waiting};
use crate::board::{Board, Told};

/// How long lines and traces wait for more.
const PERIOD: Duration = Duration::from_secs(1);

/// Every so many periods, the nodes are asked for their metrics.
const METRICS_EVERY: u32 = 15;

/// Who speaks, and how it knows time and makes up names.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The release.
    pub version: &'static str,
    /// What tells this process from others: `host:port`.
    pub instance: String,
    /// The time of day in microseconds.
    pub unix_us: fn() -> u64,
    /// Random bytes.
    pub secret: fn() -> [u8; 20],
}

/// The thread that tells.
pub struct Telling {
    thread: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl Telling {
    /// Sends what is left, if that goes quickly, and ends.
    pub fn finish(self) {
        // If it has ended already, there is nothing to wait for.
        let _ = self.stop.send(());
        let _ = self.thread.join();
    }
}

/// The name of this machine.
pub fn host_name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// Begins to tell the collector at `endpoint`, from a thread of its own.
///
/// # Errors
/// If the system gives no thread.
#[expect(clippy::disallowed_methods, reason = "nothing of this may hold up a node")]
pub fn tell(endpoint: &str, origin: Origin, feed: Feed, board: Board) -> io::Result<Telling> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (stop, stopped) = oneshot::channel();
    let started_ns = (origin.unix_us)() * 1000;
    let teller =
        Teller { collector: Collector::at(endpoint), origin, feed, board, started_ns, fails: None };
    let thread = std::thread::Builder::new().name("telemetry".to_owned());
    let thread = thread.spawn(move || runtime.block_on(teller.run(stopped)))?;
    Ok(Telling { thread, stop })
}

struct Teller {
    collector: Collector,
    origin: Origin,
    feed: Feed,
    board: Board,
    started_ns: u64,
    /// Why the collector took nothing the last time, if it did not.
    fails: Option<String>,
}

impl Teller {
    async fn run(mut self, mut stopped: oneshot::Receiver<()>) {
        let mut periods = interval(PERIOD);
        periods.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut until_metrics = 0;
        loop {
            let is_last = tokio::select! {
                _ = &mut stopped => true,
                _ = periods.tick() => false,
            };
            self.tell_waiting().await;
            if is_last {
                return;
            }
            // A node that is only starting has none yet.
            if until_metrics > 0 {
                until_metrics -= 1;
            } else if self.tell_metrics().await {
                until_metrics = METRICS_EVERY - 1;
            }
        }
    }

    async fn tell_waiting(&mut self) {
        let Waiting { lines, traces, lost } = self.feed.take();
        if lost > 0 {
            tracing::warn!("{lost} log lines and traces were more than the collector takes");
        }
        if !lines.is_empty() {
            self.post("/v1/logs", &otlp::logs(&self.origin, lines)).await;
        }
        if !traces.is_empty() {
            self.post("/v1/traces", &otlp::traces(&self.origin, traces)).await;
        }
    }

    /// False if there is nothing to tell.
    async fn tell_metrics(&mut self) -> bool {
        let told = self.board.metrics(None).await;
        let nodes = told.into_iter().filter_map(|(port, told)| match told {
            Told::Answer(samples) => Some((port, samples.ok()?)),
            Told::Absent | Told::Silent => None,
        });
        let nodes: Vec<_> = nodes.collect();
        if nodes.is_empty() {
            return false;
        }
        let metrics = otlp::metrics(&self.origin, self.started_ns, nodes);
        self.post("/v1/metrics", &metrics).await;
        true
    }

    /// Whether the collector answers is logged when that changes.
    async fn post(&mut self, path: &str, content: &Value) {
        match self.collector.post(path, content.to_string()).await {
            Ok(()) if self.fails.take().is_some() => {
                tracing::info!("{} takes metrics, logs and traces again", self.collector);
            }
            Ok(()) => {}
            Err(why) => {
                if self.fails.as_ref() != Some(&why) {
                    tracing::warn!("metrics, logs and traces are lost: {}: {why}", self.collector);
                }
                self.fails = Some(why);
            }
        }
    }
}
