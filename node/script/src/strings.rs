//! Metered replacements for the `string` functions that could run for a long time without executing
//! Lua instructions.
//!
//! Functions that call back into the script have their loop in `prelude.lua` and only the matching
//! here, because the interpreter cannot be reentered from this code.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Result, Table, Value};

use crate::api::{integer_arg, string_arg};
use crate::buffer::Buffer;
use crate::libraries::{NativeFn, NativeResult, library};
use crate::meter::Meter;
use crate::patterns::{Capture, Matcher};

const FUNCTIONS: &[(&str, NativeFn)] = &[
    ("find", |lua, meter, args| search(lua, meter, args, true)),
    ("match", |lua, meter, args| search(lua, meter, args, false)),
    ("rep", rep),
];

/// The primitives from which the prelude builds `gmatch` and `gsub`.
const PRIMITIVES: &[(&str, NativeFn)] =
    &[("both", subject_and_pattern), ("scan", scan), ("replace", replace)];

/// A pattern without any of these characters is searched for literally.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Returns the functions that scripts call.
pub(crate) fn functions(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    library(lua, meter, FUNCTIONS)
}

/// Returns the functions that the prelude calls.
pub(crate) fn primitives(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    library(lua, meter, PRIMITIVES)
}

/// `string.rep`. The size of the result is checked before it is allocated.
fn rep(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let unit = string_arg(args, 0, "rep")?;
    let times = usize::try_from(integer_arg(args, 1, "rep")?).unwrap_or(0);
    if unit.len().saturating_mul(times) > meter.memory_limit.get() {
        return Err("not enough memory".into());
    }
    meter.charge_bytes(unit.len() * times);
    let repeated = if unit.is_empty() { Vec::new() } else { unit.repeat(times) };
    Ok(single_result(Value::String(lua.create_string(repeated)?)))
}

fn single_result(value: Value) -> MultiValue {
    MultiValue::from_iter([value])
}

/// Returns an argument as a Lua string, which avoids copying a long one.
fn lua_string_arg(
    lua: &Lua,
    args: &MultiValue,
    index: usize,
    function: &str,
) -> NativeResult<LuaString> {
    match args.get(index) {
        Some(Value::String(text)) => Ok(text.clone()),
        _ => Ok(lua.create_string(string_arg(args, index, function)?)?),
    }
}

/// Converts the optional start position in argument `index` to a 0-based offset. The position is
/// 1-based, or counts from the end if negative.
fn start_offset(
    args: &MultiValue,
    index: usize,
    function: &str,
    len: usize,
) -> NativeResult<usize> {
    if args.get(index).is_none_or(Value::is_nil) {
        return Ok(0);
    }
    let position = integer_arg(args, index, function)?;
    let from = if position < 0 { position.saturating_add(len as i64 + 1) } else { position };
    Ok((from.max(1) - 1).min(len as i64) as usize)
}

/// `string.find` and `string.match`.
fn search(lua: &Lua, meter: &Meter, args: &MultiValue, is_find: bool) -> NativeResult {
    let name = if is_find { "find" } else { "match" };
    let (subject, pattern) =
        (lua_string_arg(lua, args, 0, name)?, lua_string_arg(lua, args, 1, name)?);
    let (subject, pattern) = (&*subject.as_bytes(), &*pattern.as_bytes());
    let from = start_offset(args, 2, name, subject.len())?;
    if is_find && (is_true(args.get(3)) || !has_special_chars(pattern)) {
        let found = memchr::memmem::find(&subject[from..], pattern);
        meter.charge_bytes(found.unwrap_or(subject.len() - from) + pattern.len());
        return Ok(found.map_or_else(
            || single_result(Value::Nil),
            |offset| {
                MultiValue::from_iter([
                    position_value(from + offset + 1),
                    position_value(from + offset + pattern.len()),
                ])
            },
        ));
    }
    let (pattern, is_anchored) = strip_anchor(pattern);
    let mut matcher = Matcher::new(meter, subject, pattern);
    let Some(bounds) = matcher.find(from, is_anchored)? else {
        return Ok(single_result(Value::Nil));
    };
    let mut results = MultiValue::new();
    if is_find {
        results.push_back(position_value(bounds.0 + 1));
        results.push_back(position_value(bounds.1));
        if matcher.capture_count() == 0 {
            return Ok(results);
        }
    }
    push_captures(lua, &matcher, subject, bounds, &mut results)?;
    Ok(results)
}

fn is_true(value: Option<&Value>) -> bool {
    value.is_some_and(|value| !matches!(value, Value::Nil | Value::Boolean(false)))
}

/// Returns whether the pattern has a special character before its first NUL.
fn has_special_chars(pattern: &[u8]) -> bool {
    pattern.iter().take_while(|byte| **byte != 0).any(|byte| SPECIAL.contains(byte))
}

