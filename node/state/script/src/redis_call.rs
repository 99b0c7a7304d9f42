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
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Result, Table};
use quoris_engine::Args;
use quoris_engine::scripting::ScriptContext;
use quoris_resp::{Span, format_double};

use crate::meter::{AbortReason, BYTES_PER_STEP, CALL_STEPS, Meter};
use crate::values::{push_error, push_reply};
use crate::vm::lua_ticknow;

const NO_ARGUMENT: &[u8] = b"ERR Please specify at least one argument for this redis lib call";
const BAD_ARGUMENT: &[u8] = b"ERR Lua redis lib command arguments must be strings or integers";
const NO_COMMAND: &[u8] = b"ERR Invalid command passed to redis.acl_check_cmd()";
const NO_SCRIPT: &[u8] = b"ERR no script is running";

/// The buffer capacity that is retained from one script to the next.
const RETAINED_BYTES_MAX: usize = 64 << 10;
/// The arguments of all commands of a script may total this multiple of its memory limit. The
/// engine keeps writes and published messages until the script has ended.
const REQUEST_LIMIT_FACTOR: usize = 4;

/// The values of the `KIND` parameter of [`dispatch`].
const CALL: u8 = 0;
const PCALL: u8 = 1;
const ACL_CHECK: u8 = 2;

/// Connects the Lua functions of one interpreter to the running script. They hold a pointer to its
/// `context` cell.
pub(crate) struct CommandBridge {
    /// The context of the running script, or null between scripts.
    context: Rc<Cell<*mut RunContext<'static>>>,
    buffers: Buffers,
}

/// The arguments and reply of one command.
#[derive(Default)]
struct Buffers {
    args: Vec<u8>,
    spans: Vec<Span>,
    reply: Vec<u8>,
}

/// The state that `redis.call` needs during one run of a script.
struct RunContext<'r> {
    meter: &'r Meter,
    engine: &'r mut dyn ScriptContext,
    buffers: &'r mut Buffers,
    /// The total size of the arguments of all executed commands.
    request_bytes: usize,
    /// A panic caught in the engine, to be resumed after the script is aborted.
    panic: Option<Box<dyn Any + Send>>,
}

/// The outcome of a call from Lua. It must not have a destructor.
#[derive(Clone, Copy)]
enum CallOutcome {
    /// The command's RESP reply is in the buffer.
    Reply,
    /// The result of `redis.acl_check_cmd`.
    Permitted(bool),
    /// The call was rejected with this error message.
    Rejected(&'static [u8]),
    /// The script exceeded its memory limit, or the engine panicked.
    Aborted,
}

impl CommandBridge {
    pub(crate) fn new() -> CommandBridge {
        CommandBridge { context: Rc::new(Cell::new(ptr::null_mut())), buffers: Buffers::default() }
    }

    /// Adds the three functions to `table`. They must not be called after the bridge is dropped.
    pub(crate) fn install(&self, lua: &Lua, table: &Table) -> Result<()> {
        let functions: [(&str, ffi::lua_CFunction); 3] = [
            ("call", dispatch::<CALL>),
            ("pcall", dispatch::<PCALL>),
            ("acl_check_cmd", dispatch::<ACL_CHECK>),
        ];
        for (name, function) in functions {
            // SAFETY: the pushed value becomes the closure's upvalue.
            let function: Function = unsafe {
                lua.exec_raw((), |state| {
                    ffi::lua_pushlightuserdata(state, Rc::as_ptr(&self.context).cast_mut().cast());
                    ffi::lua_pushcclosure(state, function, 1);
                })
            }?;
            table.raw_set(name, function)?;
        }
        Ok(())
    }

