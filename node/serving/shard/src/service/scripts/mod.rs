//! Runs scripts without blocking the node thread.
//!
//! Every script runs on a [fiber](fiber::ScriptFiber) and yields every few milliseconds.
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
//! the writes. If the script is stopped after a write, it is [rolled back](crate::speculation).
//!
//! A read-only script reads a single state, the one at its start. Its result was true at that
//! moment, which lies between the request and the reply, so it is a linearizable read whichever
//! node leads when the reply is sent.
//!
//! A node that gains or loses leadership has entries to apply, and aborts its scripts instead of
//! delaying them.

mod copies;
mod execute;
mod fiber;
mod run;
mod scout;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quoris_engine::Engine;
use quoris_engine::acl::CommandCatalog;
use quoris_engine::scripting::ScriptHooks;
use quoris_script::{FiberControl, LuaHost};
use quoris_shard_api::RunningScript;
use tokio::time::Instant;

pub(super) use self::run::Control;

/// How long a script runs before it yields.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// The slice limit in instructions, for the simulation, where time stands still while the node
/// runs.
const TIME_SLICE_STEPS: u64 = 1_000_000;

/// The state of the running scripts.
pub(crate) struct ScriptState {
    fiber_control: Rc<FiberControl>,
    slice_started_at: Rc<Cell<Instant>>,
    /// Whether a fiber has yielded and not finished yet.
    has_yielded: Cell<bool>,
    /// Whether all remaining scripts of that fiber must end.
    is_aborted: Cell<bool>,
    /// `None` between two scripts.
    current: Cell<Option<RunningScript>>,
    /// Why the current script must end.
    stop_reason: Cell<Option<StopReason>>,
    /// The request of the current script is forwarded.
    is_forwarded: Cell<bool>,
    /// It could be undone when the script started.
    was_reversible: Cell<bool>,
    /// The fiber has yielded to ask whether the node can reload its data …
    wants_reload: Cell<bool>,
    /// … and this is the answer.
    can_reload: Cell<bool>,
    /// The encoded request of the current script, if it is a function.
    function_request: RefCell<Vec<u8>>,
    /// The tasks that are waiting to apply or execute entries.
    idle_wakers: RefCell<Vec<Waker>>,
    copies: copies::CopyState,
}

/// Why the node ends a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// `SCRIPT KILL` or `FUNCTION KILL`.
    Killed,
    /// `script-time-limit`.
    TimeLimit,
    /// A write did not fit into the process after earlier ones did.
    OutOfMemory,
    /// Like `OutOfMemory`, after an irreversible write that remains because no other node has the data.
    OutOfMemoryOnOnlyCopy,
    /// It needs keys of other slots, so its gateway must submit it as a transaction across shards.
    Withdrawn,
    /// Like `Withdrawn`, after an irreversible write. The script fails.
    CannotWithdraw,
}

impl ScriptState {
    pub(crate) fn new() -> Self {
        let slice_started_at = Rc::new(Cell::new(Instant::now()));
        let started_at = Rc::clone(&slice_started_at);
        let fiber_control = FiberControl::new(move |steps| {
            steps >= TIME_SLICE_STEPS || started_at.get().elapsed() >= TIME_SLICE
        });
        ScriptState {
            fiber_control,
            slice_started_at,
            has_yielded: Cell::new(false),
            is_aborted: Cell::new(false),
            current: Cell::new(None),
            stop_reason: Cell::new(None),
            is_forwarded: Cell::new(false),
            was_reversible: Cell::new(false),
            wants_reload: Cell::new(false),
            can_reload: Cell::new(false),
            function_request: RefCell::default(),
            idle_wakers: RefCell::default(),
            copies: copies::CopyState::new(),
        }
    }

    /// Installs the Lua host, the command catalog and the hooks in an engine.
    pub(crate) fn attach(
        &self,
        engine: &mut Engine,
        catalog: Rc<CommandCatalog>,
        hooks: Option<Rc<dyn ScriptHooks>>,
    ) {
        engine.set_catalog(catalog);
        engine.set_script_host(Box::new(LuaHost::with_fibers(&self.fiber_control)));
        if let Some(hooks) = hooks {
            engine.set_script_hooks(hooks);
        }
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
        let mut wakers = self.idle_wakers.borrow_mut();
        if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Ends the script that has yielded, if any, and all later ones of its batch or transaction.
    pub(crate) fn abort(&self) {
        if self.is_running() {
            self.is_aborted.set(true);
            self.fiber_control.kill_all();
        }
    }

    /// Whether the data would survive a reload. Must be called on the fiber, and yields.
    fn confirm_reload(&self) -> bool {
        self.wants_reload.set(true);
        self.fiber_control.suspend();
        self.wants_reload.set(false);
        self.can_reload.take()
    }

    /// Ends the current script.
    fn stop(&self, reason: StopReason) {
        self.stop_reason.update(|first| first.or(Some(reason)));
        self.fiber_control.kill();
    }
}
