//! Invokes a compiled script or a library function through entry points of the *prelude*, the Lua
//! code that builds the sandbox.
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
use quoris_engine::scripting::ScriptParams;

use crate::meter::HOOK_PERIOD;
use crate::redis_call::{RunContext, push_string_array, set_memory_limit};
use crate::values::push_string;

/// A returned string up to this size is copied out of Lua instead of being wrapped in an `mlua`
/// handle.
const COPIED_BYTES_MAX: usize = 4096;

/// A reference to a value in the Lua registry, as returned by `luaL_ref`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegistryRef(c_int);

impl RegistryRef {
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
pub(crate) struct Invoker {
    state: *mut lua_State,
    trampoline: RegistryRef,
    error_handler: RegistryRef,
    /// The prelude's `prepare`, which resets its per-script state and sets whether the script may
    /// write.
    prepare: RegistryRef,
    globals: RegistryRef,
    /// The strings `KEYS` and `ARGV`.
    arg_table_names: [RegistryRef; 2],
    /// A registry slot used to pass a result from the raw stack to `mlua`.
    result_slot: RegistryRef,
    /// The last `may_write` flag passed to the prelude's `prepare`, or `None` if its state is
    /// unknown.
    prepared_for_writes: Cell<Option<bool>>,
}

/// A script or function to call, with its arguments.
pub(crate) struct Invocation<'a> {
    /// The compiled script or library.
    pub program: RegistryRef,
    /// The function to call if `program` is a library.
    pub name: Option<&'a str>,
    pub parameters: ScriptParams<'a>,
    /// Whether the script may write.
    pub may_write: bool,
}

/// The argument of [`trampoline`]. It must not have a destructor.
struct TrampolineArgs<'a> {
    invocation: &'a Invocation<'a>,
    context: *mut RunContext<'static, 'static>,
    /// How many bytes the script may allocate on top of the current usage.
    allowed_bytes: usize,
    /// Whether the prelude's `prepare` must be called first.
    needs_prepare: bool,
}

/// The result of an invocation.
pub(crate) enum InvokeResult {
    /// The script returned a string of at most [`COPIED_BYTES_MAX`] bytes.
    ShortString(Vec<u8>),
    /// The script returned any other value.
    Value(Value),
    /// The script raised an error. Errors that the prelude handled are tables.
    Error(Value),
}

impl Invoker {
    /// Creates the invoker from the table of entry points that the prelude returns.
    pub(crate) fn new(lua: &Lua, prelude: &Table) -> Result<Self> {
        let functions: (Function, Function, Function) =
            (prelude.raw_get("trap")?, prelude.raw_get("prepare")?, prelude.raw_get("call")?);
        let globals: Table = prelude.raw_get("globals")?;
        let (mut state, mut references) = (ptr::null_mut(), [0; 7]);
        // SAFETY: the stack holds the four arguments and has space for the pushes. Each value
        // becomes an upvalue of `trampoline` or is stored in the registry.
        unsafe {
            lua.exec_raw::<()>((functions.0, functions.1, functions.2, globals), |lua_state| {
                state = lua_state;
                push_string(state, b"KEYS");
                push_string(state, b"ARGV");
                for index in [1, 2, 4, 5, 6] {
                    ffi::lua_pushvalue(state, index);
                    references[index as usize] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                }
                ffi::lua_pushboolean(state, 0);
                references[0] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_pushcclosure(state, trampoline, 5);
                references[3] = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_settop(state, 0);
            })?;
        }
        let [result_slot, error_handler, prepare, trampoline_ref, globals, keys, argv] =
            references.map(RegistryRef);
        let (arg_table_names, prepared_for_writes) = ([keys, argv], Cell::new(None));
        Ok(Invoker {
            state,
            trampoline: trampoline_ref,
            error_handler,
            prepare,
            globals,
            arg_table_names,
            result_slot,
            prepared_for_writes,
        })
    }

