//! `cjson`: JSON encoding and decoding.
//!
//! Source: <https://kyne.com.au/~mark/software/lua-cjson-manual.html>.

mod decode;
mod encode;

use std::cell::Cell;
use std::ffi::CStr;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use super::{NativeResult, as_number, function, single_result, single_string};
use crate::api::{bad_argument, integer_arg, string_arg};
use crate::meter::Meter;

type CodecFn = fn(&Lua, &Meter, &Settings, &MultiValue) -> NativeResult;
/// Changes the settings for which arguments are given, and returns their values.
type SettingFn = fn(&Lua, &Settings, SettingArgs<'_>) -> NativeResult;

const CODECS: [(&str, CodecFn); 2] = [("decode", decode::decode), ("encode", encode::encode)];

/// The name, the maximum number of arguments and the implementation of each settings function.
const SETTINGS: [(&str, usize, SettingFn); 8] = [
    ("decode_array_with_array_mt", 1, |_, it, args| {
        args.switch(&it.marks_arrays).map(single_result)
    }),
    ("decode_invalid_numbers", 1, |_, it, args| args.switch(&it.decode_invalid).map(single_result)),
    ("decode_max_depth", 1, |_, it, args| max_depth(&it.decode_depth, args)),
    ("encode_invalid_numbers", 1, encode_invalid_numbers),
    ("encode_keep_buffer", 1, |_, it, args| args.switch(&it.keep_buffer).map(single_result)),
    ("encode_max_depth", 1, |_, it, args| max_depth(&it.encode_depth, args)),
    ("encode_number_precision", 1, |_, it, args| {
        args.integer(0, &it.precision, 1, 14).map(single_result)
    }),
    ("encode_sparse_array", 3, encode_sparse_array),
];

/// A table is always encoded as an array if this field of its metatable is true.
const ARRAY_MARKER: &CStr = c"__is_cjson_array";
/// The maximum nesting depth, regardless of the script's settings.
const DEPTH_MAX: i64 = 1000;

/// The settings of one `cjson` instance. As in Redis, they outlive the script that changes them.
#[derive(Debug)]
struct Settings {
    /// Whether decoded arrays get a metatable with [`ARRAY_MARKER`].
    marks_arrays: Cell<bool>,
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
            marks_arrays: Cell::new(false),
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

/// Creates an instance of the library with default settings.
pub(super) fn create(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<Table> {
    let (table, settings) = (lua.create_table()?, Rc::new(Settings::default()));
    for (name, codec) in CODECS {
        let settings = Rc::clone(&settings);
        let codec =
            function(lua, meter, move |lua, meter, args| codec(lua, meter, &settings, args));
        table.raw_set(name, codec?)?;
    }
    for (name, args_max, configure) in SETTINGS {
        let settings = Rc::clone(&settings);
        let configure = function(lua, meter, move |lua, _, args| {
            if args.len() > args_max {
                return Err(bad_argument(args_max + 1, name, "found too many arguments").into());
            }
            configure(lua, &settings, SettingArgs { name, args })
        });
        table.raw_set(name, configure?)?;
    }
    let shared_meter = Rc::clone(meter);
    let new = function(lua, meter, move |lua, meter, _| {
        meter.charge(SETTINGS.len() * 10 * super::VALUE_STEPS)?;
        Ok(single_result(Value::Table(create(lua, &shared_meter)?)))
    });
    table.raw_set("new", new?)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    table.raw_set("null", Value::NULL)?;
    Ok(table)
}

/// The arguments of the settings function `name`. A nil argument leaves its setting unchanged.
#[derive(Clone, Copy)]
struct SettingArgs<'a> {
    name: &'static str,
    args: &'a MultiValue,
}

impl SettingArgs<'_> {
    /// Applies argument `index` to `setting` and returns its value.
    fn integer(self, index: usize, setting: &Cell<i64>, min: i32, max: i32) -> NativeResult<Value> {
        if self.args.get(index).is_some_and(|value| !value.is_nil()) {
            let value = integer_arg(self.args, index, self.name)?;
            if !(min.into()..=max.into()).contains(&value) {
                // Redis blames the first argument whichever is out of range.
                let reason = format!("expected integer between {min} and {max}");
                return Err(bad_argument(1, self.name, &reason).into());
            }
            setting.set(value);
        }
        Ok(Value::Number(setting.get() as f64))
    }

    /// Applies the first argument to `setting` and returns its value.
    fn switch(self, setting: &Cell<bool>) -> NativeResult<Value> {
        if let Some(choice) = self.choice(&["off", "on"])? {
            setting.set(choice == 1);
        }
        Ok(Value::Boolean(setting.get()))
    }

    /// Returns the position of the first argument in `options`. False is 0 and true is 1.
    fn choice(self, options: &[&str]) -> NativeResult<Option<usize>> {
        let text = match self.args.front() {
            None | Some(Value::Nil) => return Ok(None),
            Some(Value::Boolean(enabled)) => return Ok(Some(usize::from(*enabled))),
            Some(_) => string_arg(self.args, 0, self.name)?,
        };
        let position = options.iter().position(|option| option.as_bytes() == &*text);
        position.map(Some).ok_or_else(|| {
            let reason = format!("invalid option '{}'", quoris_resp::excerpt(&text));
            bad_argument(1, self.name, &reason).into()
        })
    }
}

fn max_depth(setting: &Cell<i64>, args: SettingArgs<'_>) -> NativeResult {
    args.integer(0, setting, 1, i32::MAX).map(single_result)
}

fn encode_invalid_numbers(lua: &Lua, settings: &Settings, args: SettingArgs<'_>) -> NativeResult {
    let modes = [InvalidNumbers::Reject, InvalidNumbers::Allow, InvalidNumbers::Null];
    if let Some(choice) = args.choice(&["off", "on", "null"])? {
        settings.encode_invalid.set(modes[choice]);
    }
    match settings.encode_invalid.get() {
        InvalidNumbers::Null => single_string(lua, b"null"),
        mode => Ok(single_result(Value::Boolean(mode == InvalidNumbers::Allow))),
    }
}

fn encode_sparse_array(_: &Lua, settings: &Settings, args: SettingArgs<'_>) -> NativeResult {
    Ok(MultiValue::from_iter([
        args.switch(&settings.sparse_convert)?,
        args.integer(1, &settings.sparse_ratio, 0, i32::MAX)?,
        args.integer(2, &settings.sparse_safe, 0, i32::MAX)?,
    ]))
}

/// Returns `value` if it is a positive integer, and thus a valid array index.
fn as_index(value: &Value) -> Option<f64> {
    as_number(value).filter(|number| *number >= 1.0 && number.floor() == *number)
}
