//! The Lua count hook, which runs every [`HOOK_PERIOD`] instructions. It charges the budget, lets a
//! fiber yield, and collects garbage in a dedicated interpreter.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Error, HookTriggers, Lua, Result, VmState};

use crate::machine::script_place;
use crate::meter::{Meter, PERIOD};
use crate::pauses::Pauses;

/// How many bytes a script may allocate in total before allocations are charged as steps. A script
/// that gets this far runs in a dedicated interpreter on every replica, whatever the shared one
/// already contained.
const FREE_BYTES: usize = 256 << 20;

/// The state of one interpreter's count hook.
pub(crate) struct Watch {
    meter: Rc<Meter>,
    pauses: RefCell<Option<Rc<Pauses>>>,
    /// The memory usage that triggers the next garbage collection.
    collect_at: Cell<usize>,
    /// The memory usage at the previous hook call.
    held: Cell<usize>,
    /// The total growth in memory usage during this script.
    allocated: Cell<usize>,
}

impl Watch {
    pub(crate) fn new(meter: &Rc<Meter>) -> Self {
        Watch {
            meter: Rc::clone(meter),
            pauses: RefCell::default(),
            collect_at: Cell::new(usize::MAX),
            held: Cell::new(0),
            allocated: Cell::new(0),
        }
    }

    /// Installs the hook. The instruction count is reset for each script by
    /// [`Invoker::reset_hook_count`](crate::invoke::Invoker::reset_hook_count).
    pub(crate) fn start(self: &Rc<Self>, lua: &Lua) -> Result<()> {
        let watch = Rc::clone(self);
        let every = HookTriggers::new().every_nth_instruction(PERIOD);
        lua.set_global_hook(every, move |lua, _| watch.look(lua))
    }

    /// Resets the state for a new script. `used_bytes` is the interpreter's current memory usage.
    pub(crate) fn begin(&self, pauses: Option<Rc<Pauses>>, held: usize) {
        self.pauses.replace(pauses);
        self.collect_at.set(self.collect_threshold());
        self.held.set(held);
        self.allocated.set(0);
    }

    fn look(&self, lua: &Lua) -> Result<VmState> {
        // Clone the handle so that no `RefCell` borrow is held while the fiber is suspended.
        let pauses = self.pauses.borrow().clone();
        if pauses.is_some_and(|pauses| pauses.tick(PERIOD.into())) {
            self.meter.kill(script_place(lua, 0));
        }
        if self.meter.charge(PERIOD.into()) {
            return Err(Error::runtime("budget"));
        }
        if self.meter.is_exact {
            self.weigh(lua)?;
        }
        Ok(VmState::Continue)
    }

    /// Heap size in bytes below which a script's own interpreter collects no garbage.
    fn collect_threshold(&self) -> usize {
        self.meter.memory_limit.get() / 2
    }

    /// Charges for allocations and collects garbage. Only valid in a dedicated interpreter, whose
    /// memory usage is deterministic.
    fn weigh(&self, lua: &Lua) -> Result<()> {
        let grown = lua.used_memory().saturating_sub(self.held.get());
        self.allocated.set(self.allocated.get() + grown);
        if self.allocated.get() > FREE_BYTES {
            self.meter.charge_bytes(grown);
        }
        if lua.used_memory() > self.collect_at.get() {
            lua.gc_collect()?;
            lua.gc_stop();
            self.collect_at.set(self.collect_threshold().max(lua.used_memory() * 2));
        }
        self.held.set(lua.used_memory());
        Ok(())
    }
}
