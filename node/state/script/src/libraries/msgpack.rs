//! `cmsgpack`: the `MessagePack` format.
//!
//! Source: <https://github.com/antirez/lua-cmsgpack>.

use mlua::{Lua, MultiValue, Table, Value};

use super::{
    NativeError, NativeFn, NativeResult, Results, STACK_SLOTS, VALUE_STEPS, as_number,
    single_result,
};
use crate::api::{integer_arg, string_arg};
use crate::buffer::Buffer;
use crate::meter::Meter;

pub(super) const FUNCTIONS: &[(&str, NativeFn)] = &[
    ("pack", pack),
    ("unpack", |lua, meter, args| unpack(lua, meter, &string_arg(args, 0, "unpack")?, 0, 0)),
    ("unpack_limit", unpack_limit),
    ("unpack_one", unpack_one),
];

/// `pack` encodes tables that are nested deeper than this as nil.
const PACK_DEPTH_MAX: usize = 16;
/// `unpack` rejects data that is nested deeper than this.
const UNPACK_DEPTH_MAX: usize = 1000;

pub(super) fn add_constants(table: Table) -> mlua::Result<Table> {
    table.raw_set("_NAME", "cmsgpack")?;
    table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    table.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    table.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(table)
}

fn pack(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    if args.is_empty() {
        return Err("bad argument #0 to 'pack' (MessagePack pack needs input.)".into());
    }
    let mut out = Buffer::new(meter);
    for value in args {
        encode(meter, value, 0, &mut out)?;
    }
    Ok(single_result(out.into_value(lua)?))
}

fn encode(meter: &Meter, value: &Value, depth: usize, out: &mut Buffer) -> NativeResult<()> {
    // Charge every value, because a table that is referenced many times is encoded each time.
    meter.charge(VALUE_STEPS)?;
    match value {
        Value::String(bytes) => {
            let bytes = bytes.as_bytes();
            write_header(out, bytes.len(), Some((0xa0, 31)), Some(0xd9), 0xda)?;
            out.append(&bytes)?;
        }
        Value::Boolean(boolean) => out.append(&[if *boolean { 0xc3 } else { 0xc2 }])?,
        _ if let Some(number) = as_number(value) => encode_number(number, out)?,
        Value::Table(table) if depth < PACK_DEPTH_MAX => encode_table(meter, table, depth, out)?,
        _ => out.append(&[0xc0])?,
    }
    Ok(())
}

/// Appends the shortest header for `len`. The length goes into the type byte (`fix`), or into one
/// byte (`tag8`), two bytes (`tag16`) or four bytes (`tag16 + 1`) after it.
fn write_header(
    out: &mut Buffer,
    len: usize,
    fix: Option<(u8, usize)>,
    tag8: Option<u8>,
    tag16: u8,
) -> NativeResult<()> {
    match (fix, tag8) {
        (Some((base, max)), _) if len <= max => out.append(&[base | len as u8]),
        (_, Some(kind)) if len <= 0xff => out.append(&[kind, len as u8]),
        _ if len <= 0xffff => write_tagged(out, tag16, &(len as u16).to_be_bytes()),
        _ => write_tagged(out, tag16 + 1, &(len as u32).to_be_bytes()),
    }
}

fn encode_number(number: f64, out: &mut Buffer) -> NativeResult<()> {
    let integer = number as i64;
    if integer as f64 != number || integer == i64::MAX {
        let single = number as f32;
        return if f64::from(single) == number {
            write_tagged(out, 0xca, &single.to_be_bytes())
        } else {
            write_tagged(out, 0xcb, &number.to_be_bytes())
        };
    }
    match integer {
        -32..=0x7f => out.append(&[integer as u8]),
        0x80..=0xff => out.append(&[0xcc, integer as u8]),
        0x100..=0xffff => write_tagged(out, 0xcd, &(integer as u16).to_be_bytes()),
        0x1_0000..=0xffff_ffff => write_tagged(out, 0xce, &(integer as u32).to_be_bytes()),
        0x1_0000_0000.. => write_tagged(out, 0xcf, &integer.to_be_bytes()),
        -0x80..-32 => out.append(&[0xd0, integer as u8]),
        -0x8000..-0x80 => write_tagged(out, 0xd1, &(integer as i16).to_be_bytes()),
        -0x8000_0000..-0x8000 => write_tagged(out, 0xd2, &(integer as i32).to_be_bytes()),
        _ => write_tagged(out, 0xd3, &integer.to_be_bytes()),
    }
}

