//! `cmsgpack`: the `MessagePack` format.
//!
//! Source: <https://github.com/antirez/lua-cmsgpack>.

use std::ffi::CStr;

use crate::meter::Meter;
use crate::native::{
    Call, Library, NativeFn, NativeResult, Results, STACK_SLOTS, StringBuilder, VALUE_STEPS,
};
use crate::stack::{Table, Value};

#[derive(Default)]
pub(super) struct MessagePack;

impl Library for MessagePack {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"pack", |_, call, results| results.build_string(|out| pack(call, out))),
        (c"unpack", |_, call, results| unpack(call, results, "unpack", 0, 0)),
        (c"unpack_limit", |_, call, results| {
            let limit = call.integer(1, "unpack_limit")?;
            unpack(call, results, "unpack_limit", limit, optional_integer(call, 2, "unpack_limit")?)
        }),
        (c"unpack_one", |_, call, results| {
            unpack(call, results, "unpack_one", 1, optional_integer(call, 1, "unpack_one")?)
        }),
    ];
    const CONSTANTS: &[(&CStr, Value<'static>)] = &[
        (c"_NAME", Value::String(b"cmsgpack")),
        (c"_VERSION", Value::String(b"lua-cmsgpack 0.4.0")),
        (c"_COPYRIGHT", Value::String(b"Copyright (C) 2012, Salvatore Sanfilippo")),
        (c"_DESCRIPTION", Value::String(b"MessagePack C implementation for Lua")),
    ];
}

/// `pack` encodes tables that are nested deeper than this as nil.
const PACK_DEPTH_MAX: usize = 16;
/// `unpack` rejects data that is nested deeper than this.
const UNPACK_DEPTH_MAX: usize = 1000;

fn pack(call: &Call<'_>, out: &mut StringBuilder<'_, '_>) -> NativeResult {
    if call.len() == 0 {
        return Err("bad argument #0 to 'pack' (MessagePack pack needs input.)".into());
    }
    (0..call.len()).filter_map(|index| call.arg(index)).try_for_each(|it| encode(call, &it, 0, out))
}

fn encode(
    call: &Call<'_>,
    value: &Value<'_>,
    depth: usize,
    out: &mut StringBuilder<'_, '_>,
) -> NativeResult {
    // Charge every value, because a table that is referenced many times is encoded each time.
    call.meter().charge(VALUE_STEPS)?;
    match value {
        Value::String(bytes) => {
            write_header(out, bytes.len(), Some((0xa0, 31)), Some(0xd9), 0xda)?;
            out.append(bytes)
        }
        Value::Boolean(boolean) => out.append(&[if *boolean { 0xc3 } else { 0xc2 }]),
        Value::Number(number) => encode_number(*number, out),
        Value::Table(table) if depth < PACK_DEPTH_MAX => encode_table(call, table, depth + 1, out),
        _ => out.append(&[0xc0]),
    }
}

/// Appends the shortest header for `len`. The length goes into the type byte (`fix`), or into one
/// byte (`tag8`), two bytes (`tag16`) or four bytes (`tag16 + 1`) after it.
fn write_header(
    out: &mut StringBuilder<'_, '_>,
    len: usize,
    fix: Option<(u8, usize)>,
    tag8: Option<u8>,
    tag16: u8,
) -> NativeResult {
    match (fix, tag8) {
        (Some((base, max)), _) if len <= max => out.append(&[base | len as u8]),
        (_, Some(kind)) if len <= 0xff => out.append(&[kind, len as u8]),
        _ if len <= 0xffff => write_tagged(out, tag16, &(len as u16).to_be_bytes()),
        _ => write_tagged(out, tag16 + 1, &(len as u32).to_be_bytes()),
    }
}

