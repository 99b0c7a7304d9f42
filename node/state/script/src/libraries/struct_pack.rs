//! `struct`: packs and unpacks numbers and strings in binary layouts.
//!
//! Source: <https://www.inf.puc-rio.br/~roberto/struct/>.

use mlua::{Lua, MultiValue, Value};

use super::{NativeError, NativeFn, NativeResult, Results, STACK_SLOTS, single_result};
use crate::api::{bad_argument, integer_arg, number_arg, string_arg};
use crate::buffer::Buffer;
use crate::meter::Meter;
use crate::replies::until_nul;

pub(super) const FUNCTIONS: &[(&str, NativeFn)] =
    &[("pack", pack), ("size", size), ("unpack", unpack)];

/// The maximum size of an integer in bytes. Bytes after the eighth are padding.
const INTEGER_BYTES_MAX: usize = 32;
/// The alignment of `!` without a number.
const DEFAULT_ALIGNMENT: usize = 8;

/// A parser of a format string, with the current byte order and alignment.
struct Format<'f> {
    rest: &'f [u8],
    meter: &'f Meter,
    big_endian: bool,
    align: usize,
}

impl<'f> Format<'f> {
    fn new(format: &'f [u8], meter: &'f Meter) -> Self {
        Format { rest: until_nul(format), meter, big_endian: false, align: 1 }
    }

    /// Returns the next option and the size of its item in bytes.
    fn next_option(&mut self) -> NativeResult<Option<(u8, usize)>> {
        let Some((&option, rest)) = self.rest.split_first() else { return Ok(None) };
        self.meter.charge(4)?;
        self.rest = rest;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.parse_count(1)?,
            b'i' | b'I' => {
                let size = self.parse_count(4)?;
                if size > INTEGER_BYTES_MAX {
                    let limit = INTEGER_BYTES_MAX;
                    let text = format!("integral size {size} is larger than limit of {limit}");
                    return Err(text.into());
                }
                size
            }
            _ => 0,
        };
        Ok(Some((option, size)))
    }

    fn parse_count(&mut self, default: usize) -> NativeResult<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(default);
        }
        let (digits, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let number = core::str::from_utf8(digits).ok().and_then(|text| text.parse::<i32>().ok());
        Ok(number.ok_or("integral size overflow")? as usize)
    }

    /// Returns the number of padding bytes before an item at `position`.
    fn padding(&self, position: usize, option: u8, size: usize) -> usize {
        if size == 0 || option == b'c' {
            return 0;
        }
        let size = size.min(self.align);
        size.wrapping_sub(position & size.wrapping_sub(1)) & size.wrapping_sub(1)
    }

    /// Applies an option that has no item: a space, a byte order or an alignment.
    fn apply_control(&mut self, option: u8, function: &str) -> NativeResult<()> {
        match option {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.parse_count(DEFAULT_ALIGNMENT)?;
                if !align.is_power_of_two() {
                    return Err(format!("alignment {align} is not a power of 2").into());
                }
                self.align = align;
            }
            _ => {
                let reason = format!("invalid format option '{}'", char::from(option));
                return Err(bad_argument(1, function, &reason).into());
            }
        }
        Ok(())
    }

    fn apply_byte_order(&self, mut little_endian: Vec<u8>) -> Vec<u8> {
        if self.big_endian {
            little_endian.reverse();
        }
        little_endian
    }
}

fn is_integer(option: u8) -> bool {
    b"bBhHlLTiI".contains(&option)
}

/// `struct.pack`. A missing argument is treated as nil.
fn pack(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let mut args = args.clone();
    args.push_back(Value::Nil);
    let args = &args;
    let format = string_arg(args, 0, "pack")?;
    let mut format = Format::new(&format, meter);
    let (mut out, mut arg_index, mut position) = (Buffer::new(meter), 1, 0);
    while let Some((option, mut size)) = format.next_option()? {
        let padding = format.padding(position, option, size);
        position += padding;
        out.append(&[0; INTEGER_BYTES_MAX][..padding])?;
        match option {
            _ if is_integer(option) => {
                let value = number_arg(args, arg_index, "pack")?;
                let value = if value < 0.0 { value as i64 as u64 } else { value as u64 };
                let mut bytes = value.to_le_bytes().to_vec();
                bytes.resize(size, 0);
                out.append(&format.apply_byte_order(bytes))?;
                arg_index += 1;
            }
            b'x' => out.append(&[0])?,
            b'f' => {
                let value = number_arg(args, arg_index, "pack")? as f32;
                out.append(&format.apply_byte_order(value.to_le_bytes().to_vec()))?;
                arg_index += 1;
            }
            b'd' => {
                let value = number_arg(args, arg_index, "pack")?;
                out.append(&format.apply_byte_order(value.to_le_bytes().to_vec()))?;
                arg_index += 1;
            }
            b'c' | b's' => {
                let bytes = string_arg(args, arg_index, "pack")?;
                arg_index += 1;
                size = if size == 0 { bytes.len() } else { size };
                let chunk = bytes.get(..size);
                out.append(
                    chunk.ok_or_else(|| bad_argument(arg_index + 1, "pack", "string too short"))?,
                )?;
                if option == b's' {
                    out.append(&[0])?;
                    size += 1;
                }
            }
            _ => format.apply_control(option, "pack")?,
        }
        position += size;
    }
    Ok(single_result(out.into_value(lua)?))
}

