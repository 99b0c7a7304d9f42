//! `redis.call`, `redis.pcall` and `redis.acl_check_cmd`: the bridge from a script to the engine's
//! commands.
//!
//! Short scripts spend most of their time here, so this module uses the raw Lua C API. Arguments
//! are copied once from the Lua stack into the buffer that the engine reads, and replies are pushed
//! directly onto the stack.
//!
//! A Lua error unwinds with `longjmp`, which runs no destructors. Values with destructors therefore
//! live only in functions that make no Lua call that can fail. A panic in the engine is caught, and
//! resumed after Lua has returned.

#![expect(unsafe_code, reason = "implements Lua C functions that use the raw stack")]

use std::any::Any;
use std::cell::Cell;
use std::ffi::c_int;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr;

use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Result, Table};
use quoris_engine::Args;
use quoris_resp::{Span, format_double};

use crate::entrance::{Called, Entrance, Left};
use crate::meter::{BYTES_PER_STEP, CALL_STEPS, Ending, Meter};
use crate::number;
use crate::recorder::Recorder;
use crate::values::{push_error, push_reply, push_string};

const NO_ARGUMENT: &[u8] = b"ERR Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &[u8] = b"ERR Lua redis lib command arguments must be strings or integers";
const NO_COMMAND: &[u8] = b"ERR Invalid command passed to redis.acl_check_cmd()";
const NO_SCRIPT: &[u8] = b"ERR no script is running";

/// Each function's name and the `kind` upvalue that identifies it to [`dispatch`].
const FUNCTIONS: [(&str, isize); 3] = [("call", CALL), ("pcall", PCALL), ("acl_check_cmd", CHECK)];
const CALL: isize = 0;
const PCALL: isize = 1;
const CHECK: isize = 2;

/// Connects the Lua functions of one interpreter to the running script. They hold a pointer to its
/// `context` cell.
pub(crate) struct Gate {
    /// The context of the running script, or null between scripts.
    visit: Box<Cell<*mut Visit<'static, 'static>>>,
    /// Reused from one script to the next.
    words: Cell<Words>,
}

/// The argument bytes of one command, and the span of each argument.
type Words = (Vec<u8>, Vec<Span>);

/// The state that `redis.call` needs during one run of a script.
pub(crate) struct Visit<'r, 'c> {
    pub lua: &'r Lua,
    meter: &'r Meter,
    recorder: &'r mut Recorder<'c>,
    /// The interpreter's memory limit in bytes.
    pub limit: usize,
    words: Words,
    /// A panic caught in the engine, to be resumed after the script is aborted.
    panic: Option<Box<dyn Any + Send>>,
}

/// The outcome of a call from Lua. It must not have a destructor.
#[derive(Clone, Copy)]
enum Said {
    /// The command's RESP reply, which the recorder owns.
    Reply(*const [u8]),
    /// The result of `redis.acl_check_cmd`.
    Permits(bool),
    /// The call was rejected with this error message.
    Refused(&'static [u8]),
    /// The script must be aborted.
    Ended,
}

impl Gate {
    pub(crate) fn new() -> Gate {
        Gate { visit: Box::new(Cell::new(ptr::null_mut())), words: Cell::default() }
    }

    /// Adds the three functions to `table`. They must not be called after the bridge is dropped.
    pub(crate) fn offer(&self, lua: &Lua, table: &Table) -> Result<()> {
        for (name, kind) in FUNCTIONS {
            let gate = ptr::from_ref(&*self.visit);
            // SAFETY: the two pushed values become the closure's two upvalues.
            let function: Function = unsafe {
                lua.exec_raw((), |state| {
                    ffi::lua_pushlightuserdata(state, gate.cast_mut().cast());
                    ffi::lua_pushinteger(state, kind as ffi::lua_Integer);
                    ffi::lua_pushcclosure(state, enter, 2);
                })
            }?;
            table.raw_set(name, function)?;
        }
        Ok(())
    }

    /// Runs a script with access to the commands. It may allocate `allowed_bytes` on top of the
    /// current usage.
    pub(crate) fn run(
        &self,
        entrance: &Entrance,
        (lua, meter, allowed): (&Lua, &Meter, usize),
        called: &Called<'_>,
        recorder: &mut Recorder<'_>,
    ) -> Result<Left> {
        let words = self.words.take();
        let mut visit = Visit { lua, meter, recorder, limit: 0, words, panic: None };
        let visit = ptr::from_mut(&mut visit);
        self.visit.set(visit.cast());
        let left = entrance.run(lua, called, visit.cast(), allowed);
        self.visit.set(ptr::null_mut());
        // SAFETY: the context lives until this function returns, and Lua's pointer to it has just
        // been cleared.
        let visit = unsafe { &mut *visit };
        self.words.set(std::mem::take(&mut visit.words));
        if let Some(panic) = visit.panic.take() {
            resume_unwind(panic);
        }
        left
    }
}

/// Sets the interpreter's memory limit in bytes. Zero means unlimited.
pub(crate) fn set_limit(lua: &Lua, bytes: usize) {
    lua.set_memory_limit(bytes).expect("the interpreter uses a counting allocator");
}

/// Pushes an array of strings.
///
/// # Safety
/// Same as for [`push_error`].
pub(crate) unsafe fn push_words<'a>(
    state: *mut lua_State,
    words: impl ExactSizeIterator<Item = &'a [u8]>,
) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves space for a table
    // and a string.
    unsafe {
        ffi::luaL_checkstack(state, 4, ptr::null());
        ffi::lua_createtable(state, words.len() as c_int, 0);
        for (at, word) in words.enumerate() {
            push_string(state, word);
            ffi::lua_rawseti(state, -2, at as ffi::lua_Integer + 1);
        }
    }
}