fn write_tagged(out: &mut Buffer, kind: u8, bytes: &[u8]) -> NativeResult<()> {
    out.append(&[kind])?;
    out.append(bytes)
}

/// Encodes a table as an array if its keys are exactly `1..=n`, and otherwise as a map.
fn encode_table(meter: &Meter, table: &Table, depth: usize, out: &mut Buffer) -> NativeResult<()> {
    let (mut len, mut largest, mut is_array) = (0_usize, 0.0_f64, true);
    for pair in table.pairs::<Value, Value>() {
        let (key, _) = pair?;
        len += 1;
        match as_number(&key) {
            Some(key) if key > 0.0 && key == key.floor() => largest = largest.max(key),
            _ => is_array = false,
        }
        meter.charge(VALUE_STEPS)?;
    }
    if is_array && largest == len as f64 {
        write_header(out, len, Some((0x90, 15)), None, 0xdc)?;
        for index in 1..=len {
            encode(meter, &table.raw_get(index)?, depth + 1, out)?;
        }
        return Ok(());
    }
    write_header(out, len, Some((0x80, 15)), None, 0xde)?;
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        encode(meter, &key, depth + 1, out)?;
        encode(meter, &value, depth + 1, out)?;
    }
    Ok(())
}

fn unpack_one(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let offset = optional_integer(args, 1, "unpack_one")?;
    unpack(lua, meter, &string_arg(args, 0, "unpack_one")?, 1, offset)
}

fn unpack_limit(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let limit = integer_arg(args, 1, "unpack_limit")?;
    let offset = optional_integer(args, 2, "unpack_limit")?;
    unpack(lua, meter, &string_arg(args, 0, "unpack_limit")?, limit, offset)
}

fn optional_integer(args: &MultiValue, index: usize, function: &str) -> NativeResult<i64> {
    let is_present = args.get(index).is_some_and(|value| !value.is_nil());
    Ok(if is_present { integer_arg(args, index, function)? } else { 0 })
}

/// Decodes up to `limit` values starting at `offset`, preceded by the next offset (-1 at the end of
/// the input). If both are zero, decodes all values and returns no offset.
fn unpack(lua: &Lua, meter: &Meter, bytes: &[u8], limit: i64, offset: i64) -> NativeResult {
    let len = bytes.len();
    if offset < 0 || limit < 0 {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(text.into());
    }
    let decodes_all = limit == 0 && offset == 0;
    let Some(mut rest) = bytes.get(offset as usize..) else {
        return Err(format!("Start offset {offset} greater than input length {len}.").into());
    };
    let limit = if decodes_all { usize::MAX } else { limit as usize };
    let mut results = Results::default();
    if !decodes_all {
        results.push(lua, Value::Nil)?;
    }
    while !rest.is_empty() && results.len() - usize::from(!decodes_all) < limit {
        // The input takes one slot.
        if results.len() + 1 == STACK_SLOTS {
            return Err(TOO_MANY_RESULTS.into());
        }
        results.push(lua, decode(lua, meter, &mut rest, 0)?)?;
    }
    if !decodes_all {
        let next = if rest.is_empty() { -1.0 } else { (len - rest.len()) as f64 };
        results.replace_first(Value::Number(next))?;
    }
    results.finish()
}

const MISSING_BYTES: &str = "Missing bytes in input.";
const TOO_MANY_RESULTS: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
const TOO_DEEP: &str = "stack overflow (in function mp_decode_to_lua_array)";
const BAD_FORMAT: &str = "Bad data format in input.";

fn take<'a>(rest: &mut &'a [u8], len: usize) -> NativeResult<&'a [u8]> {
    Ok(rest.split_off(..len).ok_or(MISSING_BYTES)?)
}

