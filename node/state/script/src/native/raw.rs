//! The Lua C function that calls a native function and creates its results.
//!
//! No value with a destructor may live in a frame that can raise a Lua error.

#![expect(unsafe_code, reason = "implements Lua C functions that use the raw stack")]

use std::cell::RefCell;
use std::ffi::c_int;
use std::ptr;
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Lua, Table};

use super::results::opcode;
use super::{Library, NativeError, NativeFn, NativeResult, Results, STACK_SLOTS, VALUE_STEPS};
use crate::meter::Meter;
use crate::stack::{Field, FieldRefs, Value};
use crate::values::{push_error, push_string};
use crate::vm::{lua_outofmemory, lua_setreadonly};

/// A larger buffer is freed after the script.
const RETAINED_BYTES_MAX: usize = 64 << 10;
/// The stack slots for reading one level of nested tables.
const SLOTS_PER_TABLE: usize = 3;
/// The factor by which the stack space of a function grows if it needs more.
const STACK_GROWTH: usize = 16;

/// What the native functions of one interpreter share.
pub(crate) struct Natives {
    meter: Rc<Meter>,
    fields: FieldRefs,
    /// The results or the error message of the current call.
    buffer: RefCell<Vec<u8>>,
}

impl Natives {
    /// `fields` must belong to the interpreter of `meter`.
    pub(crate) fn new(meter: Rc<Meter>, fields: FieldRefs) -> Rc<Self> {
        Rc::new(Natives { meter, fields, buffer: RefCell::default() })
    }

    /// Creates an instance of a library. Its functions must not be called after `self` is dropped.
    pub(crate) fn create<L: Library>(self: &Rc<Self>, lua: &Lua) -> mlua::Result<Table> {
        // SAFETY: the call is protected, and leaves one table on the stack.
        unsafe { lua.exec_raw((), |state| push_library::<L>(state, self)) }
    }

    /// Must be called between scripts.
    pub(crate) fn release_large_buffer(&self) {
        if self.buffer.borrow().capacity() > RETAINED_BYTES_MAX {
            self.buffer.take();
        }
    }
}

/// The arguments of a native function.
pub(crate) struct Call<'s> {
    state: *mut lua_State,
    natives: &'s Natives,
    len: usize,
    /// The stack slots above the arguments that can be used without allocating.
    free_slots: usize,
}

impl<'s> Call<'s> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn arg(&self, index: usize) -> Option<Value<'s>> {
        // SAFETY: the arguments stay on the stack, and a native function cannot allocate in Lua.
        (index < self.len)
            .then(|| unsafe { Value::at(self.state, index as c_int + 1, &self.natives.fields) })
    }

    pub(crate) fn meter(&self) -> &'s Meter {
        &self.natives.meter
    }

    /// Must precede reading a table at the 1-based `depth`.
    ///
    /// # Errors
    /// Fails if the stack is too small. Growing it can raise an error, so the function must return
    /// and is then called again.
    pub(crate) fn enter_table(&self, depth: usize) -> NativeResult {
        if depth * SLOTS_PER_TABLE < self.free_slots {
            Ok(())
        } else {
            Err(NativeError::NeedsStack)
        }
    }
}