    /// Calls `run_script`, during which Lua code can execute commands in `engine`.
    pub(crate) fn with_context<T>(
        &mut self,
        meter: &Meter,
        engine: &mut dyn ScriptContext,
        run_script: impl FnOnce() -> T,
    ) -> T {
        let buffers = &mut self.buffers;
        let mut context = RunContext { meter, engine, buffers, request_bytes: 0, panic: None };
        self.context.set(ptr::from_mut(&mut context).cast());
        let result = run_script();
        self.context.set(ptr::null_mut());
        if let Some(panic) = context.panic {
            resume_unwind(panic);
        }
        let Buffers { args, reply, .. } = &self.buffers;
        if args.capacity().max(reply.capacity()) > RETAINED_BYTES_MAX {
            self.buffers = Buffers::default();
        }
        result
    }
}

/// The Lua C function behind `redis.call`, `redis.pcall` and `redis.acl_check_cmd`.
///
/// No value with a destructor may live in this frame, because Lua errors jump across it.
unsafe extern "C-unwind" fn dispatch<const KIND: u8>(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state and the upvalue that `install` set. A non-null
    // context is alive, because `with_context` clears the pointer before it returns. No Lua code
    // runs during this call, so nothing else uses the context.
    unsafe {
        let context_cell = ffi::lua_touserdata(state, ffi::lua_upvalueindex(1));
        let context = (*context_cell.cast::<Cell<*mut RunContext<'static>>>()).get();
        let Some(context) = context.as_mut() else {
            push_error(state, NO_SCRIPT);
            ffi::lua_error(state);
        };
        let outcome = match context.meter.check() {
            Ok(()) => read_args_and_execute(state, context, KIND),
            Err(_) => CallOutcome::Aborted,
        };
        if matches!(outcome, CallOutcome::Aborted) {
            context.meter.abort(AbortReason::Memory);
        }
        // The cost of a command is unknown, so every one is followed by a tick. This also raises an
        // abort.
        let Buffers { args, spans, reply } = &*context.buffers;
        lua_ticknow(state, CALL_STEPS + spans.len() + (args.len() + reply.len()) / BYTES_PER_STEP);
        // The arguments may fill the whole stack, and the result needs space.
        ffi::lua_settop(state, 0);
        let is_ok = match outcome {
            CallOutcome::Reply => push_reply(state, &mut &reply[..]),
            CallOutcome::Permitted(permitted) => {
                ffi::lua_pushboolean(state, c_int::from(permitted));
                true
            }
            CallOutcome::Rejected(text) => {
                push_error(state, text);
                false
            }
            CallOutcome::Aborted => unreachable!("the tick raises the abort"),
        };
        if is_ok || KIND == PCALL { 1 } else { ffi::lua_error(state) }
    }
}

/// Copies the arguments from the stack and executes the call in the engine.
///
/// # Safety
/// The state must be valid, and its stack must hold only the arguments of the call.
unsafe fn read_args_and_execute(
    state: *mut lua_State,
    context: &mut RunContext<'_>,
    kind: u8,
) -> CallOutcome {
    let Buffers { args, spans, reply } = context.buffers;
    args.clear();
    spans.clear();
    reply.clear();
    // SAFETY: the caller guarantees a valid state.
    let count = unsafe { ffi::lua_gettop(state) };
    if count == 0 {
        return CallOutcome::Rejected(NO_ARGUMENT);
    }
    for index in 1..=count {
        let start = args.len() as u32;
        // SAFETY: the state is valid, and the index is at most the number of arguments.
        if !unsafe { append_arg(state, index, args) } {
            return CallOutcome::Rejected(BAD_ARGUMENT);
        }
        spans.push(Span { start, len: args.len() as u32 - start });
        if args.len() > context.meter.limits().memory_bytes {
            return CallOutcome::Aborted;
        }
    }
    catch_unwind(AssertUnwindSafe(|| execute(context, kind))).unwrap_or_else(|panic| {
        context.panic = Some(panic);
        CallOutcome::Aborted
    })
}

fn execute(context: &mut RunContext<'_>, kind: u8) -> CallOutcome {
    let Buffers { args: bytes, spans, reply } = context.buffers;
    let args = Args::new(bytes, spans);
    if kind == ACL_CHECK {
        let permitted = context.engine.permits(&args);
        return permitted.map_or(CallOutcome::Rejected(NO_COMMAND), CallOutcome::Permitted);
    }
    let limit = context.meter.limits().memory_bytes;
    context.request_bytes += bytes.len();
    if context.request_bytes / REQUEST_LIMIT_FACTOR > limit {
        return CallOutcome::Aborted;
    }
    context.engine.call(args, context.meter.protocol.get(), limit, reply);
    CallOutcome::Reply
}

/// Appends the argument at stack position `index` to `bytes`. Returns false if it is not a string
/// or a number.
///
/// # Safety
/// The state must be valid and have a value at `index`. This function does not allocate in Lua.
unsafe fn append_arg(state: *mut lua_State, index: c_int, bytes: &mut Vec<u8>) -> bool {
    // SAFETY: the caller guarantees a value at the index. A string's buffer stays valid while the
    // string is on the stack.
    unsafe {
        match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, index, &raw mut len);
                bytes.extend_from_slice(std::slice::from_raw_parts(text.cast(), len));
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
