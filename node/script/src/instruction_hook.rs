//! The Lua count hook, which runs every [`HOOK_PERIOD`] instructions. It charges the script's step
//! budget, lets a suspendable script yield, and collects garbage in a *dedicated* interpreter, one
//! that was created for a single script (see [`crate::host`]).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Error, HookTriggers, Lua, Result, VmState};

use crate::fiber::FiberControl;
use crate::interpreter::script_location;
use crate::meter::{HOOK_PERIOD, Meter};

/// How many bytes a script may allocate in total before allocations are charged as steps. A script
/// that gets this far runs in a dedicated interpreter on every replica, whatever the shared one
/// already contained.
const UNCHARGED_BYTES: usize = 256 << 20;

/// The state of one interpreter's count hook.
pub(crate) struct InstructionHook {
    meter: Rc<Meter>,
    fiber_control: RefCell<Option<Rc<FiberControl>>>,
    /// The memory usage that triggers the next garbage collection.
    collect_at: Cell<usize>,
    /// The memory usage at the previous hook call.
    last_used_bytes: Cell<usize>,
    /// The total growth in memory usage during this script.
    allocated_bytes: Cell<usize>,
}

impl InstructionHook {
    pub(crate) fn new(meter: &Rc<Meter>) -> Self {
        InstructionHook {
            meter: Rc::clone(meter),
            fiber_control: RefCell::default(),
            collect_at: Cell::new(usize::MAX),
            last_used_bytes: Cell::new(0),
            allocated_bytes: Cell::new(0),
        }
    }

    /// Installs the hook. The instruction count is reset for each script by
    /// [`Invoker::reset_hook_count`](crate::invoke::Invoker::reset_hook_count).
    pub(crate) fn install(self: &Rc<Self>, lua: &Lua) -> Result<()> {
        let hook = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_PERIOD);
        lua.set_global_hook(triggers, move |lua, _| hook.on_period(lua))
    }

    /// Resets the state for a new script. `used_bytes` is the interpreter's current memory usage.
    pub(crate) fn reset(&self, control: Option<Rc<FiberControl>>, used_bytes: usize) {
        self.fiber_control.replace(control);
        self.collect_at.set(self.collect_threshold());
        self.last_used_bytes.set(used_bytes);
        self.allocated_bytes.set(0);
    }

    fn on_period(&self, lua: &Lua) -> Result<VmState> {
        // Clone the handle so that no `RefCell` borrow is held while the fiber is suspended.
        let control = self.fiber_control.borrow().clone();
        if control.is_some_and(|control| control.tick(HOOK_PERIOD.into())) {
            self.meter.kill(script_location(lua, 0));
        }
        if self.meter.charge(HOOK_PERIOD.into()) {
            return Err(Error::runtime("budget"));
        }
        if self.meter.is_dedicated {
            self.account_memory(lua)?;
        }
        Ok(VmState::Continue)
    }

    /// Heap size in bytes below which a dedicated interpreter collects no garbage.
    fn collect_threshold(&self) -> usize {
        self.meter.memory_limit.get() / 2
    }

    /// Charges for allocations and collects garbage. Only valid in a dedicated interpreter, whose
    /// memory usage is deterministic.
    fn account_memory(&self, lua: &Lua) -> Result<()> {
        let growth_bytes = lua.used_memory().saturating_sub(self.last_used_bytes.get());
        self.allocated_bytes.set(self.allocated_bytes.get() + growth_bytes);
        if self.allocated_bytes.get() > UNCHARGED_BYTES {
            self.meter.charge_bytes(growth_bytes);
        }
        if lua.used_memory() > self.collect_at.get() {
            lua.gc_collect()?;
            lua.gc_stop();
            self.collect_at.set(self.collect_threshold().max(lua.used_memory() * 2));
        }
        self.last_used_bytes.set(lua.used_memory());
        Ok(())
    }
}
