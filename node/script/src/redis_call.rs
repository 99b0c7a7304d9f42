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

use crate::invoke::{Invocation, InvokeResult, Invoker};
use crate::meter::{AbortReason, BYTES_PER_STEP, CALL_STEPS, Meter};
use crate::number;
use crate::recorder::Recorder;
use crate::values::{push_error, push_reply, push_string};

const NO_ARGUMENT: &[u8] = b"ERR Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &[u8] = b"ERR Lua redis lib command arguments must be strings or integers";
const NO_COMMAND: &[u8] = b"ERR Invalid command passed to redis.acl_check_cmd()";
const NO_SCRIPT: &[u8] = b"ERR no script is running";

/// Each function's name and the `kind` upvalue that identifies it to [`dispatch`].
const FUNCTIONS: [(&str, isize); 3] =
    [("call", CALL), ("pcall", PCALL), ("acl_check_cmd", ACL_CHECK)];
const CALL: isize = 0;
const PCALL: isize = 1;
const ACL_CHECK: isize = 2;

/// Connects the Lua functions of one interpreter to the running script. They hold a pointer to its
/// `context` cell.
pub(crate) struct CommandBridge {
    /// The context of the running script, or null between scripts.
    context: Box<Cell<*mut RunContext<'static, 'static>>>,
    /// Reused from one script to the next.
    arg_buffer: Cell<ArgBuffer>,
}

/// The argument bytes of one command, and the span of each argument.
type ArgBuffer = (Vec<u8>, Vec<Span>);

/// The state that `redis.call` needs during one run of a script.
pub(crate) struct RunContext<'r, 'c> {
    pub lua: &'r Lua,
    meter: &'r Meter,
    recorder: &'r mut Recorder<'c>,
    /// The interpreter's memory limit in bytes.
    pub memory_limit: usize,
    arg_buffer: ArgBuffer,
    /// A panic caught in the engine, to be resumed after the script is aborted.
    panic: Option<Box<dyn Any + Send>>,
}

/// The outcome of a call from Lua. It must not have a destructor.
#[derive(Clone, Copy)]
enum CallOutcome {
    /// The command's RESP reply, which the recorder owns.
    Reply(*const [u8]),
    /// The result of `redis.acl_check_cmd`.
    Permitted(bool),
    /// The call was rejected with this error message.
    Rejected(&'static [u8]),
    /// The script must be aborted.
    Aborted,
}

impl CommandBridge {
    pub(crate) fn new() -> CommandBridge {
        CommandBridge { context: Box::new(Cell::new(ptr::null_mut())), arg_buffer: Cell::default() }
    }

