//! Lua C functions that need the raw stack: `pcall`, helpers for the prelude, and [`guard`].
//!
//! No value with a destructor may live in their frames, because Lua errors jump across them.

#![expect(unsafe_code, reason = "implements Lua C functions that use the raw stack")]

use std::ffi::{CStr, c_int, c_void};

use mlua::ffi::{self, lua_State};
use mlua::{Function, LightUserData, Lua, MultiValue, Result, Table, Value};

use crate::values::push_string;
use crate::vm::{lua_outofmemory, lua_setreadonly, script_location};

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

pub(crate) fn make_readonly(lua: &Lua, table: Table) -> Result<Table> {
    // SAFETY: the stack holds only the table, which stays there as the result.
    unsafe { lua.exec_raw(table, |state| _ = lua_setreadonly(state, 1, 1)) }
}

/// Returns whether `table` has a metatable whose field `name` is true. `Table::metatable` is not
/// used because it panics if the memory limit is reached.
pub(crate) fn has_metafield(lua: &Lua, table: &Table, name: &CStr) -> Result<bool> {
    // SAFETY: the stack holds only the table. The field, if there is one, takes its place.
    unsafe {
        lua.exec_raw(table, |state| {
            ffi::luaL_getmetafield(state, 1, name.as_ptr());
            ffi::lua_remove(state, 1);
        })
    }
}

/// Wraps a function that returns its errors in one that raises them, because `mlua` can only raise
/// its own userdata.
///
/// `raw` returns `true` and its results, or `false` and an error. A string error is prefixed with
/// the caller's source location, as by a C function. A nil error stands for a memory error.
pub(crate) fn guard(lua: &Lua, raw: Function) -> Result<Function> {
    // SAFETY: exactly one value is on the stack, and it becomes the upvalue of the closure that
    // replaces it. `guarded` depends only on that upvalue.
    unsafe { lua.exec_raw(raw, |state| ffi::lua_pushcclosure(state, guarded, 1)) }
}

/// The address that marks the results of [`spread`].
fn spread_marker() -> *mut c_void {
    static MARKER: u8 = 0;
    (&raw const MARKER).cast_mut().cast()
}

/// The results for which a [guarded](guard) function returns the first `count` elements of `table`.
pub(crate) fn spread(table: Table, count: usize) -> MultiValue {
    let marker = Value::LightUserData(LightUserData(spread_marker()));
    MultiValue::from_iter([marker, Value::Number(count as f64), Value::Table(table)])
}

unsafe extern "C-unwind" fn guarded(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state, only the arguments on the stack, and space for
    // `LUA_MINSTACK` more values. Every index below refers to a pushed value.
    unsafe {
        let args = ffi::lua_gettop(state);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        match ffi::lua_pcall(state, args, ffi::LUA_MULTRET, 0) {
            ffi::LUA_OK if ffi::lua_touserdata(state, 2) == spread_marker() => {
                let count = ffi::lua_tonumber(state, 3) as c_int;
                ffi::lua_replace(state, 1);
                ffi::lua_settop(state, 1);
                if ffi::lua_checkstack(state, count) != 0 {
                    for index in 1..=count {
                        ffi::lua_rawgeti(state, 1, index.into());
                    }
                    return count;
                }
                push_string(state, b"stack overflow");
            }
            ffi::LUA_OK if ffi::lua_toboolean(state, 1) != 0 => return ffi::lua_gettop(state) - 1,
            ffi::LUA_OK => ffi::lua_settop(state, 2),
            ffi::LUA_ERRMEM => lua_outofmemory(state),
            // `mlua` found no stack space for the arguments or results. Scripts must not get hold
            // of its error object.
            _ => push_string(state, b"stack overflow"),
        }
        match ffi::lua_type(state, 2) {
            ffi::LUA_TNIL => lua_outofmemory(state),
            ffi::LUA_TSTRING => {
                ffi::luaL_where(state, 1);
                ffi::lua_insert(state, 2);
                ffi::lua_concat(state, 2);
            }
            _ => {}
        }
        ffi::lua_error(state)
    }
}
