//! Argument helpers for host functions (Lua functions implemented in Rust), and the parts of the
//! `redis.*` API that do not execute commands.

use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, MultiValue, Result, Table, Value};
use quoris_engine::REDIS_VERSION;
use quoris_engine::scripting::Sha;
use quoris_resp::Protocol;

use crate::meter::{Meter, STEPS_MAX};
use crate::{number, values};

/// The return values of a host function: `true` and a result, or `false` and an error that
/// [`crate::guard`] raises. A Rust error would reach the script as a userdata object, which never
/// happens in Redis.
pub(crate) struct HostReturn(bool, Value);

impl HostReturn {
    pub(crate) fn new(
        lua: &Lua,
        result: core::result::Result<Value, String>,
    ) -> Result<HostReturn> {
        Ok(match result {
            Ok(value) => HostReturn(true, value),
            Err(message) => HostReturn(false, Value::String(lua.create_string(message)?)),
        })
    }
}

impl IntoLuaMulti for HostReturn {
    fn into_lua_multi(self, lua: &Lua) -> Result<MultiValue> {
        (self.0, self.1).into_lua_multi(lua)
    }
}

/// Formats Lua's standard `bad argument #1 to 'f' (…)` message. `position` is 1-based.
pub(crate) fn bad_argument(position: usize, function: &str, reason: &str) -> String {
    format!("bad argument #{position} to '{function}' ({reason})")
}

fn type_error(args: &MultiValue, index: usize, function: &str, kind: &str) -> String {
    let actual = args.get(index).map_or("no value", |value| match value {
        Value::LightUserData(_) => "userdata",
        Value::Integer(_) => "number",
        other => other.type_name(),
    });
    bad_argument(index + 1, function, &format!("{kind} expected, got {actual}"))
}

/// Returns argument `index` (0-based) as a number. Numeric strings are converted.
pub(crate) fn number_arg(
    args: &MultiValue,
    index: usize,
    function: &str,
) -> core::result::Result<f64, String> {
    let found = match args.get(index) {
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(Value::Number(number)) => Some(*number),
        Some(Value::String(text)) => {
            core::str::from_utf8(&text.as_bytes()).ok().and_then(|text| text.trim().parse().ok())
        }
        _ => None,
    };
    found.ok_or_else(|| type_error(args, index, function, "number"))
}

/// Like [`number_arg`], but truncates the fraction.
pub(crate) fn integer_arg(
    args: &MultiValue,
    index: usize,
    function: &str,
) -> core::result::Result<i64, String> {
    number_arg(args, index, function).map(|number| number as i64)
}

/// Returns argument `index` (0-based) as bytes. Numbers are converted to strings.
pub(crate) fn string_arg(
    args: &MultiValue,
    index: usize,
    function: &str,
) -> core::result::Result<Vec<u8>, String> {
    args.get(index).and_then(bytes_of).ok_or_else(|| type_error(args, index, function, "string"))
}

/// Returns the bytes of a string or the string form of a number, or `None` for other types.
pub(crate) fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Integer(number) => Some(number::format_lua(*number as f64).into_bytes()),
        Value::Number(number) => Some(number::format_lua(*number).into_bytes()),
        _ => None,
    }
}

/// Returns `REDIS_VERSION_NUM`: the Redis version with one byte per component.
fn version_number() -> u32 {
    REDIS_VERSION.split('.').fold(0, |number, part| number << 8 | part.parse().unwrap_or(0))
}

