//! Invokes a compiled script or a library function.
//!
//! For a short script, setting up a call through `mlua` takes longer than the script itself.
//! Scripts are therefore invoked with the raw Lua C API, by one protected call of [`trampoline`],
//! which builds `KEYS` and `ARGV` and calls the script. The values that it needs are its upvalues
//! or are stored in the Lua registry under integer keys.
//!
//! ```text
//! Invoker::run ──► lua_pcall ──► trampoline ──► the script, or the prelude's `call` for a function
//!              ◄── true and a value, false and an error, or the error built by `trap`
//! ```
//!
//! As in [`crate::redis_call`], no value with a destructor may live in a frame that a Lua error can
//! jump across.

#![expect(unsafe_code, reason = "scripts are invoked through the raw Lua C API")]

use std::cell::Cell;
use std::ffi::c_int;
use std::ptr;

use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Result, Table, Value};
use quoris_engine::scripting::Parameters;

use crate::gate::{Visit, push_words, set_limit};
use crate::meter::PERIOD;
use crate::values::push_string;

/// A returned string up to this size is copied out of Lua instead of being wrapped in an `mlua`
/// handle.
const COPIED_BYTES_MAX: usize = 4096;

/// A reference to a value in the Lua registry, as returned by `luaL_ref`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Anchor(c_int);

impl Anchor {
    /// Returns the referenced function as an `mlua` handle.
    pub(crate) fn function(self, lua: &Lua) -> Result<Function> {
        // SAFETY: `exec_raw` provides stack space for the one value that is pushed.
        unsafe {
            lua.exec_raw((), |state| {
                ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, self.0.into());
            })
        }
    }
}

/// Invokes scripts in one interpreter.
pub(crate) struct Entrance {
    state: *mut lua_State,
    begin: Anchor,
    trap: Anchor,
    prepare: Anchor,
    globals: Anchor,
    /// The strings `KEYS` and `ARGV`.
    names: [Anchor; 2],
    /// A registry slot used to pass a result from the raw stack to `mlua`.
    parcel: Anchor,
    /// The last `writes` flag passed to the prelude's `prepare`, or `None` if its state is unknown.
    writes: Cell<Option<bool>>,
}

/// A script or function to call, with its arguments.
pub(crate) struct Called<'a> {
    /// The compiled script or library.
    pub program: Anchor,
    /// The function to call if `program` is a library.
    pub name: Option<&'a str>,
    pub parameters: Parameters<'a>,
    /// Whether the script may write.
    pub writes: bool,
}

/// The argument of [`trampoline`]. It must not have a destructor.
struct Entering<'a> {
    called: &'a Called<'a>,
    visit: *mut Visit<'static, 'static>,
    /// How many bytes the script may allocate on top of the current usage.
    allowed: usize,
    /// Whether the prelude's `prepare` must be called first.
    prepares: bool,
}

/// The result of an invocation.
pub(crate) enum Left {
    /// The script returned a string of at most [`COPIED_BYTES_MAX`] bytes.
    Text(Vec<u8>),
    /// The script returned any other value.
    Value(Value),
    /// The script raised an error. Errors that the prelude handled are tables.
    Error(Value),
}

impl Entrance {
    /// Creates the invoker from the table of entry points that the prelude returns.
    pub(crate) fn new(lua: &Lua, prelude: &Table) -> Result<Self> {
        let functions: (Function, Function, Function) =
            (prelude.raw_get("trap")?, prelude.raw_get("prepare")?, prelude.raw_get("call")?);
        let globals: Table = prelude.raw_get("globals")?;
        let (mut state, mut anchors) = (ptr::null_mut(), [0; 7]);
        // SAFETY: the stack holds the four arguments and has space for the pushes. Each value
        // becomes an upvalue of `trampoline` or is stored in the registry.
        unsafe {
            lua.exec_raw::<()>((functions.0, functions.1, functions.2, globals), |lua_state| {
                state = lua_state;
                push_string(state, b"KEYS");
                push_string(state, b"ARGV");
                for place in [1, 2, 4, 5, 6] {
                    ffi::lua_pushvalue(state, place);
                    anchors[place as usize] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                }
                ffi::lua_pushboolean(state, 0);
                anchors[0] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_pushcclosure(state, begin, 5);
                anchors[3] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_settop(state, 0);
            })?;
        }
        let [parcel, trap, prepare, begin, globals, keys, values] = anchors.map(Anchor);
        let (names, writes) = ([keys, values], Cell::new(None));
        Ok(Entrance { state, begin, trap, prepare, globals, names, parcel, writes })
    }

