//! Compiles and calls scripts with the raw Lua C API. For a short script, setting up a call through
//! `mlua` takes longer than the script itself.
//!
//! Arguments are pushed outside of a protected call. That cannot raise an error, because no memory
//! limit is in effect yet and an abort is only raised by running code.

#![expect(unsafe_code, reason = "scripts are invoked through the raw Lua C API")]

use std::ffi::c_int;
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Function, IntoLua, Lua, Result};
use quoris_engine::scripting::{Script, ScriptKind, ScriptParams};

use crate::meter::{AbortReason, Meter};
use crate::stack::{FIELD_NAMES, FieldRefs, Value};
use crate::values::push_string;
use crate::vm::lua_setreadonly;

/// A reference to a value in the Lua registry, as returned by `luaL_ref`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RegistryRef(c_int);

/// Owns a Lua state and calls functions on its main thread.
pub(crate) struct Invoker {
    lua: Lua,
    /// Declared after `lua`, which calls it until it is closed.
    meter: Rc<Meter>,
    state: *mut lua_State,
    error_handler: RegistryRef,
    load_library: RegistryRef,
    /// The strings `KEYS` and `ARGV`.
    arg_table_names: [RegistryRef; 2],
    fields: FieldRefs,
}

/// Why a call has failed.
pub(crate) enum Failure<'s> {
    /// The error that the script raised. The error handler turns it into a table, and a syntax
    /// error is a string.
    Raised(Value<'s>),
    Aborted(AbortReason),
}

/// The result of a call. It stays on the Lua stack until this is dropped.
pub(crate) struct Completion<'i> {
    invoker: &'i mut Invoker,
    status: c_int,
    /// The stack height before the call.
    base: c_int,
    /// The stack index of the result or error.
    index: c_int,
}

impl Completion<'_> {
    /// # Errors
    /// Fails if the call raised an error or was aborted.
    pub(crate) fn result(&self) -> std::result::Result<Value<'_>, Failure<'_>> {
        self.invoker.meter.check().map_err(Failure::Aborted)?;
        // SAFETY: `self` keeps the value on the stack, and its borrow prevents other calls.
        let value = unsafe { Value::at(self.invoker.state, self.index, &self.invoker.fields) };
        match self.status {
            ffi::LUA_OK => Ok(value),
            ffi::LUA_ERRMEM => Err(Failure::Aborted(AbortReason::Memory)),
            _ => Err(Failure::Raised(value)),
        }
    }

    /// Moves the result to the registry.
    pub(crate) fn store(self) -> RegistryRef {
        // SAFETY: the result is on top of the stack.
        RegistryRef(unsafe { ffi::luaL_ref(self.invoker.state, ffi::LUA_REGISTRYINDEX) })
    }
}

impl Drop for Completion<'_> {
    fn drop(&mut self) {
        // SAFETY: the stack is at least as high as before the call.
        unsafe { ffi::lua_settop(self.invoker.state, self.base) }
    }
}

impl Invoker {
    /// Takes over `lua`, for which `meter` was created, with the two entry points of the prelude.
    pub(crate) fn new(
        lua: Lua,
        meter: &Rc<Meter>,
        error_handler: Function,
        load_library: Function,
        fields: FieldRefs,
    ) -> Result<Self> {
        let invoker = Invoker {
            meter: Rc::clone(meter),
            state: meter.vm().state(),
            error_handler: store(&lua, error_handler)?,
            load_library: store(&lua, load_library)?,
            arg_table_names: [store(&lua, "KEYS")?, store(&lua, "ARGV")?],
            fields,
            lua,
        };
        // SAFETY: the invoker holds the meter until after it has closed the state.
        unsafe { meter.vm().attach(meter) };
        meter.vm().reset_steps();
        Ok(invoker)
    }