    /// Adds the three functions to `table`. They must not be called after the bridge is dropped.
    pub(crate) fn install(&self, lua: &Lua, table: &Table) -> Result<()> {
        for (name, kind) in FUNCTIONS {
            let context_cell = ptr::from_ref(&*self.context);
            // SAFETY: the two pushed values become the closure's two upvalues.
            let function: Function = unsafe {
                lua.exec_raw((), |state| {
                    ffi::lua_pushlightuserdata(state, context_cell.cast_mut().cast());
                    ffi::lua_pushinteger(state, kind as ffi::lua_Integer);
                    ffi::lua_pushcclosure(state, dispatch, 2);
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
        invoker: &Invoker,
        (lua, meter, allowed_bytes): (&Lua, &Meter, usize),
        invocation: &Invocation<'_>,
        recorder: &mut Recorder<'_>,
    ) -> Result<InvokeResult> {
        let arg_buffer = self.arg_buffer.take();
        let mut context =
            RunContext { lua, meter, recorder, memory_limit: 0, arg_buffer, panic: None };
        let context = ptr::from_mut(&mut context);
        self.context.set(context.cast());
        let result = invoker.run(lua, invocation, context.cast(), allowed_bytes);
        self.context.set(ptr::null_mut());
        // SAFETY: the context lives until this function returns, and Lua's pointer to it has just
        // been cleared.
        let context = unsafe { &mut *context };
        self.arg_buffer.set(std::mem::take(&mut context.arg_buffer));
        if let Some(panic) = context.panic.take() {
            resume_unwind(panic);
        }
        result
    }
}

/// Sets the interpreter's memory limit in bytes. Zero means unlimited.
pub(crate) fn set_memory_limit(lua: &Lua, bytes: usize) {
    lua.set_memory_limit(bytes).expect("the interpreter uses a counting allocator");
}

/// Pushes an array of strings.
///
/// # Safety
/// Same as for [`push_error`].
pub(crate) unsafe fn push_string_array<'a>(
    state: *mut lua_State,
    args: impl ExactSizeIterator<Item = &'a [u8]>,
) {
    // SAFETY: the caller guarantees a valid state, and `luaL_checkstack` reserves space for a table
    // and a string.
    unsafe {
        ffi::luaL_checkstack(state, 4, ptr::null());
        ffi::lua_createtable(state, args.len() as c_int, 0);
        for (index, arg) in args.enumerate() {
            push_string(state, arg);
            ffi::lua_rawseti(state, -2, index as ffi::lua_Integer + 1);
        }
    }
}

/// The Lua C function behind `redis.call`, `redis.pcall` and `redis.acl_check_cmd`.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn dispatch(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and the upvalues that `install` set. A non-null
    // context is alive, because `run` clears the pointer before it returns. A reply stays valid
    // until the next call.
    unsafe {
        let context_cell = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        let kind = ffi::lua_tointeger(state, ffi::lua_upvalueindex(2)) as isize;
        let context = (*context_cell.cast::<Cell<*mut RunContext<'static, 'static>>>()).get();
        if context.is_null() {
            push_error(state, NO_SCRIPT);
            ffi::lua_error(state);
        }
        // In an interpreter dedicated to one script the memory limit affects the result, so it is
        // lifted while the reply is pushed and checked afterwards.
        let is_dedicated = (*context).meter.is_dedicated;
        if is_dedicated {
            set_memory_limit((*context).lua, 0);
        }
        let outcome = read_args_and_execute(state, &mut *context, kind);
        // The arguments may fill the whole stack, and the result needs space.
        ffi::lua_settop(state, 0);
        let is_ok = match outcome {
            CallOutcome::Reply(reply) => push_reply(state, &mut &*reply),
            CallOutcome::Permitted(permitted) => {
                ffi::lua_pushboolean(state, c_int::from(permitted));
                true
            }
            CallOutcome::Rejected(text) => {
                push_error(state, text);
                false
            }
            CallOutcome::Aborted => {
                ffi::lua_pushnil(state);
                ffi::lua_error(state);
            }
        };
        if is_dedicated {
            set_memory_limit((*context).lua, (*context).memory_limit);
            if (*context).lua.used_memory() > (*context).memory_limit {
                (*context).meter.abort(AbortReason::Memory);
                ffi::lua_pushnil(state);
                ffi::lua_error(state);
            }
        }
        if is_ok || kind == PCALL { 1 } else { ffi::lua_error(state) }
    }
}

/// Copies the arguments from the stack and executes the call in the engine.
///
/// # Safety
/// The state must be valid, and its stack must hold only the arguments of the call.
unsafe fn read_args_and_execute(
    state: *mut lua_State,
    context: &mut RunContext<'_, '_>,
    kind: isize,
) -> CallOutcome {
    let (bytes, spans) = &mut context.arg_buffer;
    bytes.clear();
    spans.clear();
    // SAFETY: the caller guarantees a valid state.
    let count = unsafe { ffi::lua_gettop(state) };
    if count == 0 {
        return CallOutcome::Rejected(NO_ARGUMENT);
    }
    let uses_17_digit_numbers = context.recorder.context().uses_17_digit_numbers();
    for index in 1..=count {
        let start = bytes.len() as u32;
        // SAFETY: the state is valid, and the index is at most the number of arguments.
        if !unsafe { append_arg(state, index, uses_17_digit_numbers, bytes) } {
            return CallOutcome::Rejected(BAD_ARGUMENT);
        }
        spans.push(Span { start, len: bytes.len() as u32 - start });
        if bytes.len() > context.meter.memory_limit.get() {
            context.meter.abort(AbortReason::Memory);
            return CallOutcome::Aborted;
        }
    }
    catch_unwind(AssertUnwindSafe(|| execute(context, kind))).unwrap_or_else(|panic| {
        context.panic = Some(panic);
        context.meter.abort(AbortReason::Memory);
        CallOutcome::Aborted
    })
}

fn execute(context: &mut RunContext<'_, '_>, kind: isize) -> CallOutcome {
    let args = Args::new(&context.arg_buffer.0, &context.arg_buffer.1);
    if kind == ACL_CHECK {
        let permitted = context.recorder.context().permits(&args);
        return permitted.map_or(CallOutcome::Rejected(NO_COMMAND), CallOutcome::Permitted);
    }
    let Some(range) = context.recorder.call(args, context.meter.protocol.get()) else {
        context.meter.abort(AbortReason::Memory);
        return CallOutcome::Aborted;
    };
    let copied_bytes = context.arg_buffer.0.len() + range.len();
    context.meter.charge(CALL_STEPS + (copied_bytes / BYTES_PER_STEP) as i64);
    CallOutcome::Reply(ptr::from_ref(context.recorder.reply(range)))
}

/// Appends the argument at stack position `index` to `bytes`. Returns false if it is not a string
/// or a number.
///
/// # Safety
/// The state must be valid and have a value at `index`. This function does not allocate in Lua.
unsafe fn append_arg(
    state: *mut lua_State,
    index: c_int,
    uses_17_digit_numbers: bool,
    bytes: &mut Vec<u8>,
) -> bool {
    // SAFETY: the caller guarantees a value at the index. A string's buffer stays valid while the
    // string is on the stack.
    unsafe {
        match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, index, &raw mut len);
                bytes.extend_from_slice(std::slice::from_raw_parts(text.cast(), len));
            }
            ffi::LUA_TNUMBER if uses_17_digit_numbers => {
                let text = number::format_general(ffi::lua_tonumber(state, index), 17);
                bytes.extend_from_slice(text.as_bytes());
            }
            ffi::LUA_TNUMBER => append_number(ffi::lua_tonumber(state, index), bytes),
            _ => return false,
        }
    }
    true
}

/// Appends a number in the format of double replies, except that negative zero becomes `0`.
fn append_number(value: f64, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(format_double(if value == 0.0 { 0.0 } else { value }).as_bytes());
}
