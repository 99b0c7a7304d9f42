//! Charges Lua's built-in functions to the script's step budget.
//!
//! A call of a built-in is a single instruction, regardless of the size of the strings or tables
//! that it processes. The wrapper in this module charges for the arguments before the call and for
//! the results after it. It calls the built-in's C function directly in its own frame, so that
//! error messages have the same function name and script location as without the wrapper. An
//! intermediate `mlua` function would lose both.

#![expect(unsafe_code, reason = "calls a Lua C function directly in the wrapper's frame")]

use std::ffi::{c_int, c_void};
use std::rc::Rc;

use mlua::{Error, Function, Lua, Result, ffi};

use crate::meter::{BYTES_PER_STEP, Meter};

/// Bytes per step for functions that process every byte of their input.
const PROCESSED_BYTES_PER_STEP: usize = 8;

/// The metered cost of a built-in, in addition to the cost of its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
enum CostModel {
    /// Only the results are charged.
    Results = 0,
    /// The size of its string arguments.
    Strings = 1,
    /// The elements from the position in the second argument to the end of the table (`insert`,
    /// `remove`).
    Shift = 2,
    /// The elements from the third argument to the fourth, or to the end of the table (`concat`).
    Concat = 3,
    /// `n log n` for a table of `n` elements (`sort`).
    Sort = 4,
    /// Like `Results`, after checking the range of `unpack` for overflow.
    Unpack = 5,
}

/// Wraps `native`, a C function without upvalues, so that it charges `meter` according to the named
/// cost model.
pub(crate) fn wrap_metered(
    lua: &Lua,
    meter: &Rc<Meter>,
    native: Function,
    cost_model: &str,
) -> Result<Function> {
    // These names are the ones that `prelude.lua` passes.
    let cost_model = match cost_model {
        "results" => CostModel::Results,
        "texts" => CostModel::Strings,
        "moved" => CostModel::Shift,
        "joined" => CostModel::Concat,
        "sorted" => CostModel::Sort,
        "unpacked" => CostModel::Unpack,
        _ => return Err(Error::runtime("unknown cost model")),
    };
    let meter = Rc::as_ptr(meter).cast_mut().cast::<c_void>();
    // SAFETY: exactly one value is on the stack, and it becomes the first upvalue of the closure
    // that replaces it. The second upvalue is the meter, which lives as long as the interpreter.
    unsafe {
        lua.exec_raw(native, |state| {
            ffi::lua_pushlightuserdata(state, meter);
            ffi::lua_pushinteger(state, cost_model as ffi::lua_Integer);
            ffi::lua_pushcclosure(state, call_metered, 3);
        })
    }
}

/// Calls the built-in in its first upvalue and charges for it.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn call_metered(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and the upvalues that `wrap_metered` set. The
    // built-in uses no upvalues, so it can run in this frame as if Lua had called it.
    unsafe {
        let Some(native) = ffi::lua_tocfunction(state, ffi::lua_upvalueindex(1)) else { return 0 };
        let meter = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(2)).cast::<Meter>();
        let cost_model = ffi::lua_tointeger(state, ffi::lua_upvalueindex(3));
        if meter.charge(upfront_cost(state, cost_model as i32)) {
            ffi::lua_pushstring(state, c"budget".as_ptr());
            ffi::lua_error(state);
        }
        if cost_model == CostModel::Unpack as ffi::lua_Integer && unpack_range_overflows(state) {
            ffi::luaL_error(state, c"too many results to unpack".as_ptr());
        }
        let results = native(state);
        let bytes = string_bytes(state, -results, -1);
        meter.charge((bytes / BYTES_PER_STEP) as i64 + i64::from(results));
        results
    }
}

/// Whether the number of results of `unpack(table, first, last)` does not fit a C `int`.
///
/// Lua 5.1 tests for this after a signed overflow, a test that the C compiler removes
/// (CVE-2025-46817). The arguments are converted exactly as Lua converts them, with the same
/// errors.
///
/// # Safety
/// The stack holds the arguments of the call. A Lua error may leave the function.
unsafe fn unpack_range_overflows(state: *mut ffi::lua_State) -> bool {
    // SAFETY: the caller guarantees the arguments. Lua accepts an index past the last argument.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        let len = ffi::lua_objlen(state, 1) as ffi::lua_Integer;
        let first = ffi::luaL_optinteger(state, 2, 1) as c_int;
        let last = ffi::luaL_optinteger(state, 3, len) as c_int;
        i64::from(last) - i64::from(first) >= i64::from(c_int::MAX)
    }
}

/// Returns the steps to charge before the call. `cost_model` is a [`CostModel`] discriminant.
///
/// # Safety
/// The stack must hold the arguments of the call.
unsafe fn upfront_cost(state: *mut ffi::lua_State, cost_model: i32) -> i64 {
    // SAFETY: the caller guarantees the arguments. Lua accepts an index past the last argument.
    unsafe {
        let last = ffi::lua_gettop(state);
        let len = || ffi::lua_objlen(state, 1) as i64;
        let is_table = ffi::lua_type(state, 1) == ffi::LUA_TTABLE;
        let number_arg = |index| {
            (ffi::lua_type(state, index) == ffi::LUA_TNUMBER)
                .then(|| ffi::lua_tonumber(state, index).clamp(-1e15, 1e15) as i64)
        };
        match cost_model {
            1 => (string_bytes(state, 1, last) / PROCESSED_BYTES_PER_STEP) as i64,
            2 if is_table && (last > 2 || number_arg(2).is_some()) => {
                let from = number_arg(2).unwrap_or_else(len);
                (len() - from).max(0)
            }
            3 if is_table => {
                let from = number_arg(3).unwrap_or(1);
                (number_arg(4).unwrap_or_else(len) - from).max(0)
            }
            4 if is_table => {
                let len = len();
                len * i64::from(len.max(1).ilog2())
            }
            _ => 0,
        }
    }
}

/// Returns the total length of the strings at stack indices `first..=last`.
///
/// # Safety
/// The indices must be valid.
unsafe fn string_bytes(state: *mut ffi::lua_State, first: c_int, last: c_int) -> usize {
    let mut bytes = 0;
    for index in first..=last {
        // SAFETY: the caller guarantees valid indices, and only the lengths of strings are read.
        unsafe {
            if ffi::lua_type(state, index) == ffi::LUA_TSTRING {
                bytes += ffi::lua_objlen(state, index);
            }
        }
    }
    bytes
}
