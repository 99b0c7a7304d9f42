//! Lua C functions that need the raw stack: `pcall`, and helpers for the prelude.
//!
//! No value with a destructor may live in their frames, because Lua errors jump across them.

#![expect(unsafe_code, reason = "implements Lua C functions that use the raw stack")]

use std::ffi::c_int;

use mlua::ffi::{self, lua_State};
use mlua::{Lua, Result, Table};

use crate::values::push_string;
use crate::vm::{lua_setreadonly, script_location};

/// Adds `pcall` and the helpers for the prelude to `table`.
pub(crate) fn install(lua: &Lua, table: &Table) -> Result<()> {
    let functions: [(&str, ffi::lua_CFunction); 4] =
        [("pcall", pcall), ("location", location), ("readonly", readonly), ("wrap", wrap)];
    for (name, function) in functions {
        // SAFETY: the functions have no upvalues and check their arguments.
        table.raw_set(name, unsafe { lua.create_c_function(function) }?)?;
    }
    Ok(())
}

/// `pcall`. As in Redis, it returns the message of a command error instead of its table.
unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: Lua provides a valid state with space for `LUA_MINSTACK` more values. After a failed
    // call, the stack holds the status and the error.
    unsafe {
        ffi::luaL_checkany(state, 1);
        ffi::lua_pushboolean(state, 1);
        ffi::lua_insert(state, 1);
        if ffi::lua_pcall(state, ffi::lua_gettop(state) - 2, ffi::LUA_MULTRET, 0) == ffi::LUA_OK {
            return ffi::lua_gettop(state);
        }
        ffi::lua_pushboolean(state, 0);
        ffi::lua_replace(state, 1);
        if ffi::lua_type(state, 2) == ffi::LUA_TTABLE {
            ffi::lua_getfield(state, 2, c"err".as_ptr());
            if ffi::lua_isstring(state, 3) != 0 {
                ffi::lua_replace(state, 2);
            }
        }
        ffi::lua_settop(state, 2);
        2
    }
}

/// Returns the source name and line of the innermost script function, or nothing.
unsafe extern "C-unwind" fn location(state: *mut lua_State) -> c_int {
    // SAFETY: Lua provides the running thread with space for the results.
    unsafe {
        let Some((source, line)) = script_location(state) else { return 0 };
        push_string(state, source.to_bytes());
        ffi::lua_pushinteger(state, line.into());
        2
    }
}

/// Makes its argument, a table, read-only and returns it.
unsafe extern "C-unwind" fn readonly(state: *mut lua_State) -> c_int {
    // SAFETY: Lua provides a valid state, and the argument is checked to be a table.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_settop(state, 1);
        lua_setreadonly(state, 1, 1);
        1
    }
}

/// Wraps its argument, a Lua function without results, in a C function. A tail call of a C function
/// keeps the caller's frame, so an error still has the caller's location.
unsafe extern "C-unwind" fn wrap(state: *mut lua_State) -> c_int {
    unsafe extern "C-unwind" fn call_upvalue(state: *mut lua_State) -> c_int {
        // SAFETY: Lua provides a valid state with the arguments and space for one more value.
        unsafe {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, ffi::lua_gettop(state) - 1, 0);
        }
        0
    }
    // SAFETY: Lua provides a valid state. The one value on the stack becomes the upvalue.
    unsafe {
        ffi::lua_settop(state, 1);
        ffi::lua_pushcclosure(state, call_upvalue, 1);
    }
    1
}
