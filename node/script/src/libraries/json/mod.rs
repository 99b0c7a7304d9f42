//! `cjson`: JSON encoding and decoding.
//!
//! Source: <https://kyne.com.au/~mark/software/lua-cjson-manual.html>.

mod decode;
mod encode;

use std::cell::Cell;

use mlua::{Lua, MultiValue, Table, Value};

use super::{NativeFn, NativeResult, as_number, single_result};
use crate::api::{bad_argument, integer_arg};
use crate::meter::Meter;

pub(super) const FUNCTIONS: &[(&str, NativeFn)] = &[
    ("decode", decode::decode),
    ("decode_invalid_numbers", |lua, meter, args| {
        set_switch(lua, args, &meter.json.decode_invalid)
    }),
    ("decode_max_depth", |_, meter, args| set_max_depth(args, &meter.json.decode_depth)),
    ("encode", encode::encode),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_keep_buffer", |lua, meter, args| set_switch(lua, args, &meter.json.keep_buffer)),
    ("encode_max_depth", |_, meter, args| set_max_depth(args, &meter.json.encode_depth)),
    ("encode_number_precision", encode_number_precision),
    ("encode_sparse_array", encode_sparse_array),
];

/// The maximum nesting depth, regardless of the script's settings.
const DEPTH_MAX: i64 = 1000;

/// The `cjson` settings that a script can change.
#[derive(Debug)]
pub(crate) struct Settings {
    decode_depth: Cell<i64>,
    /// Whether NaN, infinity and other numbers that are not valid JSON are accepted.
    decode_invalid: Cell<bool>,
    encode_depth: Cell<i64>,
    encode_invalid: Cell<InvalidNumbers>,
    /// Only stored and reported; it has no effect.
    keep_buffer: Cell<bool>,
    precision: Cell<i64>,
    /// Whether an excessively sparse array is encoded as an object instead of being an error.
    sparse_convert: Cell<bool>,
    /// An array is excessively sparse if its largest index exceeds both this multiple of its
    /// element count and `sparse_safe`. 0 disables the check.
    sparse_ratio: Cell<i64>,
    sparse_safe: Cell<i64>,
}

/// How NaN and infinity, which JSON cannot represent, are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidNumbers {
    Reject,
    Allow,
    Null,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            decode_depth: Cell::new(DEPTH_MAX),
            decode_invalid: Cell::new(true),
            encode_depth: Cell::new(DEPTH_MAX),
            encode_invalid: Cell::new(InvalidNumbers::Reject),
            keep_buffer: Cell::new(true),
            precision: Cell::new(14),
            sparse_convert: Cell::new(false),
            sparse_ratio: Cell::new(2),
            sparse_safe: Cell::new(10),
        }
    }
}

impl Settings {
    /// Restores the defaults.
    pub(crate) fn reset(&self) {
        let Settings {
            decode_depth,
            decode_invalid,
            encode_depth,
            encode_invalid,
            keep_buffer,
            precision,
            sparse_convert,
            sparse_ratio,
            sparse_safe,
        } = Settings::default();
        self.decode_depth.swap(&decode_depth);
        self.decode_invalid.swap(&decode_invalid);
        self.encode_depth.swap(&encode_depth);
        self.encode_invalid.swap(&encode_invalid);
        self.keep_buffer.swap(&keep_buffer);
        self.precision.swap(&precision);
        self.sparse_convert.swap(&sparse_convert);
        self.sparse_ratio.swap(&sparse_ratio);
        self.sparse_safe.swap(&sparse_safe);
    }
}

pub(super) fn add_constants(table: Table) -> mlua::Result<Table> {
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    table.raw_set("null", Value::NULL)?;
    Ok(table)
}

fn optional_arg(args: &MultiValue, index: usize) -> Option<&Value> {
    args.get(index).filter(|value| !value.is_nil())
}

fn set_integer(
    args: &MultiValue,
    index: usize,
    function: &str,
    setting: &Cell<i64>,
    range: core::ops::RangeInclusive<i64>,
) -> NativeResult<()> {
    if optional_arg(args, index).is_some() {
        let value = integer_arg(args, index, function)?;
        if !range.contains(&value) {
            let reason = format!("expected integer between {} and {}", range.start(), range.end());
            return Err(bad_argument(index + 1, function, &reason).into());
        }
        setting.set(value);
    }
    Ok(())
}

fn set_max_depth(args: &MultiValue, setting: &Cell<i64>) -> NativeResult {
    set_integer(args, 0, "max_depth", setting, 1..=i32::MAX.into())?;
    Ok(single_result(Value::Number(setting.get() as f64)))
}

fn parse_switch(value: &Value) -> Option<bool> {
    match value {
        Value::Boolean(enabled) => Some(*enabled),
        Value::String(text) if &*text.as_bytes() == b"on" => Some(true),
        Value::String(text) if &*text.as_bytes() == b"off" => Some(false),
        _ => None,
    }
}

fn set_switch(_: &Lua, args: &MultiValue, setting: &Cell<bool>) -> NativeResult {
    if let Some(value) = optional_arg(args, 0) {
        let enabled = parse_switch(value);
        setting.set(enabled.ok_or_else(|| bad_argument(1, "switch", "invalid option"))?);
    }
    Ok(single_result(Value::Boolean(setting.get())))
}

fn encode_invalid_numbers(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let setting = &meter.json.encode_invalid;
    if let Some(value) = optional_arg(args, 0) {
        setting.set(match (parse_switch(value), value) {
            (Some(true), _) => InvalidNumbers::Allow,
            (Some(false), _) => InvalidNumbers::Reject,
            (None, Value::String(text)) if &*text.as_bytes() == b"null" => InvalidNumbers::Null,
            _ => return Err(bad_argument(1, "encode_invalid_numbers", "invalid option").into()),
        });
    }
    Ok(single_result(match setting.get() {
        InvalidNumbers::Reject => Value::Boolean(false),
        InvalidNumbers::Allow => Value::Boolean(true),
        InvalidNumbers::Null => Value::String(lua.create_string("null")?),
    }))
}

fn encode_number_precision(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    set_integer(args, 0, "encode_number_precision", &meter.json.precision, 1..=16)?;
    Ok(single_result(Value::Number(meter.json.precision.get() as f64)))
}

fn encode_sparse_array(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let json = &meter.json;
    if let Some(value) = optional_arg(args, 0) {
        let enabled = parse_switch(value);
        let invalid_option = || bad_argument(1, "encode_sparse_array", "invalid option");
        json.sparse_convert.set(enabled.ok_or_else(invalid_option)?);
    }
    set_integer(args, 1, "encode_sparse_array", &json.sparse_ratio, 0..=i32::MAX.into())?;
    set_integer(args, 2, "encode_sparse_array", &json.sparse_safe, 0..=i32::MAX.into())?;
    Ok(MultiValue::from_iter([
        Value::Boolean(json.sparse_convert.get()),
        Value::Number(json.sparse_ratio.get() as f64),
        Value::Number(json.sparse_safe.get() as f64),
    ]))
}

/// Returns `value` if it is a positive integer, and thus a valid array index.
fn as_index(value: &Value) -> Option<f64> {
    as_number(value).filter(|number| *number >= 1.0 && libm::floor(*number) == *number)
}
