//! Wraps a function that returns its errors in one that raises them.
//!
//! Functions implemented in Rust or in `prelude.lua` return `true` and their results, or `false`
//! and an error. To a script they must behave like C functions: a string error is prefixed with the
//! caller's source location, and a script that ends with `return redis.call(…)` still has its frame
//! when the error is raised. A wrapper written in Lua would replace that frame through the tail
//! call. `mlua` has no safe way to raise an arbitrary Lua value, so this module uses the C API.

#![expect(unsafe_code, reason = "raising a Lua error leaves the function with longjmp")]

use std::ffi::c_int;

use mlua::ffi;
use mlua::{Function, Lua, Result};

/// Returns a function that calls `raw` and either returns its results or raises its error.
pub(crate) fn guard(lua: &Lua, raw: Function) -> Result<Function> {
    // SAFETY: exactly one value is on the stack, and it becomes the upvalue of the closure that
    // replaces it. `guarded` depends only on that upvalue.
    unsafe { lua.exec_raw(raw, |state| ffi::lua_pushcclosure(state, guarded, 1)) }
}

/// Calls the function in its upvalue and raises the error that it returns, if any.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn guarded(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state, only the arguments on the stack, and space for
    // `LUA_MINSTACK` more values. Every index below refers to a pushed value.
    unsafe {
        let args = ffi::lua_gettop(state);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_call(state, args, ffi::LUA_MULTRET);
        if ffi::lua_toboolean(state, 1) != 0 {
            return ffi::lua_gettop(state) - 1;
        }
        ffi::lua_settop(state, 2);
        if ffi::lua_type(state, 2) == ffi::LUA_TSTRING {
            ffi::luaL_where(state, 1);
            ffi::lua_insert(state, 2);
            ffi::lua_concat(state, 2);
        }
        ffi::lua_error(state)
    }
}