    /// Stores `function` in the registry. With `bypass_proxy`, its environment becomes the real
    /// globals table instead of the read-only proxy.
    pub(crate) fn anchor(
        &self,
        lua: &Lua,
        function: Function,
        sees_globals: bool,
    ) -> Result<Anchor> {
        let (mut anchor, globals) = (0, self.globals.0);
        // SAFETY: the stack holds the function and has space for one more value.
        unsafe {
            lua.exec_raw::<()>(function, |state| {
                if sees_globals {
                    ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, globals.into());
                    ffi::lua_setfenv(state, 1);
                }
                anchor = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            })?;
        }
        Ok(Anchor(anchor))
    }

    /// Resets the instruction counter of the hook to a full period.
    pub(crate) fn restart_count(&self) {
        // SAFETY: the Lua state lives as long as `self`.
        unsafe { restart_count(self.state) }
    }

    /// Removes a value from the registry.
    pub(crate) fn release(&self, anchor: Anchor) {
        // SAFETY: the Lua state lives as long as `self`. Overwriting an existing registry slot does
        // not allocate.
        unsafe { ffi::luaL_unref(self.state, ffi::LUA_REGISTRYINDEX, anchor.0) }
    }

    /// Forces the next invocation to call `prepare`, because other code has changed the prelude's
    /// state.
    pub(crate) fn unsettle(&self) {
        self.writes.set(None);
    }

    /// Calls a script, which may allocate `allowed_bytes` on top of the current usage.
    pub(crate) fn run(
        &self,
        lua: &Lua,
        called: &Called<'_>,
        visit: *mut Visit<'static, 'static>,
        allowed: usize,
    ) -> Result<Left> {
        let prepares = self.writes.replace(Some(called.writes)) != Some(called.writes);
        let mut entering = Entering { called, visit, allowed, prepares };
        let state = self.state;
        // SAFETY: the Lua state lives as long as `self`. No Lua code is running, so the stack is
        // nearly empty and has space for the pushes. Only the protected call can fail, and `args`
        // outlives it.
        unsafe {
            let top = ffi::lua_gettop(state);
            self.push(self.trap);
            self.push(self.begin);
            ffi::lua_pushlightuserdata(state, ptr::from_mut(&mut entering).cast());
            let status = ffi::lua_pcall(state, 1, 2, top + 1);
            set_limit(lua, 0);
            if called.name.is_none() {
                self.clear_words();
            }
            let is_fine = status == ffi::LUA_OK && ffi::lua_toboolean(state, -2) != 0;
            let left = self.left(lua, is_fine);
            ffi::lua_settop(state, top);
            left
        }
    }

    /// Resets the prelude's per-script state (the object numbers of `tostring`) after a script.
    pub(crate) fn tidy(&self) {
        // SAFETY: as in `run`. `prepare` only assigns variables, so it cannot fail.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            self.push(self.prepare);
            ffi::lua_pushboolean(self.state, c_int::from(self.writes.get() == Some(true)));
            ffi::lua_pcall(self.state, 1, 0, 0);
            ffi::lua_settop(self.state, top);
        }
    }

    /// Removes `KEYS` and `ARGV` from the globals.
    ///
    /// # Safety
    /// The state must be valid and have space for three more stack values.
    unsafe fn clear_words(&self) {
        // SAFETY: the caller guarantees stack space. Setting an existing field does not allocate. A
        // field that is missing after an earlier allocation failure is set while no memory limit is
        // in effect.
        unsafe {
            self.push(self.globals);
            for name in self.names {
                self.push(name);
                ffi::lua_pushnil(self.state);
                ffi::lua_rawset(self.state, -3);
            }
            ffi::lua_settop(self.state, -2);
        }
    }

    /// Converts the value on top of the stack into a result.
    ///
    /// # Safety
    /// The state must be valid, and its stack must hold a value and have space for one more.
    unsafe fn left(&self, lua: &Lua, is_fine: bool) -> Result<Left> {
        let state = self.state;
        // SAFETY: the caller guarantees a value on top. A string's buffer stays valid while the
        // string is on the stack.
        unsafe {
            let value = match ffi::lua_type(state, -1) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(state, -1) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(state, -1)),
                ffi::LUA_TSTRING if ffi::lua_objlen(state, -1) <= COPIED_BYTES_MAX => {
                    let mut len = 0;
                    let text = ffi::lua_tolstring(state, -1, &raw mut len);
                    let text = std::slice::from_raw_parts(text.cast::<u8>(), len).to_vec();
                    if is_fine {
                        return Ok(Left::Text(text));
                    }
                    Value::Nil
                }
                _ => self.bound(lua)?,
            };
            Ok(if is_fine { Left::Value(value) } else { Left::Error(value) })
        }
    }

    /// Returns the value on top of the stack as an `mlua` handle, and replaces it with nil.
    ///
    /// # Safety
    /// Same as for `read_result`.
    unsafe fn bound(&self, lua: &Lua) -> Result<Value> {
        let parcel = ffi::lua_Integer::from(self.parcel.0);
        // SAFETY: the caller guarantees a value on top. The registry slot already exists, so
        // setting it does not allocate.
        unsafe {
            ffi::lua_rawseti(self.state, ffi::LUA_REGISTRYINDEX, parcel);
            let value = lua.exec_raw::<Value>((), |state| {
                ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, parcel);
            });
            ffi::lua_pushboolean(self.state, 0);
            ffi::lua_rawseti(self.state, ffi::LUA_REGISTRYINDEX, parcel);
            // `lua_rawseti` popped the value, so restore the stack height.
            ffi::lua_pushnil(self.state);
            value
        }
    }

    /// # Safety
    /// The state must be valid and have space for one more stack value.
    unsafe fn push(&self, anchor: Anchor) {
        // SAFETY: the caller guarantees a valid state and stack space.
        unsafe { ffi::lua_rawgeti(self.state, ffi::LUA_REGISTRYINDEX, anchor.0.into()) };
    }
}