    /// Stores `function` in the registry. With `bypass_proxy`, its environment becomes the real
    /// globals table instead of the read-only proxy.
    pub(crate) fn register(
        &self,
        lua: &Lua,
        function: Function,
        bypass_proxy: bool,
    ) -> Result<RegistryRef> {
        let (mut reference, globals) = (0, self.globals.0);
        // SAFETY: the stack holds the function and has space for one more value.
        unsafe {
            lua.exec_raw::<()>(function, |state| {
                if bypass_proxy {
                    ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, globals.into());
                    ffi::lua_setfenv(state, 1);
                }
                reference = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            })?;
        }
        Ok(RegistryRef(reference))
    }

    /// Resets the instruction counter of the hook to a full period.
    pub(crate) fn reset_hook_count(&self) {
        // SAFETY: the Lua state lives as long as `self`.
        unsafe { reset_hook_count(self.state) }
    }

    /// Removes a value from the registry.
    pub(crate) fn release(&self, reference: RegistryRef) {
        // SAFETY: the Lua state lives as long as `self`. Overwriting an existing registry slot does
        // not allocate.
        unsafe { ffi::luaL_unref(self.state, ffi::LUA_REGISTRYINDEX, reference.0) }
    }

    /// Forces the next invocation to call `prepare`, because other code has changed the prelude's
    /// state.
    pub(crate) fn invalidate_prepared(&self) {
        self.prepared_for_writes.set(None);
    }

    /// Calls a script, which may allocate `allowed_bytes` on top of the current usage.
    pub(crate) fn run(
        &self,
        lua: &Lua,
        invocation: &Invocation<'_>,
        context: *mut RunContext<'static, 'static>,
        allowed_bytes: usize,
    ) -> Result<InvokeResult> {
        let needs_prepare = self.prepared_for_writes.replace(Some(invocation.may_write))
            != Some(invocation.may_write);
        let mut args = TrampolineArgs { invocation, context, allowed_bytes, needs_prepare };
        let state = self.state;
        // SAFETY: the Lua state lives as long as `self`. No Lua code is running, so the stack is
        // nearly empty and has space for the pushes. Only the protected call can fail, and `args`
        // outlives it.
        unsafe {
            let top = ffi::lua_gettop(state);
            self.push(self.error_handler);
            self.push(self.trampoline);
            ffi::lua_pushlightuserdata(state, ptr::from_mut(&mut args).cast());
            let status = ffi::lua_pcall(state, 1, 2, top + 1);
            set_memory_limit(lua, 0);
            if invocation.name.is_none() {
                self.clear_keys_and_argv();
            }
            let is_ok = status == ffi::LUA_OK && ffi::lua_toboolean(state, -2) != 0;
            let result = self.read_result(lua, is_ok);
            ffi::lua_settop(state, top);
            result
        }
    }

    /// Resets the prelude's per-script state (the object numbers of `tostring`) after a script.
    pub(crate) fn reset_prelude(&self) {
        // SAFETY: as in `run`. `prepare` only assigns variables, so it cannot fail.
        unsafe {
            let top = ffi::lua_gettop(self.state);
            self.push(self.prepare);
            ffi::lua_pushboolean(
                self.state,
                c_int::from(self.prepared_for_writes.get() == Some(true)),
            );
            ffi::lua_pcall(self.state, 1, 0, 0);
            ffi::lua_settop(self.state, top);
        }
    }

    /// Removes `KEYS` and `ARGV` from the globals.
    ///
    /// # Safety
    /// The state must be valid and have space for three more stack values.
    unsafe fn clear_keys_and_argv(&self) {
        // SAFETY: the caller guarantees stack space. Setting an existing field does not allocate. A
        // field that is missing after an earlier allocation failure is set while no memory limit is
        // in effect.
        unsafe {
            self.push(self.globals);
            for name in self.arg_table_names {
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
    unsafe fn read_result(&self, lua: &Lua, is_ok: bool) -> Result<InvokeResult> {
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
                    if is_ok {
                        return Ok(InvokeResult::ShortString(text));
                    }
                    Value::Nil
                }
                _ => self.top_as_value(lua)?,
            };
            Ok(if is_ok { InvokeResult::Value(value) } else { InvokeResult::Error(value) })
        }
    }

    /// Returns the value on top of the stack as an `mlua` handle, and replaces it with nil.
    ///
    /// # Safety
    /// Same as for `read_result`.
    unsafe fn top_as_value(&self, lua: &Lua) -> Result<Value> {
        let result_slot = ffi::lua_Integer::from(self.result_slot.0);
        // SAFETY: the caller guarantees a value on top. The registry slot already exists, so
        // setting it does not allocate.
        unsafe {
            ffi::lua_rawseti(self.state, ffi::LUA_REGISTRYINDEX, result_slot);
            let value = lua.exec_raw::<Value>((), |state| {
                ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, result_slot);
            });
            ffi::lua_pushboolean(self.state, 0);
            ffi::lua_rawseti(self.state, ffi::LUA_REGISTRYINDEX, result_slot);
            // `lua_rawseti` popped the value, so restore the stack height.
            ffi::lua_pushnil(self.state);
            value
        }
    }

    /// # Safety
    /// The state must be valid and have space for one more stack value.
    unsafe fn push(&self, reference: RegistryRef) {
        // SAFETY: the caller guarantees a valid state and stack space.
        unsafe { ffi::lua_rawgeti(self.state, ffi::LUA_REGISTRYINDEX, reference.0.into()) };
    }
}

