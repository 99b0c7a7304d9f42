//! Argument helpers for host functions (Lua functions implemented in Rust), and the parts of the
//! `redis.*` API that do not execute commands.

use std::ops::Deref;
use std::rc::Rc;

use mlua::{BorrowedBytes, Lua, MultiValue, Result, Table, Value};
use quoris_engine::REDIS_VERSION;
use quoris_engine::scripting::Sha;
use quoris_resp::Protocol;

use crate::libraries::{
    NativeError, NativeFn, NativeResult, library, single_result, single_string,
};
use crate::meter::Meter;
use crate::number;

/// A longer string is not converted to a number, so that the conversion takes constant time.
const NUMBER_BYTES_MAX: usize = 1024;
/// The steps that `os.clock` counts as one second.
const STEPS_PER_SECOND: f64 = 100e6;

/// The bytes of a string, or the string form of a number.
pub(crate) enum Text {
    String(BorrowedBytes),
    Number(String),
}

impl Deref for Text {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Text::String(bytes) => bytes,
            Text::Number(text) => text.as_bytes(),
        }
    }
}

/// Formats Lua's standard `bad argument #1 to 'f' (…)` message. `position` is 1-based.
pub(crate) fn bad_argument(position: usize, function: &str, reason: &str) -> String {
    format!("bad argument #{position} to '{function}' ({reason})")
}

fn type_error(args: &MultiValue, index: usize, function: &str, kind: &str) -> NativeError {
    let actual = args.get(index).map_or("no value", |value| match value {
        Value::LightUserData(_) => "userdata",
        Value::Integer(_) => "number",
        other => other.type_name(),
    });
    bad_argument(index + 1, function, &format!("{kind} expected, got {actual}")).into()
}

/// Returns argument `index` (0-based) as a number. Numeric strings are converted.
pub(crate) fn number_arg(args: &MultiValue, index: usize, function: &str) -> NativeResult<f64> {
    let found = match args.get(index) {
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(Value::Number(number)) => Some(*number),
        Some(Value::String(text)) => parse_number(&text.as_bytes()),
        _ => None,
    };
    found.ok_or_else(|| type_error(args, index, function, "number"))
}

fn parse_number(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8((text.len() <= NUMBER_BYTES_MAX).then_some(text)?).ok()?.trim();
    match text.strip_prefix("0x").or(text.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok().map(|number| number as f64),
        None => text.parse().ok(),
    }
}

/// Like [`number_arg`], but truncates the fraction.
pub(crate) fn integer_arg(args: &MultiValue, index: usize, function: &str) -> NativeResult<i64> {
    number_arg(args, index, function).map(|number| number as i64)
}

/// Returns argument `index` (0-based) as bytes. Numbers are converted to strings.
pub(crate) fn string_arg(args: &MultiValue, index: usize, function: &str) -> NativeResult<Text> {
    args.get(index).and_then(text_of).ok_or_else(|| type_error(args, index, function, "string"))
}

/// Returns `None` unless `value` is a string or a number.
fn text_of(value: &Value) -> Option<Text> {
    match value {
        Value::String(text) => Some(Text::String(text.as_bytes())),
        Value::Integer(number) => Some(Text::Number(number::format_lua(*number as f64))),
        Value::Number(number) => Some(Text::Number(number::format_lua(*number))),
        _ => None,
    }
}

/// Returns `REDIS_VERSION_NUM`: the Redis version with one byte per component.
fn version_number() -> u32 {
    REDIS_VERSION.split('.').fold(0, |number, part| number << 8 | part.parse().unwrap_or(0))
}

const FUNCTIONS: &[(&str, NativeFn)] = &[
    ("breakpoint", |_, _, _| Ok(single_result(Value::Boolean(false)))),
    ("debug", |_, _, _| Ok(MultiValue::new())),
    ("log", log),
    ("replicate_commands", |_, _, _| Ok(single_result(Value::Boolean(true)))),
    ("set_repl", set_repl),
    ("setresp", set_protocol),
    ("sha1hex", sha1hex),
];

/// Returns a table with the `redis.*` constants and the functions that do not execute commands.
pub(crate) fn redis_table(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let table = library(lua, meter, FUNCTIONS)?;
    for (name, value) in [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", version_number()),
    ] {
        table.raw_set(name, value)?;
    }
    table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    Ok(table)
}

/// Returns the `os` table. Its `clock` estimates the script's CPU time from its steps.
pub(crate) fn os_table(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let clock: NativeFn = |_, meter, _| {
        Ok(single_result(Value::Number(meter.steps_used() as f64 / STEPS_PER_SECOND)))
    };
    library(lua, meter, &[("clock", clock)])
}

fn error(message: &str) -> NativeResult {
    Err(NativeError::Reply(message.into()))
}

/// `redis.log` truncates messages to this many bytes, as Redis does.
const LOG_BYTES_MAX: usize = 1024;
/// The steps charged for writing a log message.
const LOG_STEPS: usize = 1000;

fn log(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    if args.len() < 2 {
        return error("redis.log() requires two arguments or more.");
    }
    let Ok(level) = integer_arg(args, 0, "log") else {
        return error("First argument must be a number (log level).");
    };
    let mut message = Vec::new();
    for (index, arg) in args.iter().skip(1).filter_map(text_of).enumerate() {
        let separator = (index > 0).then_some(&b' ');
        message.extend(separator.into_iter().chain(&*arg).take(LOG_BYTES_MAX - message.len()));
        if message.len() == LOG_BYTES_MAX {
            break;
        }
    }
    let message = quoris_resp::excerpt(&message);
    match level {
        0 | 1 => tracing::debug!("script: {message}"),
        2 => tracing::info!("script: {message}"),
        3 => tracing::warn!("script: {message}"),
        _ => return error("Invalid log level."),
    }
    meter.charge(LOG_STEPS)?;
    Ok(MultiValue::new())
}

/// `redis.set_repl`: validates the flags and ignores them, because every write is replicated.
fn set_repl(_: &Lua, _: &Meter, args: &MultiValue) -> NativeResult {
    if args.len() != 1 {
        return error("redis.set_repl() requires one argument.");
    }
    if integer_arg(args, 0, "set_repl").unwrap_or(0) & !3 != 0 {
        return error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    Ok(MultiValue::new())
}

fn set_protocol(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    if args.len() != 1 {
        return error("redis.setresp() requires one argument.");
    }
    meter.protocol.set(match integer_arg(args, 0, "setresp") {
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        _ => return error("RESP version must be 2 or 3."),
    });
    Ok(MultiValue::new())
}

fn sha1hex(lua: &Lua, _: &Meter, args: &MultiValue) -> NativeResult {
    if args.len() != 1 {
        return error("wrong number of arguments");
    }
    single_string(lua, &Sha::digest(text_of(&args[0]).as_deref().unwrap_or_default()).hex())
}