/// Returns a table with the `redis.*` constants.
fn constants(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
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

type ApiFn = fn(&Meter, &MultiValue) -> core::result::Result<ApiValue, String>;

/// The result of an [`ApiFn`].
enum ApiValue {
    Nil,
    Boolean(bool),
    String(Vec<u8>),
}

/// Returns a table with the `redis.*` constants and the functions that do not execute commands.
/// Their errors are error tables, like those of commands, so they get no source location prefix.
pub(crate) fn functions(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let table = constants(lua)?;
    let functions: [(&str, ApiFn); 7] = [
        ("breakpoint", |_, _| Ok(ApiValue::Boolean(false))),
        ("debug", |_, _| Ok(ApiValue::Nil)),
        ("log", |_, args| log(args)),
        ("replicate_commands", |_, _| Ok(ApiValue::Boolean(true))),
        ("set_repl", |_, args| set_repl(args)),
        ("setresp", set_protocol),
        ("sha1hex", sha1hex),
    ];
    for (name, function) in functions {
        let meter = meter.clone();
        let raw = lua.create_function(move |lua, args: MultiValue| {
            let value = match function(&meter, &args) {
                Ok(ApiValue::Nil) => Value::Nil,
                Ok(ApiValue::Boolean(boolean)) => Value::Boolean(boolean),
                Ok(ApiValue::String(text)) => Value::String(lua.create_string(text)?),
                Err(message) => {
                    let error = values::error_table(lua, format!("ERR {message}").as_bytes())?;
                    return Ok(HostReturn(false, error));
                }
            };
            Ok(HostReturn(true, value))
        })?;
        table.raw_set(name, raw)?;
    }
    Ok(table)
}

/// Returns the `os` table. Its `clock` is deterministic: one second per 50 million steps of the
/// script's budget.
pub(crate) fn os_table(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let table = lua.create_table()?;
    let meter = meter.clone();
    let raw = lua.create_function(move |_, ()| {
        Ok(HostReturn(true, Value::Number(meter.steps_used() as f64 / (STEPS_MAX as f64 / 2.0))))
    })?;
    table.raw_set("clock", raw)?;
    Ok(table)
}

/// `redis.log` truncates messages to this many bytes, as Redis does.
const LOG_BYTES_MAX: usize = 1024;

fn log(args: &MultiValue) -> core::result::Result<ApiValue, String> {
    if args.len() < 2 {
        return Err("redis.log() requires two arguments or more.".into());
    }
    let level = match &args[0] {
        Value::Integer(level) => *level,
        Value::Number(level) => *level as i64,
        _ => return Err("First argument must be a number (log level).".into()),
    };
    let mut message = Vec::new();
    for (index, arg) in args.iter().skip(1).filter_map(bytes_of).enumerate() {
        let separator = (index > 0).then_some(b' ');
        message.extend(separator.into_iter().chain(arg).take(LOG_BYTES_MAX - message.len()));
        if message.len() == LOG_BYTES_MAX {
            break;
        }
    }
    let message = String::from_utf8_lossy(&message);
    match level {
        0 | 1 => tracing::debug!("script: {message}"),
        2 => tracing::info!("script: {message}"),
        3 => tracing::warn!("script: {message}"),
        _ => return Err("Invalid log level.".into()),
    }
    Ok(ApiValue::Nil)
}

/// `redis.set_repl`: validates the flags and ignores them, because every replica executes the whole
/// script.
fn set_repl(args: &MultiValue) -> core::result::Result<ApiValue, String> {
    if args.len() != 1 {
        return Err("redis.set_repl() requires one argument.".into());
    }
    let flags = args.front().and_then(Value::as_i64).unwrap_or(0);
    if flags & !3 != 0 {
        return Err(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.".into(),
        );
    }
    Ok(ApiValue::Nil)
}

fn set_protocol(meter: &Meter, args: &MultiValue) -> core::result::Result<ApiValue, String> {
    if args.len() != 1 {
        return Err("redis.setresp() requires one argument.".into());
    }
    meter.protocol.set(match args.front().and_then(Value::as_i64) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err("RESP version must be 2 or 3.".into()),
    });
    Ok(ApiValue::Nil)
}

fn sha1hex(meter: &Meter, args: &MultiValue) -> core::result::Result<ApiValue, String> {
    if args.len() != 1 {
        return Err("wrong number of arguments".into());
    }
    let bytes = bytes_of(&args[0]).unwrap_or_default();
    meter.charge_bytes(bytes.len() * 4);
    Ok(ApiValue::String(Sha::digest(&bytes).hex().to_vec()))
}