fn strip_anchor(pattern: &[u8]) -> (&[u8], bool) {
    match pattern.strip_prefix(b"^") {
        Some(rest) => (rest, true),
        None => (pattern, false),
    }
}

fn position_value(position: usize) -> Value {
    Value::Number(position as f64)
}

fn push_captures(
    lua: &Lua,
    matcher: &Matcher<'_>,
    subject: &[u8],
    bounds: (usize, usize),
    results: &mut MultiValue,
) -> NativeResult<()> {
    for index in 0..matcher.value_count() {
        results.push_back(match matcher.capture(index, bounds)? {
            Capture::Text(start, end) => Value::String(lua.create_string(&subject[start..end])?),
            Capture::Position(position) => position_value(position),
        });
    }
    Ok(())
}

/// Takes a function's name followed by its arguments, and returns the first two arguments as
/// strings.
fn subject_and_pattern(lua: &Lua, _: &Meter, args: &MultiValue) -> NativeResult {
    let name = string_arg(args, 0, "?")?;
    let name = String::from_utf8_lossy(&name);
    let call_args: MultiValue = args.iter().skip(1).take(2).cloned().collect();
    let subject = lua_string_arg(lua, &call_args, 0, &name)?;
    let pattern = lua_string_arg(lua, &call_args, 1, &name)?;
    Ok(MultiValue::from_iter([Value::String(subject), Value::String(pattern)]))
}

/// Takes a subject, a pattern, a start position and whether `^` anchors. Returns the start, end and
/// captures of the first match, or no values.
fn scan(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let (subject, pattern) =
        (lua_string_arg(lua, args, 0, "scan")?, lua_string_arg(lua, args, 1, "scan")?);
    let (subject, pattern) = (&*subject.as_bytes(), &*pattern.as_bytes());
    let from = start_offset(args, 2, "scan", subject.len())?;
    let may_anchor = matches!(args.get(3), Some(Value::Boolean(true)));
    let (pattern, is_anchored) = if may_anchor { strip_anchor(pattern) } else { (pattern, false) };
    let mut matcher = Matcher::new(meter, subject, pattern);
    let Some(bounds) = matcher.find(from, is_anchored)? else { return Ok(MultiValue::new()) };
    let mut results =
        MultiValue::from_iter([position_value(bounds.0 + 1), position_value(bounds.1 + 1)]);
    push_captures(lua, &matcher, subject, bounds, &mut results)?;
    Ok(results)
}

/// `string.gsub` with a string replacement.
fn replace(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let (subject, pattern) =
        (lua_string_arg(lua, args, 0, "gsub")?, lua_string_arg(lua, args, 1, "gsub")?);
    let (subject, pattern) = (&*subject.as_bytes(), &*pattern.as_bytes());
    let replacement = string_arg(args, 2, "gsub")?;
    let max_count = if args.get(3).is_none_or(Value::is_nil) {
        i64::MAX
    } else {
        integer_arg(args, 3, "gsub")?
    };
    let (pattern, is_anchored) = strip_anchor(pattern);
    let mut matcher = Matcher::new(meter, subject, pattern);
    let (mut out, mut offset, mut count) = (Buffer::new(meter), 0, 0_i64);
    while count < max_count {
        let Some(bounds) = matcher.find(offset, is_anchored)? else { break };
        count += 1;
        out.append(&subject[offset..bounds.0])?;
        expand_replacement(&matcher, subject, bounds, &replacement, &mut out)?;
        offset = bounds.1;
        if bounds.1 == bounds.0 {
            out.append(subject.get(offset..=offset).unwrap_or_default())?;
            offset += 1;
        }
        if offset > subject.len() || is_anchored {
            break;
        }
        if meter.charge(1 + (replacement.len() / 64) as i64) {
            return Err("budget".into());
        }
    }
    out.append(subject.get(offset..).unwrap_or_default())?;
    meter.charge_bytes(out.len());
    Ok(MultiValue::from_iter([out.into_value(lua)?, Value::Number(count as f64)]))
}

/// Appends the replacement for one match, expanding `%1` to a capture and `%0` to the whole match.
fn expand_replacement(
    matcher: &Matcher<'_>,
    subject: &[u8],
    bounds: (usize, usize),
    replacement: &[u8],
    out: &mut Buffer,
) -> NativeResult<()> {
    let mut bytes = replacement.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.append(&[byte])?;
            continue;
        }
        let found = match bytes.next().unwrap_or(0) {
            b'0' => Capture::Text(bounds.0, bounds.1),
            digit @ b'1'..=b'9' => matcher.capture(usize::from(digit - b'1'), bounds)?,
            other => {
                out.append(&[other])?;
                continue;
            }
        };
        match found {
            Capture::Text(start, end) => out.append(&subject[start..end])?,
            Capture::Position(position) => out.append(position.to_string().as_bytes())?,
        }
    }
    Ok(())
}