fn take_fixed<const N: usize>(rest: &mut &[u8]) -> NativeResult<[u8; N]> {
    Ok(take(rest, N)?.try_into().expect("take returns N bytes"))
}

/// Takes a big-endian length of `width` bytes.
fn take_len(rest: &mut &[u8], width: usize) -> NativeResult<usize> {
    Ok(take(rest, width)?.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)))
}

fn decode(lua: &Lua, meter: &Meter, rest: &mut &[u8], depth: usize) -> NativeResult<Value> {
    if depth > UNPACK_DEPTH_MAX {
        return Err(TOO_DEEP.into());
    }
    meter.charge(VALUE_STEPS)?;
    let [kind] = take_fixed(rest)?;
    let tag = usize::from(kind);
    Ok(match kind {
        0x00..=0x7f => Value::Number(kind.into()),
        0x80..=0x8f => decode_map(lua, meter, tag & 15, rest, depth)?,
        0x90..=0x9f => decode_array(lua, meter, tag & 15, rest, depth)?,
        0xa0..=0xbf => decode_string(lua, tag & 31, rest)?,
        0xc0 => Value::Nil,
        0xc2 => Value::Boolean(false),
        0xc3 => Value::Boolean(true),
        0xd9 => decode_string(lua, take_len(rest, 1)?, rest)?,
        0xda => decode_string(lua, take_len(rest, 2)?, rest)?,
        0xdb => decode_string(lua, take_len(rest, 4)?, rest)?,
        0xca => Value::Number(f32::from_be_bytes(take_fixed(rest)?).into()),
        0xcb => Value::Number(f64::from_be_bytes(take_fixed(rest)?)),
        0xcc => Value::Number(u8::from_be_bytes(take_fixed(rest)?).into()),
        0xcd => Value::Number(u16::from_be_bytes(take_fixed(rest)?).into()),
        0xce => Value::Number(u32::from_be_bytes(take_fixed(rest)?).into()),
        0xcf => Value::Number(u64::from_be_bytes(take_fixed(rest)?) as f64),
        0xd0 => Value::Number(i8::from_be_bytes(take_fixed(rest)?).into()),
        0xd1 => Value::Number(i16::from_be_bytes(take_fixed(rest)?).into()),
        0xd2 => Value::Number(i32::from_be_bytes(take_fixed(rest)?).into()),
        0xd3 => Value::Number(i64::from_be_bytes(take_fixed(rest)?) as f64),
        0xdc => decode_array(lua, meter, take_len(rest, 2)?, rest, depth)?,
        0xdd => decode_array(lua, meter, take_len(rest, 4)?, rest, depth)?,
        0xde => decode_map(lua, meter, take_len(rest, 2)?, rest, depth)?,
        0xdf => decode_map(lua, meter, take_len(rest, 4)?, rest, depth)?,
        0xe0..=0xff => Value::Number(f64::from(kind as i8)),
        0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(BAD_FORMAT.into()),
    })
}

fn decode_string(lua: &Lua, len: usize, rest: &mut &[u8]) -> NativeResult<Value> {
    Ok(Value::String(lua.create_string(take(rest, len)?)?))
}

fn decode_array(
    lua: &Lua,
    meter: &Meter,
    len: usize,
    rest: &mut &[u8],
    depth: usize,
) -> NativeResult<Value> {
    let table = lua.create_table()?;
    for index in 1..=len {
        table.raw_seti(index, decode(lua, meter, rest, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}

fn decode_map(
    lua: &Lua,
    meter: &Meter,
    len: usize,
    rest: &mut &[u8],
    depth: usize,
) -> NativeResult<Value> {
    let table = lua.create_table()?;
    for _ in 0..len {
        let key = decode(lua, meter, rest, depth + 1)?;
        let value = decode(lua, meter, rest, depth + 1)?;
        if key.is_nil() {
            return Err(NativeError::Message("table index is nil".into()));
        }
        if as_number(&key).is_some_and(f64::is_nan) {
            return Err(NativeError::Message("table index is NaN".into()));
        }
        table.raw_set(key, value)?;
    }
    Ok(Value::Table(table))
}
