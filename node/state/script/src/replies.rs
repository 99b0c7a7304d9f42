//! Converts Lua values to RESP replies.
//!
//! Source: <https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion>.

use quoris_engine::scripting::ScriptContext;
use quoris_resp::{Protocol, Writer};

use crate::error::ScriptError;
use crate::meter::Meter;
use crate::stack::{Field, Table, Value};

/// The maximum nesting depth of tables in a reply, which protects the stack.
const DEPTH_MAX: usize = 128;
/// The steps charged for a value, in addition to its bytes.
const VALUE_STEPS: usize = 8;
/// Strings are charged at the rate of those that are examined byte by byte.
const BYTES_PER_STEP: usize = 16;

type ConversionResult = Result<(), ScriptError>;

/// Writes a script's return value as a reply. `context` is notified of error replies.
///
/// # Errors
/// Fails if the value is nested too deeply, the reply exceeds the memory limit or that of its
/// writer, or the script is aborted meanwhile. Part of the reply may have been written.
pub(crate) fn write_reply(
    value: &Value<'_>,
    meter: &Meter,
    context: &dyn ScriptContext,
    reply: &mut Writer<'_>,
) -> ConversionResult {
    let end_max = reply.mark().saturating_add(meter.limits().memory_bytes);
    ReplyEncoder { reply, meter, end_max, context }.write(value, 0)
}

struct ReplyEncoder<'w, 'o> {
    reply: &'w mut Writer<'o>,
    /// Charged for every value, because a table that is referenced many times is written each time.
    meter: &'w Meter,
    /// No value may start after this output offset.
    end_max: usize,
    context: &'w dyn ScriptContext,
}

impl ReplyEncoder<'_, '_> {
    fn write(&mut self, value: &Value<'_>, depth: usize) -> ConversionResult {
        let start = self.reply.mark();
        if start > self.end_max {
            return Err(ScriptError::TooLarge);
        }
        match value {
            Value::String(text) => self.reply.bulk(text),
            Value::Number(number) => self.reply.integer(truncate_to_i64(*number)),
            Value::Boolean(boolean) if self.meter.protocol.get() == Protocol::Resp3 => {
                self.reply.boolean(*boolean)
            }
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth == DEPTH_MAX => return Err(ScriptError::TooDeep),
            Value::Table(table) => self.write_table(table, depth)?,
            _ => self.reply.null(),
        }
        if self.reply.is_truncated() {
            return Err(ScriptError::TooLarge);
        }
        // An aggregate pays for its elements again, because inserting its header moves them.
        Ok(self.meter.charge(VALUE_STEPS + (self.reply.mark() - start) / BYTES_PER_STEP)?)
    }

    /// Writes a table as an error, a status or a RESP3 type if it has the corresponding field, and
    /// otherwise as an array up to the first nil.
    fn write_table(&mut self, table: &Table<'_>, depth: usize) -> ConversionResult {
        if let Some(text) = table.string(Field::Err).map(until_nul) {
            self.write_line(b'-', text);
            self.context.on_error_reply(&quoris_resp::excerpt(text), is_from_command(table));
        } else if let Some(text) = table.string(Field::Ok).map(until_nul) {
            self.write_line(b'+', text);
        } else if let Some(double) = table.field(Field::Double, Value::as_number) {
            self.reply.double(double);
        } else if let Some(result) =
            table.field(Field::Map, |map| self.write_pairs(map, true, depth))
        {
            result?;
        } else if let Some(result) =
            table.field(Field::Set, |set| self.write_pairs(set, false, depth))
        {
            result?;
        } else if let Some(digits) = table.string(Field::BigNumber) {
            self.write_big_number(digits);
        } else if let Some((format, text)) = table.field(Field::VerbatimString, verbatim_parts) {
            self.write_verbatim(format, text);
        } else {
            let header = self.reply.open();
            let len = table.for_each_element(|element| self.write(element, depth + 1))?;
            self.reply.close_array(header, len);
        }
        Ok(())
    }

    /// Writes a table's keys and values as a map, or only its keys as a set. Returns `None` if
    /// `value` is not a table.
    fn write_pairs(
        &mut self,
        value: &Value<'_>,
        is_map: bool,
        depth: usize,
    ) -> Option<ConversionResult> {
        let Value::Table(table) = value else { return None };
        let header = self.reply.open();
        let len = table.for_each_pair(|key, value| {
            self.write(key, depth + 1)?;
            if is_map { self.write(value, depth + 1) } else { Ok(()) }
        });
        let close = if is_map { Writer::close_map } else { Writer::close_set };
        Some(len.map(|len| close(self.reply, header, len)))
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
pub(crate) fn is_from_command(error: &Table<'_>) -> bool {
    error.field(Field::IgnoreErrorStatsUpdate, |value| matches!(value, Value::Boolean(true)))
}

/// Returns the format and the text of a verbatim string.
fn verbatim_parts<'s>(value: &Value<'s>) -> Option<(&'s [u8], &'s [u8])> {
    let Value::Table(table) = value else { return None };
    table.string(Field::Format).zip(table.string(Field::String))
}

/// Redis treats statuses and errors as C strings, which end at the first NUL.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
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