fn encode_number(number: f64, out: &mut StringBuilder<'_, '_>) -> NativeResult {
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

fn write_tagged(out: &mut StringBuilder<'_, '_>, kind: u8, bytes: &[u8]) -> NativeResult {
    out.append(&[kind])?;
    out.append(bytes)
}

/// Encodes a table as an array if its keys are exactly `1..=n`, and otherwise as a map.
fn encode_table(
    call: &Call<'_>,
    table: &Table<'_>,
    depth: usize,
    out: &mut StringBuilder<'_, '_>,
) -> NativeResult {
    call.enter_table(depth)?;
    let (mut largest, mut is_array) = (0.0_f64, true);
    let len = table.for_each_pair(|key, _| {
        match key.as_index() {
            Some(key) => largest = largest.max(key),
            None => is_array = false,
        }
        call.meter().charge(VALUE_STEPS)
    })?;
    if is_array && largest == len as f64 {
        write_header(out, len, Some((0x90, 15)), None, 0xdc)?;
        return table.for_each_element(|value| encode(call, value, depth, out)).map(drop);
    }
    write_header(out, len, Some((0x80, 15)), None, 0xde)?;
    table.for_each_pair(|key, value| {
        encode(call, key, depth, out)?;
        encode(call, value, depth, out)
    })?;
    Ok(())
}

fn optional_integer(call: &Call<'_>, index: usize, function: &str) -> NativeResult<i64> {
    if call.has(index) { call.integer(index, function) } else { Ok(0) }
}

/// Decodes up to `limit` values starting at `offset`, preceded by the next offset (-1 at the end of
/// the input). If both are zero, decodes all values and returns no offset.
fn unpack(
    call: &Call<'_>,
    results: &mut Results<'_>,
    function: &str,
    limit: i64,
    offset: i64,
) -> NativeResult {
    let bytes = call.string(0, function)?;
    let len = bytes.len();
    if offset < 0 || limit < 0 {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(text.into());
    }
    let decodes_all = limit == 0 && offset == 0;
    let Some(rest) = bytes.get(offset as usize..) else {
        return Err(format!("Start offset {offset} greater than input length {len}.").into());
    };
    let limit = if decodes_all { usize::MAX } else { limit as usize };
    if !decodes_all {
        results.number(-1.0)?;
    }
    let (mut decoder, mut count) = (Decoder { rest, meter: call.meter(), results }, 0);
    while !decoder.rest.is_empty() && count < limit {
        // The input takes one slot.
        if count + usize::from(!decodes_all) + 1 == STACK_SLOTS {
            return Err(TOO_MANY_RESULTS.into());
        }
        decoder.value(0)?;
        count += 1;
    }
    let remaining = decoder.rest.len();
    if remaining > 0 {
        results.replace_first_number((len - remaining) as f64);
    }
    Ok(())
}

const MISSING_BYTES: &str = "Missing bytes in input.";
const TOO_MANY_RESULTS: &str =
    "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)";
const TOO_DEEP: &str = "stack overflow (in function mp_decode_to_lua_array)";
const BAD_FORMAT: &str = "Bad data format in input.";

const NIL: u8 = 0xc0;

struct Decoder<'d, 'r> {
    rest: &'d [u8],
    meter: &'d Meter,
    results: &'d mut Results<'r>,
}

impl<'d> Decoder<'d, '_> {
    fn take(&mut self, len: usize) -> NativeResult<&'d [u8]> {
        Ok(self.rest.split_off(..len).ok_or(MISSING_BYTES)?)
    }

    /// Takes a big-endian integer of `width` bytes.
    fn take_unsigned(&mut self, width: usize) -> NativeResult<u64> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Decodes one value, and returns it if it is a number.
    fn value(&mut self, depth: usize) -> NativeResult<Option<f64>> {
        if depth > UNPACK_DEPTH_MAX {
            return Err(TOO_DEEP.into());
        }
        self.meter.charge(VALUE_STEPS)?;
        let kind = self.take(1)?[0];
        let number = match kind {
            0x00..=0x7f | 0xe0..=0xff => f64::from(kind as i8),
            0xca => f32::from_bits(self.take_unsigned(4)? as u32).into(),
            0xcb => f64::from_bits(self.take_unsigned(8)?),
            0xcc..=0xcf => self.take_unsigned(1 << (kind - 0xcc))? as f64,
            0xd0..=0xd3 => {
                let width = 1 << (kind - 0xd0);
                let unused = 64 - 8 * width;
                ((self.take_unsigned(width)? << unused) as i64 >> unused) as f64
            }
            _ => return self.other_value(kind, depth).map(|()| None),
        };
        self.results.number(number).map(|()| Some(number))
    }

    fn other_value(&mut self, kind: u8, depth: usize) -> NativeResult {
        let len = match kind {
            NIL => return self.results.nil(),
            0xc2 | 0xc3 => return self.results.boolean(kind == 0xc3),
            0x80..=0x9f => u64::from(kind & 15),
            0xa0..=0xbf => u64::from(kind & 31),
            0xd9 => self.take_unsigned(1)?,
            0xda | 0xdc | 0xde => self.take_unsigned(2)?,
            0xdb | 0xdd | 0xdf => self.take_unsigned(4)?,
            _ => return Err(BAD_FORMAT.into()),
        } as usize;
        match kind {
            0x80..=0x8f | 0xde | 0xdf => self.map(len, depth),
            0x90..=0x9f | 0xdc | 0xdd => self.array(len, depth),
            _ => {
                let text = self.take(len)?;
                self.results.string(text)
            }
        }
    }

    fn array(&mut self, len: usize, depth: usize) -> NativeResult {
        let (table, mut has_nil) = (self.results.table()?, false);
        for index in 1..=len {
            has_nil |= self.rest.first() == Some(&NIL);
            self.value(depth + 1)?;
            self.results.set_element(index)?;
        }
        if len > 0 && !has_nil {
            self.results.presize(table, len);
        }
        Ok(())
    }

    fn map(&mut self, len: usize, depth: usize) -> NativeResult {
        self.results.table()?;
        for _ in 0..len {
            let is_nil = self.rest.first() == Some(&NIL);
            let key = self.value(depth + 1)?;
            self.value(depth + 1)?;
            if is_nil {
                return Err("table index is nil".into());
            }
            if key.is_some_and(f64::is_nan) {
                return Err("table index is NaN".into());
            }
            self.results.set_field()?;
        }
        Ok(())
    }
}