fn unpack(lua: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let format = string_arg(args, 0, "unpack")?;
    let mut format = Format::new(&format, meter);
    let data = string_arg(args, 1, "unpack")?;
    let from =
        if args.get(2).is_none_or(Value::is_nil) { 1 } else { integer_arg(args, 2, "unpack")? };
    if from <= 0 {
        return Err(bad_argument(3, "unpack", "offset must be 1 or greater").into());
    }
    let too_short = || NativeError::Message(bad_argument(2, "unpack", "data string too short"));
    let mut position = from as usize - 1;
    let mut results = Results::default();
    while let Some((option, mut size)) = format.next_option()? {
        position += format.padding(position, option, size);
        let item = data.get(position..).and_then(|rest| rest.get(..size)).ok_or_else(too_short)?;
        // Room for this item and for the final position.
        if args.len() + results.len() + 2 > STACK_SLOTS {
            return Err("stack overflow (too many results)".into());
        }
        match option {
            _ if is_integer(option) => {
                let bytes = format.apply_byte_order(item.to_vec());
                results.push(
                    lua,
                    Value::Number(decode_integer(&bytes, option.is_ascii_lowercase())),
                )?;
            }
            b'x' => {}
            b'f' => {
                let bytes = format.apply_byte_order(item.to_vec());
                let value = f32::from_le_bytes(bytes.try_into().expect("a float has four bytes"));
                results.push(lua, Value::Number(value.into()))?;
            }
            b'd' => {
                let bytes = format.apply_byte_order(item.to_vec());
                let value = f64::from_le_bytes(bytes.try_into().expect("a double has eight bytes"));
                results.push(lua, Value::Number(value))?;
            }
            b'c' => {
                if size == 0 {
                    let previous = results.pop().as_ref().and_then(super::as_number);
                    size = previous.ok_or("format 'c0' needs a previous size")? as usize;
                }
                let rest = &data[position..];
                let chunk = rest.get(..size).ok_or_else(too_short)?;
                results.push(lua, Value::String(lua.create_string(chunk)?))?;
            }
            b's' => {
                let rest = &data[position..];
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or("unfinished string in data")?;
                results.push(lua, Value::String(lua.create_string(&rest[..end])?))?;
                size = end + 1;
            }
            _ => format.apply_control(option, "unpack")?,
        }
        position += size;
    }
    results.push(lua, Value::Number((position + 1) as f64))?;
    results.finish()
}

/// Decodes a little-endian integer.
fn decode_integer(bytes: &[u8], is_signed: bool) -> f64 {
    let folded =
        bytes.iter().take(8).rev().fold(0_u64, |value, byte| value << 8 | u64::from(*byte));
    if !is_signed {
        return folded as f64;
    }
    let unused = 64 - 8 * bytes.len().clamp(1, 8) as u32;
    (((folded << unused) as i64) >> unused) as f64
}

fn size(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let format = string_arg(args, 0, "size")?;
    let mut format = Format::new(&format, meter);
    let mut position = 0_usize;
    while let Some((option, size)) = format.next_option()? {
        position += format.padding(position, option, size);
        match (option, size) {
            (b's', _) => return Err(bad_argument(1, "size", "option 's' has no fixed size").into()),
            (b'c', 0) => {
                return Err(bad_argument(1, "size", "option 'c0' has no fixed size").into());
            }
            (option, _) if !option.is_ascii_alphanumeric() => {
                format.apply_control(option, "size")?
            }
            _ => {}
        }
        position += size;
    }
    Ok(single_result(Value::Number(position as f64)))
}