/// # Safety
/// `state` must be a valid Lua state.
unsafe fn reset_hook_count(state: *mut lua_State) {
    // SAFETY: the caller guarantees a valid state. The same hook function is installed again.
    unsafe {
        let hook = ffi::lua_gethook(state);
        ffi::lua_sethook(state, hook, ffi::LUA_MASKCOUNT, HOOK_PERIOD as c_int);
    }
}

/// Upvalue indices of [`trampoline`].
const PREPARE: c_int = 1;
const CALL: c_int = 2;
const GLOBALS: c_int = 3;
const KEYS: c_int = 4;
const ARGV: c_int = 5;

/// Calls a script with its keys and arguments. Returns `true` and the script's result, or `false`
/// and an error.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn trampoline(state: *mut lua_State) -> c_int {
    // SAFETY: only `Invoker::run` calls this, with a pointer to arguments that outlive the call.
    // The upvalues were set by `Invoker::new`.
    unsafe {
        let args = &*ffi::lua_touserdata(state, 1).cast::<TrampolineArgs<'static>>();
        let invocation = args.invocation;
        if args.needs_prepare {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(PREPARE));
            ffi::lua_pushboolean(state, c_int::from(invocation.may_write));
            ffi::lua_call(state, 1, 0);
            // Whether `prepare` runs depends on earlier scripts, so its instructions must not
            // count. Otherwise the script would exhaust its budget at a different instruction than
            // on other replicas.
            reset_hook_count(state);
        }
        let Some(name) = invocation.name else {
            ffi::lua_pushboolean(state, 1);
            ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, invocation.program.0.into());
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(GLOBALS));
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(KEYS));
            push_string_array(state, invocation.parameters.keys());
            ffi::lua_rawset(state, -3);
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(ARGV));
            push_string_array(state, invocation.parameters.argv());
            ffi::lua_rawset(state, -3);
            ffi::lua_settop(state, 3);
            enable_memory_limit(args);
            ffi::lua_call(state, 0, 1);
            return 2;
        };
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(CALL));
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, invocation.program.0.into());
        push_string(state, name.as_bytes());
        push_string_array(state, invocation.parameters.keys());
        push_string_array(state, invocation.parameters.argv());
        enable_memory_limit(args);
        ffi::lua_call(state, 4, 2);
        2
    }
}

/// Enables the memory limit for the script.
///
/// # Safety
/// `args.context` must be alive and not otherwise borrowed.
unsafe fn enable_memory_limit(args: &TrampolineArgs<'_>) {
    // SAFETY: the caller guarantees exclusive access to a live context.
    let context = unsafe { &mut *args.context };
    context.memory_limit = context.lua.used_memory() + args.allowed_bytes;
    set_memory_limit(context.lua, context.memory_limit);
}
