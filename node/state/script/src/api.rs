//! The parts of the `redis.*` API that do not execute commands, and `os.clock`.

use std::ffi::CStr;

use quoris_engine::REDIS_VERSION;
use quoris_engine::scripting::Sha;
use quoris_resp::Protocol;

use crate::native::{Call, Library, NativeError, NativeFn, NativeResult, Results};
use crate::stack::Value;

/// The steps that `os.clock` counts as one second.
const STEPS_PER_SECOND: f64 = 100e6;

#[derive(Default)]
pub(crate) struct Redis;

impl Library for Redis {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"breakpoint", |_, _, results| results.boolean(false)),
        (c"debug", |_, _, _| Ok(())),
        (c"log", |_, call, _| log(call)),
        (c"replicate_commands", |_, _, results| results.boolean(true)),
        (c"set_repl", |_, call, _| set_repl(call)),
        (c"setresp", |_, call, _| set_protocol(call)),
        (c"sha1hex", |_, call, results| sha1hex(call, results)),
    ];
    const CONSTANTS: &[(&CStr, Value<'static>)] = &[
        (c"LOG_DEBUG", Value::Number(0.0)),
        (c"LOG_VERBOSE", Value::Number(1.0)),
        (c"LOG_NOTICE", Value::Number(2.0)),
        (c"LOG_WARNING", Value::Number(3.0)),
        (c"REPL_NONE", Value::Number(0.0)),
        (c"REPL_AOF", Value::Number(1.0)),
        (c"REPL_SLAVE", Value::Number(2.0)),
        (c"REPL_REPLICA", Value::Number(2.0)),
        (c"REPL_ALL", Value::Number(3.0)),
        (c"REDIS_VERSION_NUM", Value::Number(version_number(REDIS_VERSION.as_bytes()) as f64)),
        (c"REDIS_VERSION", Value::String(REDIS_VERSION.as_bytes())),
    ];
}

/// Encodes a version with one byte per component.
const fn version_number(mut version: &[u8]) -> u32 {
    let (mut number, mut component) = (0, 0);
    while let [byte, rest @ ..] = version {
        (number, component) = match *byte {
            b'.' => ((number | component) << 8, 0),
            digit => (number, component * 10 + (digit - b'0') as u32),
        };
        version = rest;
    }
    number | component
}

/// `os`. Its `clock` estimates the script's CPU time from its steps.
#[derive(Default)]
pub(crate) struct Os;

impl Library for Os {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[(c"clock", |_, call, results| {
        results.number(call.meter().steps_used() as f64 / STEPS_PER_SECOND)
    })];
}

fn error(message: &str) -> NativeResult {
    Err(NativeError::Reply(message.into()))
}

/// `redis.log` truncates messages to this many bytes, as Redis does.
const LOG_BYTES_MAX: usize = 1024;
/// The steps charged for writing a log message.
const LOG_STEPS: usize = 1000;

fn log(call: &Call<'_>) -> NativeResult {
    if call.len() < 2 {
        return error("redis.log() requires two arguments or more.");
    }
    let Ok(level) = call.integer(0, "log") else {
        return error("First argument must be a number (log level).");
    };
    let mut message = Vec::new();
    for (index, arg) in (1..call.len()).filter_map(|index| call.text(index)).enumerate() {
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
    call.meter().charge(LOG_STEPS)?;
    Ok(())
}

/// `redis.set_repl`: validates the flags and ignores them, because every write is replicated.
fn set_repl(call: &Call<'_>) -> NativeResult {
    if call.len() != 1 {
        return error("redis.set_repl() requires one argument.");
    }
    if call.integer(0, "set_repl").unwrap_or(0) & !3 != 0 {
        return error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    Ok(())
}

fn set_protocol(call: &Call<'_>) -> NativeResult {
    if call.len() != 1 {
        return error("redis.setresp() requires one argument.");
    }
    call.meter().protocol.set(match call.integer(0, "setresp") {
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        _ => return error("RESP version must be 2 or 3."),
    });
    Ok(())
}

fn sha1hex(call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    if call.len() != 1 {
        return error("wrong number of arguments");
    }
    let text = call.text(0).unwrap_or_default();
    call.charge_for(&text)?;
    results.string(&Sha::digest(&text).hex())
}
