//! The step count and other state of the running script.
//!
//! Work is counted in *steps*. A Lua instruction is one step, and a library function counts steps
//! in proportion to its running time. About once per 1,000 steps, and after every command, the
//! interpreter *ticks*: it lets the fiber yield and checks whether the script must be aborted.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quoris_engine::scripting::MEMORY_LIMIT_MAX;
use quoris_resp::Protocol;

use crate::fiber::FiberControl;
use crate::vm::Vm;

/// The base cost of a command, in steps.
pub(crate) const CALL_STEPS: usize = 100;
/// Bytes that are copied per step.
pub(crate) const BYTES_PER_STEP: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbortReason {
    /// The script exhausted its step budget.
    Steps,
    /// The script exceeded the memory limit.
    Memory,
    /// The script was killed through [`FiberControl`].
    Killed,
}

/// The limits of one script.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub steps: u64,
    /// See [`quoris_engine::scripting::memory_limit`].
    pub memory_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { steps: u64::MAX, memory_bytes: MEMORY_LIMIT_MAX }
    }
}

/// The state of the running script.
pub(crate) struct Meter {
    vm: Vm,
    control: Option<Rc<FiberControl>>,
    /// Ticks outside of [`Self::begin`] and [`Self::end`] are ignored.
    is_running: Cell<bool>,
    limits: Cell<Limits>,
    steps_used: Cell<u64>,
    abort_reason: Cell<Option<AbortReason>>,
    /// The source name and line at which the script was aborted.
    abort_location: RefCell<Option<(String, i32)>>,
    /// The 48-bit state of the `math.random` generator.
    pub random_state: Cell<u64>,
    /// The protocol selected with `redis.setresp`.
    pub protocol: Cell<Protocol>,
}

impl Meter {
    pub(crate) fn new(vm: Vm, control: Option<Rc<FiberControl>>) -> Self {
        Meter {
            vm,
            control,
            is_running: Cell::new(false),
            limits: Cell::default(),
            steps_used: Cell::new(0),
            abort_reason: Cell::new(None),
            abort_location: RefCell::default(),
            random_state: Cell::new(0),
            protocol: Cell::new(Protocol::Resp2),
        }
    }

    pub(crate) fn vm(&self) -> Vm {
        self.vm
    }

    /// Resets the state for a new script, which is already aborted if its fiber has been killed.
    pub(crate) fn begin(&self, limits: Limits) {
        let is_killed = self.control.as_ref().is_some_and(|control| control.begin_script());
        self.abort_reason.set(is_killed.then_some(AbortReason::Killed));
        self.abort_location.take();
        self.is_running.set(true);
        self.limits.set(limits);
        self.steps_used.set(0);
        self.protocol.set(Protocol::Resp2);
    }

    pub(crate) fn end(&self) {
        self.is_running.set(false);
        let steps = self.vm.reset_steps();
        if let Some(control) = &self.control {
            control.end_script(steps as u64);
        }
    }

    /// Called by the interpreter with the steps since the last tick. Returns true if the script is
    /// aborted.
    pub(crate) fn tick(&self, steps: u64) -> bool {
        if !self.is_running.get() {
            return false;
        }
        self.steps_used.set(self.steps_used.get() + steps);
        if self.control.as_ref().is_some_and(|control| control.tick(steps)) {
            self.abort(AbortReason::Killed);
        }
        if self.steps_used.get() > self.limits.get().steps {
            self.abort(AbortReason::Steps);
        }
        self.abort_reason.get().is_some()
    }

    /// Counts work that was done in Rust. The fiber may yield.
    ///
    /// # Errors
    /// Fails if the script has been aborted.
    pub(crate) fn charge(&self, steps: usize) -> Result<(), AbortReason> {
        self.vm.charge(steps);
        self.check()
    }

    /// # Errors
    /// Fails if the script has been aborted.
    pub(crate) fn check(&self) -> Result<(), AbortReason> {
        self.abort_reason.get().map_or(Ok(()), Err)
    }

    /// Marks the script as aborted, which the interpreter notices at its next tick. The first
    /// reason is kept.
    pub(crate) fn abort(&self, reason: AbortReason) {
        self.abort_reason.set(self.abort_reason.get().or(Some(reason)));
    }

    pub(crate) fn abort_location(&self) -> Option<(String, i32)> {
        self.abort_location.borrow().clone()
    }

    pub(crate) fn set_abort_location(&self, location: Option<(String, i32)>) {
        self.abort_location.replace(location);
    }

    pub(crate) fn limits(&self) -> Limits {
        self.limits.get()
    }

    /// Returns the steps up to the last tick.
    pub(crate) fn steps_used(&self) -> u64 {
        self.steps_used.get()
    }
}
