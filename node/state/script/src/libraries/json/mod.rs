//! `cjson`: JSON encoding and decoding.
//!
//! Source: <https://kyne.com.au/~mark/software/lua-cjson-manual.html>.

mod decode;
mod encode;

use std::cell::Cell;
use std::ffi::CStr;

use crate::native::{Call, Library, NativeFn, NativeResult, Results, VALUE_STEPS, bad_argument};
use crate::stack::Value;

impl Library for Json {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"decode", decode::decode),
        (c"encode", encode::encode),
        (c"decode_array_with_array_mt", |it, call, results| {
            SettingArgs::new(call, "decode_array_with_array_mt", 1)?
                .switch(&it.marks_arrays, results)
        }),
        (c"decode_invalid_numbers", |it, call, results| {
            SettingArgs::new(call, "decode_invalid_numbers", 1)?.switch(&it.decode_invalid, results)
        }),
        (c"decode_max_depth", |it, call, results| {
            let args = SettingArgs::new(call, "decode_max_depth", 1)?;
            results.number(args.integer(0, &it.decode_depth, 1, i32::MAX)?)
        }),
        (c"encode_invalid_numbers", encode_invalid_numbers),
        (c"encode_keep_buffer", |it, call, results| {
            SettingArgs::new(call, "encode_keep_buffer", 1)?.switch(&it.keep_buffer, results)
        }),
        (c"encode_max_depth", |it, call, results| {
            let args = SettingArgs::new(call, "encode_max_depth", 1)?;
            results.number(args.integer(0, &it.encode_depth, 1, i32::MAX)?)
        }),
        (c"encode_number_precision", |it, call, results| {
            let args = SettingArgs::new(call, "encode_number_precision", 1)?;
            results.number(args.integer(0, &it.precision, 1, 14)?)
        }),
        (c"encode_sparse_array", |it, call, results| {
            let args = SettingArgs::new(call, "encode_sparse_array", 3)?;
            args.switch(&it.sparse_convert, results)?;
            results.number(args.integer(1, &it.sparse_ratio, 0, i32::MAX)?)?;
            results.number(args.integer(2, &it.sparse_safe, 0, i32::MAX)?)
        }),
        (c"new", |_, call, results| {
            call.meter().charge(80 * VALUE_STEPS)?;
            results.library()
        }),
    ];
    const CONSTANTS: &[(&CStr, Value<'static>)] = &[
        (c"_NAME", Value::String(b"cjson")),
        (c"_VERSION", Value::String(b"2.1.0")),
        (c"null", Value::Null),
    ];
}

/// The maximum nesting depth, regardless of the script's settings.
const DEPTH_MAX: i64 = 1000;

/// The settings of one `cjson` instance. As in Redis, they outlive the script that changes them.
#[derive(Debug)]
pub(super) struct Json {
    /// Whether decoded arrays get a metatable that marks them as arrays.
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

impl Default for Json {
    fn default() -> Self {
        Json {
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

/// The arguments of the settings function `name`. A nil argument leaves its setting unchanged.
#[derive(Clone, Copy)]
struct SettingArgs<'a> {
    name: &'static str,
    call: &'a Call<'a>,
}

impl<'a> SettingArgs<'a> {
    fn new(call: &'a Call<'a>, name: &'static str, count_max: usize) -> NativeResult<Self> {
        if call.len() > count_max {
            return Err(bad_argument(count_max + 1, name, "found too many arguments"));
        }
        Ok(SettingArgs { name, call })
    }

    /// Applies argument `index` to `setting` and returns its value.
    fn integer(self, index: usize, setting: &Cell<i64>, min: i32, max: i32) -> NativeResult<f64> {
        if self.call.has(index) {
            let value = self.call.integer(index, self.name)?;
            if !(min.into()..=max.into()).contains(&value) {
                // Redis blames the first argument whichever is out of range.
                let reason = format!("expected integer between {min} and {max}");
                return Err(bad_argument(1, self.name, &reason));
            }
            setting.set(value);
        }
        Ok(setting.get() as f64)
    }

    /// Applies the first argument to `setting`, and adds its value to `results`.
    fn switch(self, setting: &Cell<bool>, results: &mut Results<'_>) -> NativeResult {
        if let Some(choice) = self.choice(&["off", "on"])? {
            setting.set(choice == 1);
        }
        results.boolean(setting.get())
    }

    /// Returns the position of the first argument in `options`. False is 0 and true is 1.
    fn choice(self, options: &[&str]) -> NativeResult<Option<usize>> {
        let text = match self.call.arg(0) {
            None | Some(Value::Nil) => return Ok(None),
            Some(Value::Boolean(enabled)) => return Ok(Some(usize::from(enabled))),
            Some(_) => self.call.string(0, self.name)?,
        };
        let position = options.iter().position(|option| option.as_bytes() == &*text);
        position.map(Some).ok_or_else(|| {
            let reason = format!("invalid option '{}'", quoris_resp::excerpt(&text));
            bad_argument(1, self.name, &reason)
        })
    }
}

fn encode_invalid_numbers(json: &Json, call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    let args = SettingArgs::new(call, "encode_invalid_numbers", 1)?;
    let modes = [InvalidNumbers::Reject, InvalidNumbers::Allow, InvalidNumbers::Null];
    if let Some(choice) = args.choice(&["off", "on", "null"])? {
        json.encode_invalid.set(modes[choice]);
    }
    match json.encode_invalid.get() {
        InvalidNumbers::Null => results.string(b"null"),
        mode => results.boolean(mode == InvalidNumbers::Allow),
    }
}
