//! The libraries that Redis provides to scripts: `bit`, `cjson`, `cmsgpack` and `struct`.
//!
//! They behave like the C libraries of the same names in Redis, including their error messages.
//! Settings that a script changes last only until it ends, so that no script depends on earlier
//! ones.

mod bits;
mod json;
mod msgpack;
mod struct_pack;

use std::rc::Rc;

use corosensei::stack::DefaultStack;
use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use crate::meter::Meter;

pub(crate) use json::Settings as JsonSettings;

/// An error from a library function.
pub(crate) enum NativeError {
    /// An error message to raise in the script.
    Message(String),
    /// The interpreter ran out of memory.
    Lua(Error),
}

impl From<String> for NativeError {
    fn from(text: String) -> Self {
        NativeError::Message(text)
    }
}

impl From<&str> for NativeError {
    fn from(text: &str) -> Self {
        NativeError::Message(text.into())
    }
}

impl From<Error> for NativeError {
    fn from(error: Error) -> Self {
        NativeError::Lua(error)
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
    table.raw_set("cjson", json::add_constants(library(lua, meter, json::FUNCTIONS)?)?)?;
    Ok(table)
}

/// Builds a table of Lua functions that return `true` and their results, or `false` and an error
/// message.
pub(crate) fn library(
    lua: &Lua,
    meter: &Rc<Meter>,
    functions: &[(&str, NativeFn)],
) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, function) in functions {
        let (meter, function) = (meter.clone(), *function);
        let raw =
            lua.create_function(move |lua, args: MultiValue| match function(lua, &meter, &args) {
                Ok(mut values) => {
                    values.push_front(Value::Boolean(true));
                    Ok(values)
                }
                Err(NativeError::Message(text)) => {
                    let text = Value::String(lua.create_string(text)?);
                    Ok(MultiValue::from_iter([Value::Boolean(false), text]))
                }
                Err(NativeError::Lua(error)) => Err(error),
            })?;
        table.raw_set(*name, raw)?;
    }
    Ok(table)
}

/// Wraps a single return value.
pub(super) fn single_result(value: Value) -> MultiValue {
    MultiValue::from_iter([value])
}

/// Wraps a single string return value.
pub(super) fn single_string(lua: &Lua, bytes: &[u8]) -> NativeResult {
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

/// Recursion over nested data switches to a new stack after this many levels.
const LEVELS_PER_STACK: usize = 64;
/// The size of each such stack, enough for an unoptimized build.
const STACK_BYTES: usize = 2 << 20;

/// Runs the recursive call `recurse`, on a new stack once every [`LEVELS_PER_STACK`] levels.
pub(super) fn with_stack_space<T>(
    depth: usize,
    recurse: impl FnOnce() -> NativeResult<T>,
) -> NativeResult<T> {
    if depth % LEVELS_PER_STACK != LEVELS_PER_STACK - 1 {
        return recurse();
    }
    match DefaultStack::new(STACK_BYTES) {
        Ok(stack) => corosensei::on_stack(stack, recurse),
        Err(error) => Err(format!("no memory for the stack: {error}").into()),
    }
}
