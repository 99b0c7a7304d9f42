//! `cjson.encode`: serializes Lua values as JSON.

use super::{DEPTH_MAX, InvalidNumbers, Json};
use crate::native::{
    Call, NativeError, NativeResult, Results, StringBuilder, VALUE_STEPS, bad_argument,
};
use crate::number;
use crate::stack::{Field, Table, Value};

pub(super) fn encode(settings: &Json, call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    let (Some(value), 1) = (call.arg(0), call.len()) else {
        return Err(bad_argument(1, "encode", "expected 1 argument"));
    };
    results.build_string(|out| Encoder { call, settings, out }.write_value(&value, 0))
}

struct Encoder<'e, 'r, 'a> {
    call: &'e Call<'e>,
    settings: &'e Json,
    out: &'e mut StringBuilder<'r, 'a>,
}

fn cannot_serialize(type_name: &str, reason: &str) -> NativeError {
    format!("Cannot serialise {type_name}: {reason}").into()
}

impl Encoder<'_, '_, '_> {
    fn write_value(&mut self, value: &Value<'_>, depth: i64) -> NativeResult {
        // Charge every value, because a table that is referenced many times is encoded each time.
        self.call.meter().charge(VALUE_STEPS)?;
        match value {
            Value::String(text) => self.write_string(text),
            Value::Number(number) => self.write_number(*number),
            Value::Boolean(true) => self.out.append(b"true"),
            Value::Boolean(false) => self.out.append(b"false"),
            Value::Nil | Value::Null => self.out.append(b"null"),
            Value::Table(table) => self.write_table(table, depth + 1),
            Value::Other(type_name) => Err(cannot_serialize(type_name, "type not supported")),
        }
    }

    fn write_number(&mut self, value: f64) -> NativeResult {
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

    fn write_string(&mut self, mut text: &[u8]) -> NativeResult {
        self.out.append(b"\"")?;
        let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..=0x1f | 0x7f);
        while let Some(at) = text.iter().position(needs_escape) {
            self.out.append(&text[..at])?;
            match text[at] {
                byte @ (b'"' | b'\\' | b'/') => self.out.append(&[b'\\', byte])?,
                0x08 => self.out.append(b"\\b")?,
                0x0c => self.out.append(b"\\f")?,
                b'\n' => self.out.append(b"\\n")?,
                b'\r' => self.out.append(b"\\r")?,
                b'\t' => self.out.append(b"\\t")?,
                byte => self.out.append(format!("\\u{byte:04x}").as_bytes())?,
            }
            text = &text[at + 1..];
        }
        self.out.append(text)?;
        self.out.append(b"\"")
    }

    fn write_table(&mut self, table: &Table<'_>, depth: i64) -> NativeResult {
        if depth > self.settings.encode_depth.get().min(DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        self.call.enter_table(depth as usize)?;
        let Some(len) = self.array_len(table)? else { return self.write_object(table, depth) };
        self.out.append(b"[")?;
        for index in 1..=len {
            if index > 1 {
                self.out.append(b",")?;
            }
            table.element(index, |value| self.write_value(value, depth))?;
        }
        self.out.append(b"]")
    }

    /// Returns the table's length as an array, or `None` if it must be encoded as an object.
    fn array_len(&self, table: &Table<'_>) -> NativeResult<Option<usize>> {
        if table.has_metafield(Field::IsJsonArray) {
            return Ok(Some(table.len()));
        }
        let mut largest = 0.0_f64;
        // The error `None` ends the iteration at a key that is no index.
        let items = table.for_each_pair(|key, _| {
            largest = largest.max(key.as_index().ok_or(None)?);
            self.call.meter().charge(VALUE_STEPS).map_err(Some)
        });
        let items = match items {
            Ok(items) => items as i64,
            Err(abort) => return abort.map_or(Ok(None), |reason| Err(reason.into())),
        };
        let (ratio, safe) = (self.settings.sparse_ratio.get(), self.settings.sparse_safe.get());
        let is_sparse = largest > (items * ratio) as f64 && largest > safe as f64;
        if ratio > 0 && is_sparse {
            if !self.settings.sparse_convert.get() {
                return Err(cannot_serialize("table", "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((items > 0).then_some(largest as usize))
    }

    fn write_object(&mut self, table: &Table<'_>, depth: i64) -> NativeResult {
        let mut separator = b'{';
        let len = table.for_each_pair(|key, value| {
            self.out.append(&[std::mem::replace(&mut separator, b',')])?;
            match key {
                Value::String(text) => self.write_string(text)?,
                Value::Number(number) => {
                    self.out.append(b"\"")?;
                    self.write_number(*number)?;
                    self.out.append(b"\"")?;
                }
                other => {
                    let kind = other.type_name();
                    return Err(cannot_serialize(kind, "table key must be a number or string"));
                }
            }
            self.out.append(b":")?;
            self.write_value(value, depth)
        })?;
        self.out.append(if len == 0 { b"{}" } else { b"}" })
    }
}
