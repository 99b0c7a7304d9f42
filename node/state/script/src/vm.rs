//! Bindings to the additions that `lua/sandbox.c` makes to Lua: interruption, the memory limit and
//! read-only tables. `lua/sandbox.h` explains how they work.

#![expect(unsafe_code, reason = "calls the C functions of the patched interpreter")]

use std::ffi::{CStr, c_int, c_void};
use std::ptr;

use mlua::ffi::{self, lua_State};
use mlua::{Lua, Result};

use crate::meter::Meter;

unsafe extern "C-unwind" {
    fn lua_settick(
        state: *mut lua_State,
        tick: unsafe extern "C" fn(*const c_void, usize) -> c_int,
        on_abort: unsafe extern "C" fn(*const c_void, *mut lua_State),
        user_data: *const c_void,
    );
    fn lua_charge(state: *mut lua_State, steps: usize) -> c_int;
    fn lua_resetsteps(state: *mut lua_State) -> usize;
    fn lua_limitmemory(state: *mut lua_State, bytes: usize) -> usize;

    /// Counts `steps` and ticks immediately. Raises an error if the script is aborted.
    pub(crate) fn lua_ticknow(state: *mut lua_State, steps: usize);
    /// Raises the error of a failed allocation.
    pub(crate) fn lua_outofmemory(state: *mut lua_State) -> !;
    /// Sets whether the table at `index` is read-only, and returns the previous setting.
    pub(crate) fn lua_setreadonly(state: *mut lua_State, index: c_int, is_readonly: c_int)
    -> c_int;
}

/// The chunk name of `prelude.lua`.
pub(crate) const PRELUDE_NAME: &str = "=quoris";
/// How many stack levels are searched for a script function. Each tail call counts as a level.
const LEVELS_MAX: c_int = 32;

/// The main thread of a Lua state. It is reachable only from the interpreter that owns the state
/// and from the state's own functions, so the pointer is valid whenever it is used.
#[derive(Clone, Copy)]
pub(crate) struct Vm(*mut lua_State);

impl Vm {
    /// Must be called while no Lua code is running.
    pub(crate) fn new(lua: &Lua) -> Result<Vm> {
        let mut main = ptr::null_mut();
        // SAFETY: the closure does not touch the stack.
        unsafe { lua.exec_raw::<()>((), |state| main = state) }?;
        Ok(Vm(main))
    }

    pub(crate) fn state(self) -> *mut lua_State {
        self.0
    }

    /// Reports all further steps to `meter`.
    ///
    /// # Safety
    /// `meter` must not move or be dropped before the Lua state is closed.
    pub(crate) unsafe fn attach(self, meter: &Meter) {
        // SAFETY: the caller guarantees that the pointer stays valid for the callbacks.
        unsafe { lua_settick(self.0, tick, on_abort, ptr::from_ref(meter).cast()) }
    }

    /// Counts `steps` and ticks if it is due. Returns true if a tick has aborted the script.
    pub(crate) fn charge(self, steps: usize) -> bool {
        // SAFETY: the state is valid, and the function raises no error.
        unsafe { lua_charge(self.0, steps) != 0 }
    }

    /// Clears an abort, and returns the steps that no tick has reported.
    pub(crate) fn reset_steps(self) -> usize {
        // SAFETY: the state is valid, and the function raises no error.
        unsafe { lua_resetsteps(self.0) }
    }

    /// Lets live memory grow by at most `bytes` from the current usage. `None` lifts the limit.
    pub(crate) fn limit_memory(self, lua: &Lua, bytes: Option<usize>) {
        // SAFETY: the state is valid, and the function raises no error.
        let ceiling = unsafe { lua_limitmemory(self.0, bytes.map_or(0, |bytes| bytes.max(1))) };
        let ceiling = if bytes.is_some() { ceiling } else { 0 };
        lua.set_memory_limit(ceiling).expect("the interpreter uses a counting allocator");
    }
}

unsafe extern "C" fn tick(meter: *const c_void, steps: usize) -> c_int {
    // SAFETY: the caller of `attach` keeps the meter alive.
    c_int::from(unsafe { &*meter.cast::<Meter>() }.tick(steps as u64))
}

unsafe extern "C" fn on_abort(meter: *const c_void, state: *mut lua_State) {
    // SAFETY: the caller of `attach` keeps the meter alive. Lua passes the running thread, and the
    // source name is copied before Lua continues.
    unsafe {
        let location = script_location(state);
        let location = location.map(|(source, line)| (source.to_string_lossy().into_owned(), line));
        (*meter.cast::<Meter>()).set_abort_location(location);
    }
}

/// Returns the source name and line of the innermost script function, skipping C functions and the
/// prelude.
///
/// # Safety
/// `state` must be the running thread. The name is valid until that function returns.
pub(crate) unsafe fn script_location<'s>(state: *mut lua_State) -> Option<(&'s CStr, c_int)> {
    // SAFETY: all zeros is a valid `lua_Debug`. The options `S` and `l` push nothing and raise no
    // error, and `S` sets the source to a C string.
    unsafe {
        let mut frame: ffi::lua_Debug = std::mem::zeroed();
        for level in 0..LEVELS_MAX {
            if ffi::lua_getstack(state, level, &raw mut frame) == 0 {
                break;
            }
            ffi::lua_getinfo(state, c"Sl".as_ptr(), &raw mut frame);
            let source = CStr::from_ptr(frame.source);
            if frame.currentline > 0 && source.to_bytes() != PRELUDE_NAME.as_bytes() {
                return Some((source, frame.currentline));
            }
        }
    }
    None
}
