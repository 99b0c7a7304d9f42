//! Converts Lua values to RESP replies.
//!
//! Source: <https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion>.

use mlua::{LuaString, Result, Table, Value};
use quoris_engine::scripting::ScriptContext;
use quoris_resp::{Protocol, Writer};

use crate::meter::{AbortReason, Meter};

/// The maximum nesting depth of tables in a reply, which protects the stack.
const DEPTH_MAX: usize = 128;

/// Writes a script's return value as a reply.
pub(crate) struct ReplyEncoder<'w, 'o> {
    pub reply: &'w mut Writer<'o>,
    /// The protocol selected with `redis.setresp`, which determines how booleans are converted.
    pub protocol: Protocol,
    /// Charged for every value, because a table that is referenced many times is written each time.
    pub meter: &'w Meter,
    /// The output offset at which the reply starts.
    pub start_offset: usize,
    /// Notified of error replies, for the error statistics.
    pub context: &'w dyn ScriptContext,
}

pub(crate) enum ReplyConversionError {
    TooDeep,
    /// The script exhausted its step budget or its memory limit.
    Aborted,
    Lua(mlua::Error),
}

impl From<mlua::Error> for ReplyConversionError {
    fn from(error: mlua::Error) -> Self {
        ReplyConversionError::Lua(error)
    }
}

type ConversionResult = core::result::Result<(), ReplyConversionError>;

impl ReplyEncoder<'_, '_> {
    pub(crate) fn write(&mut self, value: &Value, depth: usize) -> ConversionResult {
        if self.reply.mark() - self.start_offset > self.meter.memory_limit.get() {
            self.meter.abort(AbortReason::Memory);
        }
        if self.meter.charge(1) {
            return Err(ReplyConversionError::Aborted);
        }
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(truncate_to_i64(*number)),
            Value::Boolean(boolean) if self.protocol == Protocol::Resp3 => {
                self.reply.boolean(*boolean)
            }
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth == DEPTH_MAX => return Err(ReplyConversionError::TooDeep),
            Value::Table(table) => self.write_table(table, depth)?,
            _ => self.reply.null(),
        }
        Ok(())
    }

    /// Writes a table as an error, a status or a RESP3 type if it has the corresponding field, and
    /// otherwise as an array up to the first nil.
    fn write_table(&mut self, table: &Table, depth: usize) -> ConversionResult {
        if let Some(text) = string_field(table, "err")? {
            self.write_c_string_line(b'-', &text.as_bytes());
            self.context.on_error_reply(&text.to_string_lossy(), is_from_command(table));
            return Ok(());
        }
        if let Some(text) = string_field(table, "ok")? {
            self.write_c_string_line(b'+', &text.as_bytes());
            return Ok(());
        }
        let double = match table.raw_get("double")? {
            Value::Number(number) => Some(number),
            Value::Integer(number) => Some(number as f64),
            _ => None,
        };
        if let Some(double) = double {
            self.reply.double(double);
            return Ok(());
        }
        if let Value::Table(map) = table.raw_get("map")? {
            return self.write_map_or_set(&map, true, depth);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            return self.write_map_or_set(&set, false, depth);
        }
        if let Some(digits) = string_field(table, "big_number")? {
            self.write_big_number(&digits.as_bytes());
            return Ok(());
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let (Some(format), Some(text)) =
                (string_field(&verbatim, "format")?, string_field(&verbatim, "string")?)
        {
            self.write_verbatim(&format.as_bytes(), &text.as_bytes());
            return Ok(());
        }
        self.write_array(table, depth)
    }

    fn write_array(&mut self, table: &Table, depth: usize) -> ConversionResult {
        let header = self.reply.open();
        let mut len = 0;
        loop {
            let value: Value = table.raw_get(len + 1)?;
            if value.is_nil() {
                break;
            }
            self.write(&value, depth + 1)?;
            len += 1;
        }
        self.reply.close_array(header, len);
        Ok(())
    }

    /// Writes a table's keys and values as a map, or only its keys as a set.
    fn write_map_or_set(&mut self, table: &Table, is_map: bool, depth: usize) -> ConversionResult {
        let header = self.reply.open();
        let mut len = 0;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.write(&key, depth + 1)?;
            if is_map {
                self.write(&value, depth + 1)?;
            }
            len += 1;
        }
        if is_map {
            self.reply.close_map(header, len);
        } else {
            self.reply.close_set(header, len);
        }
        Ok(())
    }

    /// Writes a status or error line. Redis treats these as C strings, so the text ends at the
    /// first NUL.
    fn write_c_string_line(&mut self, kind: u8, text: &[u8]) {
        self.write_line(kind, text.split(|byte| *byte == 0).next().unwrap_or_default());
    }

    fn write_line(&mut self, kind: u8, text: &[u8]) {
        self.reply.raw(&[kind]);
        self.reply.raw(&replace_line_breaks(text));
        self.reply.raw(b"\r\n");
    }

    fn write_big_number(&mut self, digits: &[u8]) {
        if self.reply.is_resp3() {
            self.write_line(b'(', digits);
        } else {
            self.reply.bulk(&replace_line_breaks(digits));
        }
    }

    /// Writes a verbatim string. The format is truncated or padded with spaces to three bytes, as
    /// in Redis.
    fn write_verbatim(&mut self, format: &[u8], text: &[u8]) {
        let mut letters = [b' '; 3];
        letters.iter_mut().zip(format).for_each(|(letter, byte)| *letter = *byte);
        match core::str::from_utf8(&letters) {
            Ok(letters) => self.reply.verbatim(letters, text),
            Err(_) => self.reply.verbatim("txt", text),
        }
    }
}

/// Returns whether an error table came from a command, so that the error has already been counted.
pub(crate) fn is_from_command(error: &Table) -> bool {
    matches!(error.raw_get("ignore_error_stats_update"), Ok(Value::Boolean(true)))
}

/// Returns the field `name` if it is a string.
pub(crate) fn string_field(table: &Table, name: &str) -> Result<Option<LuaString>> {
    Ok(match table.raw_get(name)? {
        Value::String(text) => Some(text),
        _ => None,
    })
}

fn replace_line_breaks(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect()
}

/// 2^63, the smallest number that is too large for an `i64`.
const I64_END: f64 = -(i64::MIN as f64);

/// Truncates `number` to an integer. NaN and out-of-range values become `i64::MIN`, as in Redis on
/// x86-64.
fn truncate_to_i64(number: f64) -> i64 {
    if number.is_nan() || !(-9.3e18..I64_END).contains(&number) { i64::MIN } else { number as i64 }
}