/// Pushes a table whose functions share a new instance of `L`.
///
/// # Safety
/// As for [`push_error`]. `natives` must belong to `state`.
unsafe fn push_library<L: Library>(state: *mut lua_State, natives: &Natives) {
    const { assert!(!std::mem::needs_drop::<L>() && align_of::<L>() <= 8) };
    // SAFETY: the stack space is reserved, and Lua aligns the block for a double.
    unsafe {
        ffi::luaL_checkstack_(state, 5, c"library".as_ptr());
        ffi::lua_newuserdata(state, size_of::<L>()).cast::<L>().write(L::default());
        ffi::lua_createtable(state, 0, 0);
        for (name, function) in L::FUNCTIONS {
            ffi::lua_pushlightuserdata(state, ptr::from_ref(natives).cast_mut().cast());
            ffi::lua_pushlightuserdata(state, *function as *mut _);
            ffi::lua_pushvalue(state, -4);
            ffi::lua_pushcclosure(state, dispatch::<L>, 3);
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        for (name, value) in L::CONSTANTS {
            match value {
                Value::Number(number) => ffi::lua_pushnumber(state, *number),
                Value::String(text) => push_string(state, text),
                _ => ffi::lua_pushlightuserdata(state, ptr::null_mut()),
            }
            ffi::lua_setfield(state, -2, name.as_ptr());
        }
        ffi::lua_remove(state, -2);
    }
}

/// How a native function has ended. Its results or its message are in the buffer.
#[derive(Clone, Copy)]
enum Outcome {
    Results,
    Message,
    Reply,
    OutOfMemory,
    NeedsStack,
}

unsafe extern "C-unwind" fn dispatch<L: Library>(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls this with a valid state, space for `LUA_MINSTACK` more values, and the
    // upvalues that `push_library` set. No Lua code runs during the call, so nothing else uses the
    // buffer.
    unsafe {
        let upvalue = |number| ffi::lua_touserdata(state, ffi::lua_upvalueindex(number));
        let (natives, library) = (&*upvalue(1).cast::<Natives>(), &*upvalue(3).cast::<L>());
        let function = std::mem::transmute::<*mut std::ffi::c_void, NativeFn<L>>(upvalue(2));
        let len = ffi::lua_gettop(state) as usize;
        let slots_max = STACK_SLOTS.saturating_sub(len);
        let free_slots = slots_max.min(ffi::LUA_MINSTACK as usize);
        let mut call = Call { state, natives, len, free_slots };
        let outcome = loop {
            match run(function, library, &call) {
                Outcome::NeedsStack if call.free_slots < slots_max => {
                    call.free_slots = slots_max.min(call.free_slots * STACK_GROWTH);
                    ffi::luaL_checkstack_(state, call.free_slots as c_int, c"tables".as_ptr());
                }
                outcome => break outcome,
            }
        };
        let buffer = (*natives.buffer.as_ptr()).as_slice();
        ffi::lua_settop(state, 0);
        match outcome {
            Outcome::Results => return push_results::<L>(state, natives, buffer),
            Outcome::OutOfMemory => lua_outofmemory(state),
            Outcome::Reply => push_error(state, buffer),
            Outcome::Message | Outcome::NeedsStack => {
                ffi::luaL_where(state, 1);
                push_string(state, buffer);
                ffi::lua_concat(state, 2);
            }
        }
        ffi::lua_error(state)
    }
}

#[inline]
fn run<L>(function: NativeFn<L>, library: &L, call: &Call<'_>) -> Outcome {
    let (meter, mut buffer) = (call.meter(), call.natives.buffer.borrow_mut());
    let charged = meter.charge((1 + call.len) * VALUE_STEPS).map_err(NativeError::from);
    let (outcome, message) = match charged
        .and_then(|()| function(library, call, &mut Results::new(&mut buffer, meter)))
    {
        Ok(()) => return Outcome::Results,
        Err(NativeError::OutOfMemory) => return Outcome::OutOfMemory,
        Err(NativeError::NeedsStack) => (Outcome::NeedsStack, "stack overflow".to_owned()),
        Err(NativeError::Message(text)) => (Outcome::Message, text),
        Err(NativeError::Reply(text)) => (Outcome::Reply, format!("ERR {text}")),
    };
    *buffer = message.into_bytes();
    outcome
}

/// Executes the instructions of [`Results`], and returns the number of values that they leave.
///
/// # Safety
/// As for [`push_library`]. The stack must be empty.
#[inline]
unsafe fn push_results<L: Library>(
    state: *mut lua_State,
    natives: &Natives,
    mut rest: &[u8],
) -> c_int {
    fn take<const N: usize>(rest: &mut &[u8]) -> [u8; N] {
        let (operand, tail) = rest.split_first_chunk().expect("the instruction is complete");
        *rest = tail;
        *operand
    }
    let operand = |rest: &mut &[u8]| u32::from_ne_bytes(take(rest));
    let (mut height, mut reserved) = (0, ffi::LUA_MINSTACK);
    // SAFETY: there is space for each value, and a value is only stored in what is checked to be a
    // table.
    unsafe {
        let table_at = |index| assert_eq!(ffi::lua_type(state, index), ffi::LUA_TTABLE);
        while let Some(&instruction) = rest.split_off_first() {
            if instruction <= opcode::TABLE || instruction == opcode::LIBRARY {
                if height == reserved {
                    ffi::luaL_checkstack_(state, 1, c"too many results".as_ptr());
                    reserved += 1;
                }
                height += 1;
            }
            match instruction {
                opcode::NUMBER => ffi::lua_pushnumber(state, f64::from_ne_bytes(take(&mut rest))),
                opcode::STRING => {
                    let len = operand(&mut rest) as usize;
                    push_string(state, rest.split_off(..len).expect("the string is complete"));
                }
                opcode::NIL => ffi::lua_pushnil(state),
                opcode::FALSE => ffi::lua_pushboolean(state, 0),
                opcode::TRUE => ffi::lua_pushboolean(state, 1),
                opcode::NULL => ffi::lua_pushlightuserdata(state, ptr::null_mut()),
                opcode::TABLE => ffi::lua_createtable(state, operand(&mut rest) as c_int, 0),
                opcode::SET_ELEMENT => {
                    height -= 1;
                    assert!(height > 0);
                    table_at(-2);
                    ffi::lua_rawseti_(state, -2, operand(&mut rest) as c_int);
                }
                opcode::SET_FIELD => {
                    height -= 2;
                    assert!(height > 0);
                    table_at(-3);
                    ffi::lua_rawset(state, -3);
                }
                opcode::MARK_ARRAY => {
                    assert!(height > 0);
                    table_at(-1);
                    ffi::luaL_checkstack_(state, 3, c"too many results".as_ptr());
                    ffi::lua_createtable(state, 0, 1);
                    let name = natives.fields[Field::IsJsonArray as usize];
                    ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, name);
                    ffi::lua_pushboolean(state, 1);
                    ffi::lua_rawset(state, -3);
                    lua_setreadonly(state, -1, 1);
                    ffi::lua_setmetatable(state, -2);
                }
                _ => push_library::<L>(state, natives),
            }
        }
    }
    height
}
