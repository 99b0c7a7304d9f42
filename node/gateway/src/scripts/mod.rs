//! Runs scripts without blocking the node thread.
//!
//! Every script runs on a [fiber](ScriptFiber) and yields every few milliseconds.
//!
//! ```text
//! first slice ──► done                                                   almost always
//!             └─► slice ──► slice ──► done
//! meanwhile       other clients are parked, and get -BUSY after busy-reply-threshold;
//!                 heartbeats are sent; no entry is applied;
//!                 SCRIPT KILL and script-time-limit stop the script
//! ```
//!
//! A script that may write joins a batch, which the leader [executes](execute) before it proposes
//! the writes. If the script is stopped after a write, the batch is discarded and the node reloads
//! its data.
//!
//! A read-only script reads a single state, the one at its start. Its result was true at that
//! moment, which lies between the request and the reply, so it is a linearizable read whichever
//! node leads when the reply is sent.
//!
//! A node that gains or loses leadership has entries to apply, and aborts its scripts instead of
//! delaying them.

pub(crate) mod execute;
mod fiber;
mod held_calls;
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

pub(crate) use self::fiber::ScriptFiber;
pub(crate) use self::held_calls::HeldCalls;
use self::hooks::NodeScriptHooks;
pub(crate) use self::kill::{NODE_SUBCOMMANDS, NodeSubcommand};
pub(crate) use self::run::{ReadOnlyVariant, ScriptCall};
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::Registry;

/// How long a script runs before it yields.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// The slice limit in instructions, for the simulation, where time stands still while the node
/// runs.
const TIME_SLICE_STEPS: u64 = 1_000_000;

/// The state of the running scripts.
pub(crate) struct Scripts {
    fiber_control: Rc<FiberControl>,
    slice_started_at: Rc<Cell<Instant>>,
    /// Whether a fiber has yielded and not finished yet.
    has_yielded: Cell<bool>,
    /// Whether all remaining scripts of that fiber must end.
    is_aborted: Cell<bool>,
    /// `None` between two scripts.
    current: Cell<Option<CurrentScript>>,
    /// Why the current script must end.
    stop_reason: Cell<Option<StopReason>>,
    /// `Some` while the calls of scripts may not be reported yet.
    held_calls: RefCell<Option<HeldCalls>>,
    /// The encoded request of the current script, if it is a function.
    function_request: RefCell<Vec<u8>>,
    /// Waker of the task that is waiting to apply entries.
    apply_waker: RefCell<Option<Waker>>,
    /// Callbacks from scripts into the node.
    hooks: Rc<NodeScriptHooks>,
}

/// Equips a standalone engine, outside any node, to run scripts.
pub fn host_scripts(engine: &mut Engine) {
    let registry = Registry::new(crate::commands::FAMILIES);
    Scripts::new(Weak::new()).attach(engine, registry.catalog());
}

#[derive(Clone, Copy)]
struct CurrentScript {
    started_at: Instant,
    is_function: bool,
}

/// Why the node ends a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// `SCRIPT KILL` or `FUNCTION KILL`.
    Killed,
    /// `script-time-limit`.
    TimeLimit,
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
            has_yielded: Cell::new(false),
            is_aborted: Cell::new(false),
            current: Cell::new(None),
            stop_reason: Cell::new(None),
            held_calls: RefCell::default(),
            function_request: RefCell::default(),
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
        self.has_yielded.get()
    }

    /// Completes when entries may be applied.
    pub(crate) fn poll_idle(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_running() {
            return Poll::Ready(());
        }
        *self.apply_waker.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Ends the script that has yielded, if any, and all later ones of its batch or transaction.
    pub(crate) fn abort(&self) {
        if self.is_running() {
            self.is_aborted.set(true);
            self.fiber_control.kill_all();
        }
    }

    /// Ends the current script, which has yielded.
    fn stop(&self, reason: StopReason) {
        self.stop_reason.update(|first| first.or(Some(reason)));
        self.fiber_control.kill();
    }
}

impl Gateway {
    /// Returns the `BUSY` error if a script has been running for longer than the threshold.
    pub(crate) fn busy_error(&self, now: Instant) -> Option<CommandError> {
        let running = self.scripts.current.get()?;
        let threshold = self.busy_threshold()?;
        let is_busy = now.saturating_duration_since(running.started_at) >= threshold;
        is_busy.then(|| node_error::busy(running.is_function))
    }

    /// Like `busy_error`, but also returns the error once `deadline` has passed.
    pub(crate) fn busy_or_timed_out(&self, deadline: Instant) -> Option<CommandError> {
        let (now, running) = (Instant::now(), self.scripts.current.get());
        let is_function = running.is_some_and(|running| running.is_function);
        self.busy_error(now).or_else(|| (now >= deadline).then(|| node_error::busy(is_function)))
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
