//! The libraries that Redis provides to scripts: `bit`, `cjson`, `cmsgpack` and `struct`.
//!
//! They behave like the C libraries of the same names in Redis, including their error messages.

mod bits;
mod json;
mod msgpack;
mod struct_pack;

use std::rc::Rc;

use mlua::{Error, Function, Lua, MultiValue, Result, Table, Value};

use crate::builtins::{guard, spread};
use crate::meter::{AbortReason, Meter};
use crate::values::error_table;

/// The steps charged for a call, and for each value that a function reads or creates.
const VALUE_STEPS: usize = 20;
/// A function is charged for its string arguments in advance, at this rate.
const ARG_BYTES_PER_STEP: usize = 16;
/// The number of values that the stack of a C function holds, which limits its results in Redis.
const STACK_SLOTS: usize = 8000;
/// The number of [`Results`] that are held outside a table.
const DIRECT_RESULTS_MAX: usize = 1000;

/// An error from a library function.
#[derive(derive_more::From)]
pub(crate) enum NativeError {
    /// A message to raise in the script, prefixed with its source location.
    #[from(String, &str)]
    Message(String),
    /// A message to raise as an error table, like the error of a command.
    Reply(String),
    /// Raised like a failed allocation. If the script is aborted, the interpreter raises that next.
    OutOfMemory,
}

impl From<Error> for NativeError {
    fn from(error: Error) -> Self {
        match error {
            Error::MemoryError(_) => NativeError::OutOfMemory,
            // Library functions run no Lua code, so nothing else can fail.
            _ => "stack overflow".into(),
        }
    }
}

impl From<AbortReason> for NativeError {
    fn from(_: AbortReason) -> Self {
        NativeError::OutOfMemory
    }
}

pub(crate) type NativeResult<T = MultiValue> = core::result::Result<T, NativeError>;

/// A library function implemented in Rust.
pub(crate) type NativeFn = fn(&Lua, &Meter, &MultiValue) -> NativeResult;

/// Returns a table of all libraries, keyed by name.
pub(crate) fn create_all(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let table = lua.create_table()?;
    table.raw_set("bit", library(lua, meter, bits::FUNCTIONS)?)?;
    table.raw_set("cmsgpack", msgpack::add_constants(library(lua, meter, msgpack::FUNCTIONS)?)?)?;
    table.raw_set("struct", library(lua, meter, struct_pack::FUNCTIONS)?)?;
    table.raw_set("cjson", json::create(lua, meter)?)?;
    Ok(table)
}

/// Builds a table of Lua functions.
pub(crate) fn library(
    lua: &Lua,
    meter: &Rc<Meter>,
    functions: &[(&str, NativeFn)],
) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, native) in functions {
        table.raw_set(*name, function(lua, meter, *native)?)?;
    }
    Ok(table)
}

/// Creates a Lua function that is charged for its arguments and raises the errors of `native`.
pub(crate) fn function(
    lua: &Lua,
    meter: &Rc<Meter>,
    native: impl Fn(&Lua, &Meter, &MultiValue) -> NativeResult + 'static,
) -> Result<Function> {
    let meter = Rc::clone(meter);
    let raw = lua.create_function(move |lua, args: MultiValue| {
        let strings = args.iter().filter_map(Value::as_string);
        let bytes: usize = strings.map(|text| text.as_bytes().len()).sum();
        let charged = meter.charge((1 + args.len()) * VALUE_STEPS + bytes / ARG_BYTES_PER_STEP);
        let error =
            match charged.map_err(NativeError::from).and_then(|()| native(lua, &meter, &args)) {
                Ok(mut values) => {
                    values.push_front(Value::Boolean(true));
                    return Ok(values);
                }
                Err(NativeError::Message(text)) => lua.create_string(text).map(Value::String),
                Err(NativeError::Reply(text)) => error_table(lua, format!("ERR {text}").as_bytes()),
                Err(NativeError::OutOfMemory) => Ok(Value::Nil),
            };
        Ok(MultiValue::from_iter([Value::Boolean(false), error.unwrap_or(Value::Nil)]))
    })?;
    guard(lua, raw)
}

/// The results of a function that can return as many as fit on the stack.
///
/// `mlua` needs some slots of that stack, and keeps every string and table that Rust holds on
/// another one of the same size. Long lists therefore pass through a table.
#[derive(Default)]
struct Results {
    table: Option<Table>,
    /// The number of values in `table`, which may be nil.
    stored: usize,
    /// The values that follow those.
    recent: Vec<Value>,
}

impl Results {
    fn len(&self) -> usize {
        self.stored + self.recent.len()
    }

    fn push(&mut self, lua: &Lua, value: Value) -> Result<()> {
        if self.recent.len() == DIRECT_RESULTS_MAX {
            let table = self.table.take().map_or_else(|| lua.create_table(), Ok)?;
            self.move_to(&table)?;
            self.table = Some(table);
        }
        self.recent.push(value);
        Ok(())
    }

    /// Removes the value of the last [`Results::push`].
    fn pop(&mut self) -> Option<Value> {
        self.recent.pop()
    }

    fn replace_first(&mut self, value: Value) -> Result<()> {
        match &self.table {
            Some(table) => table.raw_set(1, value)?,
            None => self.recent[0] = value,
        }
        Ok(())
    }

    fn move_to(&mut self, table: &Table) -> Result<()> {
        for value in self.recent.drain(..) {
            self.stored += 1;
            table.raw_set(self.stored, value)?;
        }
        Ok(())
    }

    fn finish(mut self) -> NativeResult {
        let Some(table) = self.table.take() else { return Ok(self.recent.into_iter().collect()) };
        self.move_to(&table)?;
        Ok(spread(table, self.stored))
    }
}

/// Wraps a single return value.
pub(crate) fn single_result(value: Value) -> MultiValue {
    MultiValue::from_iter([value])
}

/// Wraps a single string return value.
pub(crate) fn single_string(lua: &Lua, bytes: &[u8]) -> NativeResult {
    Ok(single_result(Value::String(lua.create_string(bytes)?)))
}

/// Returns `value` as an `f64` if it is a number. Strings are not converted.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}