/// # Safety
/// `state` must be a valid Lua state.
unsafe fn restart_count(state: *mut lua_State) {
    // SAFETY: the caller guarantees a valid state. The same hook function is installed again.
    unsafe {
        let hook = ffi::lua_gethook(state);
        ffi::lua_sethook(state, hook, ffi::LUA_MASKCOUNT, PERIOD as c_int);
    }
}

/// Upvalue indices of [`trampoline`].
const PREPARE: c_int = 1;
const CALL: c_int = 2;
const GLOBALS: c_int = 3;
const KEYS: c_int = 4;
const VALUES: c_int = 5;

/// Calls a script with its keys and arguments. Returns `true` and the script's result, or `false`
/// and an error.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn begin(state: *mut lua_State) -> c_int {
    // SAFETY: only `Invoker::run` calls this, with a pointer to arguments that outlive the call.
    // The upvalues were set by `Invoker::new`.
    unsafe {
        let entering = &*ffi::lua_touserdata(state, 1).cast::<Entering<'static>>();
        let called = entering.called;
        if entering.prepares {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(PREPARE));
            ffi::lua_pushboolean(state, c_int::from(called.writes));
            ffi::lua_call(state, 1, 0);
            // Whether `prepare` runs depends on earlier scripts, so its instructions must not
            // count. Otherwise the script would exhaust its budget at a different instruction than
            // on other replicas.
            restart_count(state);
        }
        let Some(name) = called.name else {
            ffi::lua_pushboolean(state, 1);
            ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, called.program.0.into());
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(GLOBALS));
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(KEYS));
            push_words(state, called.parameters.keys());
            ffi::lua_rawset(state, -3);
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(VALUES));
            push_words(state, called.parameters.values());
            ffi::lua_rawset(state, -3);
            ffi::lua_settop(state, 3);
            limit(entering);
            ffi::lua_call(state, 0, 1);
            return 2;
        };
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(CALL));
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, called.program.0.into());
        push_string(state, name.as_bytes());
        push_words(state, called.parameters.keys());
        push_words(state, called.parameters.values());
        limit(entering);
        ffi::lua_call(state, 4, 2);
        2
    }
}

/// Enables the memory limit for the script.
///
/// # Safety
/// `args.context` must be alive and not otherwise borrowed.
unsafe fn limit(entering: &Entering<'_>) {
    // SAFETY: the caller guarantees exclusive access to a live context.
    let visit = unsafe { &mut *entering.visit };
    visit.limit = visit.lua.used_memory() + entering.allowed;
    set_limit(visit.lua, visit.limit);
}