/// The Lua C function behind `redis.call`, `redis.pcall` and `redis.acl_check_cmd`.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and the upvalues that `install` set. A non-null
    // context is alive, because `run` clears the pointer before it returns. A reply stays valid
    // until the next call.
    unsafe {
        let gate = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        let kind = ffi::lua_tointeger(state, ffi::lua_upvalueindex(2)) as isize;
        let visit = (*gate.cast::<Cell<*mut Visit<'static, 'static>>>()).get();
        if visit.is_null() {
            push_error(state, NO_SCRIPT);
            ffi::lua_error(state);
        }
        // In a dedicated interpreter the memory limit affects the result, so it is lifted while the
        // reply is pushed and checked afterwards.
        let is_exact = (*visit).meter.is_exact;
        if is_exact {
            set_limit((*visit).lua, 0);
        }
        let said = ask(state, &mut *visit, kind);
        // The arguments may fill the whole stack, and the result needs space.
        ffi::lua_settop(state, 0);
        let is_fine = match said {
            Said::Reply(reply) => push_reply(state, &mut &*reply),
            Said::Permits(may) => {
                ffi::lua_pushboolean(state, c_int::from(may));
                true
            }
            Said::Refused(text) => {
                push_error(state, text);
                false
            }
            Said::Ended => {
                ffi::lua_pushnil(state);
                ffi::lua_error(state);
            }
        };
        if is_exact {
            set_limit((*visit).lua, (*visit).limit);
            if (*visit).lua.used_memory() > (*visit).limit {
                (*visit).meter.end(Ending::Memory);
                ffi::lua_pushnil(state);
                ffi::lua_error(state);
            }
        }
        if is_fine || kind == PCALL { 1 } else { ffi::lua_error(state) }
    }
}

/// Copies the arguments from the stack and executes the call in the engine.
///
/// # Safety
/// The state must be valid, and its stack must hold only the arguments of the call.
unsafe fn ask(state: *mut lua_State, visit: &mut Visit<'_, '_>, kind: isize) -> Said {
    let (bytes, spans) = &mut visit.words;
    bytes.clear();
    spans.clear();
    // SAFETY: the caller guarantees a valid state.
    let count = unsafe { ffi::lua_gettop(state) };
    if count == 0 {
        return Said::Refused(NO_ARGUMENT);
    }
    let has_exact_numbers = visit.recorder.calls().has_exact_numbers();
    for place in 1..=count {
        let start = bytes.len() as u32;
        // SAFETY: the state is valid, and the index is at most the number of arguments.
        if !unsafe { push_word(state, place, has_exact_numbers, bytes) } {
            return Said::Refused(BAD_ARGUMENT);
        }
        spans.push(Span { start, len: bytes.len() as u32 - start });
        if bytes.len() > visit.meter.memory_limit.get() {
            visit.meter.end(Ending::Memory);
            return Said::Ended;
        }
    }
    catch_unwind(AssertUnwindSafe(|| answer(visit, kind))).unwrap_or_else(|panic| {
        visit.panic = Some(panic);
        visit.meter.end(Ending::Memory);
        Said::Ended
    })
}

fn answer(visit: &mut Visit<'_, '_>, kind: isize) -> Said {
    let words = Args::new(&visit.words.0, &visit.words.1);
    if kind == CHECK {
        let may = visit.recorder.calls().permits(&words);
        return may.map_or(Said::Refused(NO_COMMAND), Said::Permits);
    }
    let Some(range) = visit.recorder.call(words, visit.meter.protocol.get()) else {
        visit.meter.end(Ending::Memory);
        return Said::Ended;
    };
    let moved = visit.words.0.len() + range.len();
    visit.meter.charge(CALL_STEPS + (moved / BYTES_PER_STEP) as i64);
    Said::Reply(ptr::from_ref(visit.recorder.reply(range)))
}

/// Appends the argument at stack position `index` to `bytes`. Returns false if it is not a string
/// or a number.
///
/// # Safety
/// The state must be valid and have a value at `index`. This function does not allocate in Lua.
unsafe fn push_word(
    state: *mut lua_State,
    place: c_int,
    has_exact_numbers: bool,
    bytes: &mut Vec<u8>,
) -> bool {
    // SAFETY: the caller guarantees a value at the index. A string's buffer stays valid while the
    // string is on the stack.
    unsafe {
        match ffi::lua_type(state, place) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, place, &raw mut len);
                bytes.extend_from_slice(std::slice::from_raw_parts(text.cast(), len));
            }
            ffi::LUA_TNUMBER if has_exact_numbers => {
                let text = number::general(ffi::lua_tonumber(state, place), 17);
                bytes.extend_from_slice(text.as_bytes());
            }
            ffi::LUA_TNUMBER => push_number(ffi::lua_tonumber(state, place), bytes),
            _ => return false,
        }
    }
    true
}

/// Appends a number in the format of double replies, except that negative zero becomes `0`.
fn push_number(value: f64, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(format_double(if value == 0.0 { 0.0 } else { value }).as_bytes());
}
