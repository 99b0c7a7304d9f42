//! Time-sliced execution of long read-only scripts.
//!
//! A script that may write runs inside a log entry on every replica and is aborted when it exhausts
//! its instruction budget. A read-only script affects only its client and this node. It runs on a
//! fiber and yields every few milliseconds, so that the node can do other work.
//!
//! ```text
//! EVAL_RO ──► first slice ──► reply                                      almost always
//!                         └─► parked ──► slice ──► slice ──► reply
//! meanwhile   other clients are parked, and get -BUSY after busy-reply-threshold;
//!             SCRIPT KILL aborts it; heartbeats are sent; no entry is applied
//! ```
//!
//! A script reads a single state, the one at its start, so entries are not applied until it ends.
//! Its result was true at that moment, which lies between the request and the reply. It is
//! therefore a linearizable read, whichever node leads when the reply is sent. A node that gains or
//! loses leadership has entries to apply and aborts the script instead of delaying them.
//!
//! The `-BUSY` threshold is local to this node; nothing in the log depends on it.

mod hooks;
mod kill;
mod run;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quoris_engine::acl::CommandCatalog;
use quoris_engine::{CommandError, Engine};
use quoris_script::{FiberControl, LuaHost};
use quoris_shard::Shard;
use tokio::time::Instant;

pub(crate) use self::hooks::{NodeScriptHooks, ScriptReplyInfo};
pub(crate) use self::kill::{NODE_SUBCOMMANDS, NodeSubcommand};
pub(crate) use self::run::{FirstSlice, ReadOnlyVariant, ScriptCall, ScriptOutput};
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::Registry;

/// How long a script runs before it yields.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// The slice limit in instructions, for the simulation, where time stands still while the node
/// runs.
const TIME_SLICE_STEPS: u64 = 1_000_000;

/// The state of the long-running script, if there is one.
pub(crate) struct Scripts {
    fiber_control: Rc<FiberControl>,
    slice_started_at: Rc<Cell<Instant>>,
    running: Cell<Option<RunningScript>>,
    /// The command that started it.
    args: RefCell<Vec<Vec<u8>>>,
    /// Waker of the task that is waiting to apply entries.
    apply_waker: RefCell<Option<Waker>>,
    /// Callbacks from scripts into the node.
    pub(crate) hooks: Rc<NodeScriptHooks>,
}

/// Equips a standalone engine, outside any node, to run scripts.
pub fn host_scripts(engine: &mut Engine) {
    let registry = Registry::new(crate::commands::FAMILIES);
    Scripts::new(Weak::new()).attach(engine, registry.catalog());
}

/// A script that has yielded.
#[derive(Clone, Copy)]
struct RunningScript {
    started_at: Instant,
    is_function: bool,
    /// It was aborted because of a leadership change.
    is_aborted: bool,
}

impl Scripts {
    pub(crate) fn new(shard: Weak<Shard>) -> Self {
        let slice_started_at = Rc::new(Cell::new(Instant::now()));
        let started_at = Rc::clone(&slice_started_at);
        let fiber_control = FiberControl::new(move |steps| {
            steps >= TIME_SLICE_STEPS || started_at.get().elapsed() >= TIME_SLICE
        });
        Scripts {
            fiber_control,
            slice_started_at,
            running: Cell::new(None),
            args: RefCell::default(),
            apply_waker: RefCell::default(),
            hooks: Rc::new(NodeScriptHooks::new(shard)),
        }
    }

    /// Installs the Lua host, the command catalog and the hooks in an engine.
    pub(crate) fn attach(&self, engine: &mut Engine, catalog: &Rc<CommandCatalog>) {
        engine.set_catalog(Rc::clone(catalog));
        engine.set_script_host(Box::new(LuaHost::with_fibers(&self.fiber_control)));
        engine.set_script_hooks(self.hooks.clone());
    }

    /// Whether a script has yielded and not finished yet.
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.running.get().is_some()
    }

    /// Completes when entries may be applied.
    pub(crate) fn poll_idle(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_running() {
            return Poll::Ready(());
        }
        *self.apply_waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Aborts the running script, if any, because this node gained or lost leadership.
    pub(crate) fn abort_for_leadership_change(&self) {
        if let Some(running) = self.running.get() {
            self.running.set(Some(RunningScript { is_aborted: true, ..running }));
            self.fiber_control.kill();
        }
    }

    fn mark_running(&self, started_at: Instant, is_function: bool, args: Vec<Vec<u8>>) {
        *self.args.borrow_mut() = args;
        self.running.set(Some(RunningScript { started_at, is_function, is_aborted: false }));
    }

    /// Marks the script as finished. Returns `true` if it was aborted, so that its reply must be
    /// discarded.
    fn mark_finished(&self) -> bool {
        if let Some(applier) = self.apply_waker.take() {
            applier.wake();
        }
        self.running.take().is_some_and(|running| running.is_aborted)
    }
}

impl Gateway {
    /// Returns the `BUSY` error if a script has been running for longer than the threshold.
    pub(crate) fn busy_error(&self, now: Instant) -> Option<CommandError> {
        let running = self.scripts.running.get()?;
        let threshold = self.busy_threshold()?;
        let is_busy = now.saturating_duration_since(running.started_at) >= threshold;
        is_busy.then(|| node_error::busy(running.is_function))
    }

    /// Like `busy_error`, but also returns the error once `deadline` has passed.
    pub(crate) fn busy_or_timed_out(&self, deadline: Instant) -> Option<CommandError> {
        let (now, running) = (Instant::now(), self.scripts.running.get()?);
        let timed_out = now >= deadline;
        self.busy_error(now).or_else(|| timed_out.then(|| node_error::busy(running.is_function)))
    }

    /// Returns `busy-reply-threshold`, or `None` if it is 0.
    fn busy_threshold(&self) -> Option<Duration> {
        let threshold = self.config.borrow().busy_reply_threshold();
        (!threshold.is_zero()).then_some(threshold)
    }

    /// Whether a script has yielded and not finished yet.
    pub fn is_running_script(&self) -> bool {
        self.scripts.is_running()
    }
}
