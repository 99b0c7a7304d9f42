//! Converts RESP replies to Lua values.
//!
//! A script gets a reply for every command that it calls, so replies are pushed onto the Lua stack
//! as they are parsed, without an intermediate representation.
//!
//! Source: <https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion>.

#![expect(unsafe_code, reason = "pushes values with the raw Lua C API")]

use std::ffi::{CStr, c_int};

use mlua::ffi::{self, lua_State};

/// Pushes the error table `{err = text}`, marked so that it is not counted again in the error
/// statistics.
///
/// # Safety
/// The state must be valid. The function may raise a Lua error, so no frame between it and Lua may
/// hold a value with a destructor.
pub(crate) unsafe fn push_error(state: *mut lua_State, text: &[u8]) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves the stack space.
    unsafe {
        ffi::luaL_checkstack_(state, 4, c"reply".as_ptr());
        ffi::lua_createtable(state, 0, 2);
        push_string(state, text);
        ffi::lua_setfield(state, -2, c"err".as_ptr());
        ffi::lua_pushboolean(state, 1);
        ffi::lua_setfield(state, -2, c"ignore_error_stats_update".as_ptr());
    }
}

/// # Safety
/// Same as for [`push_error`], and the stack must have space for one more value.
pub(crate) unsafe fn push_string(state: *mut lua_State, text: &[u8]) {
    // SAFETY: the caller guarantees a valid state and stack space.
    unsafe { ffi::lua_pushlstring_(state, text.as_ptr().cast(), text.len()) };
}

/// Pushes the reply at the start of `rest`, which must be valid RESP from the engine, and advances
/// `rest` past it. Returns false if the reply is an error.
///
/// # Safety
/// Same as for [`push_error`].
pub(crate) unsafe fn push_reply(state: *mut lua_State, rest: &mut &[u8]) -> bool {
    let is_ok = rest.first() != Some(&b'-');
    // SAFETY: `push_value` has the same requirements as this function.
    unsafe { push_value(state, rest) };
    is_ok
}

/// # Safety
/// As for [`push_error`].
unsafe fn push_value(state: *mut lua_State, rest: &mut &[u8]) {
    let (kind, line) = next_line(rest);
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves the stack space
    // for each value.
    unsafe {
        ffi::luaL_checkstack_(state, 4, c"reply".as_ptr());
        match kind {
            b'$' | b'*' if line == b"-1" => ffi::lua_pushboolean(state, 0),
            b'$' => push_string(state, take_bulk(line, rest)),
            b':' => ffi::lua_pushnumber(state, parse_integer(line) as f64),
            b'*' | b'>' => push_array(state, parse_integer(line) as c_int, rest),
            b'+' => push_wrapped(state, c"ok", || push_string(state, line)),
            b'-' => push_error(state, line),
            b'#' => ffi::lua_pushboolean(state, c_int::from(line == b"t")),
            b',' => push_wrapped(state, c"double", || ffi::lua_pushnumber(state, double(line))),
            b'(' => push_wrapped(state, c"big_number", || push_string(state, line)),
            b'=' => push_wrapped(state, c"verbatim_string", || {
                push_verbatim(state, take_bulk(line, rest))
            }),
            b'%' => {
                push_wrapped(state, c"map", || push_map(state, parse_integer(line) as c_int, rest))
            }
            b'~' => {
                push_wrapped(state, c"set", || push_set(state, parse_integer(line) as c_int, rest))
            }
            b'|' => {
                // Scripts do not see attributes: discard this one and push the reply it annotates.
                push_map(state, parse_integer(line) as c_int, rest);
                ffi::lua_pop(state, 1);
                push_value(state, rest);
            }
            // `_`, the null of RESP3.
            _ => ffi::lua_pushnil(state),
        }
    }
}

/// Pushes a table with the single field `name`, whose value `push` pushes.
///
/// # Safety
/// As for [`push_error`].
unsafe fn push_wrapped(state: *mut lua_State, name: &CStr, push: impl FnOnce()) {
    // SAFETY: the caller guarantees a valid state and has reserved the stack space.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push();
        ffi::lua_setfield(state, -2, name.as_ptr());
    }
}

/// # Safety
/// As for [`push_error`].
unsafe fn push_array(state: *mut lua_State, len: c_int, rest: &mut &[u8]) {
    // SAFETY: the caller guarantees a valid state and has reserved space for the table.
    unsafe {
        ffi::lua_createtable(state, len, 0);
        for index in 1..=len {
            push_value(state, rest);
            ffi::lua_rawseti_(state, -2, index);
        }
    }
}

/// # Safety
/// As for [`push_error`].
unsafe fn push_map(state: *mut lua_State, pairs: c_int, rest: &mut &[u8]) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves the stack space.
    unsafe {
        ffi::luaL_checkstack_(state, 4, c"reply".as_ptr());
        ffi::lua_createtable(state, 0, pairs);
        for _ in 0..pairs {
            push_value(state, rest);
            push_value(state, rest);
            ffi::lua_rawset(state, -3);
        }
    }
}

/// # Safety
/// As for [`push_error`].
unsafe fn push_set(state: *mut lua_State, len: c_int, rest: &mut &[u8]) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves the stack space.
    unsafe {
        ffi::luaL_checkstack_(state, 4, c"reply".as_ptr());
        ffi::lua_createtable(state, 0, len);
        for _ in 0..len {
            push_value(state, rest);
            ffi::lua_pushboolean(state, 1);
            ffi::lua_rawset(state, -3);
        }
    }
}

/// # Safety
/// As for [`push_error`].
unsafe fn push_verbatim(state: *mut lua_State, bytes: &[u8]) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves the stack space.
    unsafe {
        ffi::luaL_checkstack_(state, 4, c"reply".as_ptr());
        ffi::lua_createtable(state, 0, 2);
        push_string(state, &bytes[..3]);
        ffi::lua_setfield(state, -2, c"format".as_ptr());
        push_string(state, &bytes[4..]);
        ffi::lua_setfield(state, -2, c"string".as_ptr());
    }
}

/// Consumes one line and returns its type byte and the rest of it. A command that sends no reply
/// reads as null.
fn next_line<'a>(rest: &mut &'a [u8]) -> (u8, &'a [u8]) {
    let Some(end) = rest.iter().position(|byte| *byte == b'\r') else { return (b'_', b"") };
    let (line, tail) = rest.split_at(end);
    *rest = &tail[2..];
    (line[0], &line[1..])
}

fn take_bulk<'a>(line: &[u8], rest: &mut &'a [u8]) -> &'a [u8] {
    let (bytes, tail) = rest.split_at(parse_integer(line) as usize);
    *rest = &tail[2..];
    bytes
}

fn parse_integer(line: &[u8]) -> i64 {
    quoris_resp::parse_i64(line).expect("the engine writes valid integers")
}

fn double(line: &[u8]) -> f64 {
    match line {
        b"nan" | b"-nan" => f64::NAN,
        _ => quoris_resp::parse_double(line).expect("the engine writes valid doubles"),
    }
}