    /// Compiles a script or library. The result is its main function.
    pub(crate) fn compile(&mut self, script: &Script) -> Completion<'_> {
        let name =
            if script.kind == ScriptKind::Eval { c"@user_script" } else { c"@user_function" };
        let (state, source) = (self.state, script.body());
        // SAFETY: the compiler runs in protected mode and pushes one value.
        unsafe {
            self.complete(ffi::lua_gettop(state), || {
                ffi::luaL_loadbuffer(state, source.as_ptr().cast(), source.len(), name.as_ptr())
            })
        }
    }

    /// Runs a compiled script.
    pub(crate) fn call_script(
        &mut self,
        script: RegistryRef,
        parameters: ScriptParams<'_>,
    ) -> Completion<'_> {
        let [keys, argv] = self.arg_table_names;
        // SAFETY: the idle main thread has space for the pushes, and the globals are a table.
        unsafe {
            lua_setreadonly(self.state, ffi::LUA_GLOBALSINDEX, 0);
            self.push(keys);
            self.push_strings(parameters.keys());
            ffi::lua_rawset(self.state, ffi::LUA_GLOBALSINDEX);
            self.push(argv);
            self.push_strings(parameters.argv());
            ffi::lua_rawset(self.state, ffi::LUA_GLOBALSINDEX);
            lua_setreadonly(self.state, ffi::LUA_GLOBALSINDEX, 1);
            self.push(self.error_handler);
            self.push(script);
            self.call(0)
        }
    }

    /// Runs a compiled library, and releases it. The result is the table of its functions that the
    /// prelude's `load_library` describes.
    pub(crate) fn load_library(&mut self, library: RegistryRef) -> Completion<'_> {
        // SAFETY: the idle main thread has space for the pushes.
        unsafe {
            self.push(self.error_handler);
            self.push(self.load_library);
            self.push(library);
            self.release(library);
            self.call(1)
        }
    }

    /// Calls the function `name` of `functions`, a result of [`Self::load_library`].
    pub(crate) fn call_function(
        &mut self,
        functions: RegistryRef,
        name: &str,
        parameters: ScriptParams<'_>,
    ) -> Completion<'_> {
        // SAFETY: the idle main thread has space for the pushes, and `functions` is a table.
        unsafe {
            self.push(self.error_handler);
            self.push(functions);
            push_string(self.state, name.as_bytes());
            ffi::lua_rawget_(self.state, -2);
            ffi::lua_remove(self.state, -2);
            self.push_strings(parameters.keys());
            self.push_strings(parameters.argv());
            self.call(2)
        }
    }

    /// Removes a value from the registry.
    pub(crate) fn release(&mut self, reference: RegistryRef) {
        // SAFETY: the state is valid and has space for a temporary value.
        unsafe { ffi::luaL_unref(self.state, ffi::LUA_REGISTRYINDEX, reference.0) }
    }

    /// Drops the last script's `KEYS` and `ARGV` and runs a full collection.
    pub(crate) fn collect_garbage(&mut self) {
        // SAFETY: as in `call_script`. The only finalizers are those of `mlua`, which do not fail.
        unsafe {
            lua_setreadonly(self.state, ffi::LUA_GLOBALSINDEX, 0);
            for name in self.arg_table_names {
                self.push(name);
                ffi::lua_pushnil(self.state);
                ffi::lua_rawset(self.state, ffi::LUA_GLOBALSINDEX);
            }
            lua_setreadonly(self.state, ffi::LUA_GLOBALSINDEX, 1);
            ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// # Safety
    /// The stack must end with the error handler, a function and `arg_count` arguments.
    unsafe fn call(&mut self, arg_count: c_int) -> Completion<'_> {
        let state = self.state;
        // SAFETY: the caller guarantees the stack layout.
        unsafe {
            let base = ffi::lua_gettop(state) - arg_count - 2;
            self.complete(base, || ffi::lua_pcall(state, arg_count, 1, base + 1))
        }
    }

    /// Runs `protected_call` under the memory limit.
    ///
    /// # Safety
    /// `protected_call` must return a Lua status and leave its result on top, above `base`.
    unsafe fn complete(
        &mut self,
        base: c_int,
        protected_call: impl FnOnce() -> c_int,
    ) -> Completion<'_> {
        let vm = self.meter.vm();
        vm.limit_memory(&self.lua, Some(self.meter.limits().memory_bytes));
        let status = protected_call();
        vm.limit_memory(&self.lua, None);
        // SAFETY: the state is valid.
        let index = unsafe { ffi::lua_gettop(self.state) };
        Completion { invoker: self, status, base, index }
    }

    /// # Safety
    /// The stack must have space for one more value.
    unsafe fn push(&self, reference: RegistryRef) {
        // SAFETY: the caller guarantees stack space.
        unsafe { ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, reference.0) };
    }

    /// Pushes an array of strings.
    ///
    /// # Safety
    /// The stack must have space for two more values.
    unsafe fn push_strings<'a>(&self, strings: impl ExactSizeIterator<Item = &'a [u8]>) {
        // SAFETY: the caller guarantees stack space.
        unsafe {
            ffi::lua_createtable(self.state, strings.len() as c_int, 0);
            for (string, index) in strings.zip(1..) {
                push_string(self.state, string);
                ffi::lua_rawseti_(self.state, -2, index);
            }
        }
    }
}

pub(crate) fn intern_fields(lua: &Lua) -> Result<FieldRefs> {
    let mut fields = FieldRefs::default();
    for (reference, name) in fields.iter_mut().zip(FIELD_NAMES) {
        *reference = store(lua, name)?.0;
    }
    Ok(fields)
}

fn store(lua: &Lua, value: impl IntoLua) -> Result<RegistryRef> {
    let mut reference = 0;
    // SAFETY: the stack holds only the value, which `luaL_ref` pops.
    unsafe {
        lua.exec_raw::<()>(value, |state| reference = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX))
    }?;
    Ok(RegistryRef(reference))
}
