//! `cjson.encode`: serializes Lua values as JSON.

use mlua::{Lua, MultiValue, Table, Value};

use super::{ARRAY_MARKER, DEPTH_MAX, InvalidNumbers, Settings, as_index};
use crate::api::bad_argument;
use crate::buffer::Buffer;
use crate::builtins::has_metafield;
use crate::libraries::{NativeError, NativeResult, VALUE_STEPS, as_number, single_result};
use crate::meter::Meter;
use crate::number;

pub(super) fn encode(
    lua: &Lua,
    meter: &Meter,
    settings: &Settings,
    args: &MultiValue,
) -> NativeResult {
    if args.len() != 1 {
        return Err(bad_argument(1, "encode", "expected 1 argument").into());
    }
    let mut encoder = Encoder { lua, meter, settings, out: Buffer::new(meter) };
    encoder.write_value(&args[0], 0)?;
    Ok(single_result(encoder.out.into_value(lua)?))
}

struct Encoder<'s> {
    lua: &'s Lua,
    meter: &'s Meter,
    settings: &'s Settings,
    out: Buffer<'s>,
}

fn cannot_serialize(type_name: &str, reason: &str) -> NativeError {
    format!("Cannot serialise {type_name}: {reason}").into()
}

impl Encoder<'_> {
    fn write_value(&mut self, value: &Value, depth: i64) -> NativeResult<()> {
        // Charge every value, because a table that is referenced many times is encoded each time.
        self.meter.charge(VALUE_STEPS)?;
        match value {
            Value::String(text) => self.write_string(&text.as_bytes()),
            _ if let Some(number) = as_number(value) => self.write_number(number),
            Value::Boolean(true) => self.out.append(b"true"),
            Value::Boolean(false) => self.out.append(b"false"),
            Value::Nil => self.out.append(b"null"),
            Value::LightUserData(pointer) if pointer.0.is_null() => self.out.append(b"null"),
            Value::Table(table) => self.write_table(table, depth + 1),
            other => Err(cannot_serialize(other.type_name(), "type not supported")),
        }
    }

    fn write_number(&mut self, value: f64) -> NativeResult<()> {
        let policy = if value.is_finite() {
            InvalidNumbers::Allow
        } else {
            self.settings.encode_invalid.get()
        };
        let precision = self.settings.precision.get() as usize;
        match policy {
            InvalidNumbers::Reject => Err(cannot_serialize("number", "must not be NaN or Inf")),
            InvalidNumbers::Null => self.out.append(b"null"),
            InvalidNumbers::Allow => {
                self.out.append(number::format_general(value, precision).as_bytes())
            }
        }
    }

    fn write_string(&mut self, text: &[u8]) -> NativeResult<()> {
        self.out.append(b"\"")?;
        for byte in text {
            match byte {
                b'"' => self.out.append(b"\\\"")?,
                b'\\' => self.out.append(b"\\\\")?,
                b'/' => self.out.append(b"\\/")?,
                0x08 => self.out.append(b"\\b")?,
                0x0c => self.out.append(b"\\f")?,
                b'\n' => self.out.append(b"\\n")?,
                b'\r' => self.out.append(b"\\r")?,
                b'\t' => self.out.append(b"\\t")?,
                0..=0x1f | 0x7f => {
                    self.out.append(format!("\\u{byte:04x}").as_bytes())?;
                }
                _ => self.out.append(&[*byte])?,
            }
        }
        self.out.append(b"\"")
    }

    fn write_table(&mut self, table: &Table, depth: i64) -> NativeResult<()> {
        if depth > self.settings.encode_depth.get().min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        let Some(len) = self.array_len(table)? else { return self.write_object(table, depth) };
        self.out.append(b"[")?;
        for index in 1..=len {
            if index > 1 {
                self.out.append(b",")?;
            }
            self.write_value(&table.raw_get(index)?, depth)?;
        }
        self.out.append(b"]")
    }

    /// Returns the table's length as an array, or `None` if it must be encoded as an object.
    fn array_len(&self, table: &Table) -> NativeResult<Option<i64>> {
        if has_metafield(self.lua, table, ARRAY_MARKER)? {
            return Ok(Some(table.raw_len() as i64));
        }
        let (mut largest, mut items) = (0.0_f64, 0);
        for pair in table.pairs::<Value, Value>() {
            let (key, _) = pair?;
            let Some(key) = as_index(&key) else { return Ok(None) };
            largest = largest.max(key);
            items += 1;
            self.meter.charge(VALUE_STEPS)?;
        }
        let (ratio, safe) = (self.settings.sparse_ratio.get(), self.settings.sparse_safe.get());
        let is_sparse = largest > (items * ratio) as f64 && largest > safe as f64;
        if ratio > 0 && is_sparse {
            if !self.settings.sparse_convert.get() {
                return Err(cannot_serialize("table", "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((items > 0).then_some(largest as i64))
    }

    fn write_object(&mut self, table: &Table, depth: i64) -> NativeResult<()> {
        self.out.append(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.out.append(b",")?;
            }
            match &key {
                Value::String(text) => self.write_string(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.append(b"\"")?;
                    self.write_number(as_number(&key).expect("the key is a number"))?;
                    self.out.append(b"\"")?;
                }
                other => {
                    let kind = other.type_name();
                    return Err(cannot_serialize(kind, "table key must be a number or string"));
                }
            }
            self.out.append(b":")?;
            self.write_value(&value, depth)?;
        }
        self.out.append(b"}")
    }
}
