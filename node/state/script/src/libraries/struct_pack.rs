//! `struct`: packs and unpacks numbers and strings in binary layouts.
//!
//! Source: <https://www.inf.puc-rio.br/~roberto/struct/>.

use std::ffi::CStr;

use crate::meter::Meter;
use crate::native::{
    Call, Library, NativeFn, NativeResult, Results, STACK_SLOTS, StringBuilder, bad_argument,
};
use crate::replies::until_nul;

#[derive(Default)]
pub(super) struct Struct;

impl Library for Struct {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"pack", |_, call, results| results.build_string(|out| pack(call, out))),
        (c"size", |_, call, results| results.number(size(call)? as f64)),
        (c"unpack", |_, call, results| unpack(call, results)),
    ];
}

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
    fn apply_control(&mut self, option: u8, function: &str) -> NativeResult {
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
                return Err(bad_argument(1, function, &reason));
            }
        }
        Ok(())
    }

    /// Appends the lowest `size` bytes of `bits`, padded with zeros.
    fn write_bits(&self, out: &mut StringBuilder<'_, '_>, bits: u64, size: usize) -> NativeResult {
        let mut bytes = [0; INTEGER_BYTES_MAX];
        if self.big_endian {
            bytes[INTEGER_BYTES_MAX - 8..].copy_from_slice(&bits.to_be_bytes());
            out.append(&bytes[INTEGER_BYTES_MAX - size..])
        } else {
            bytes[..8].copy_from_slice(&bits.to_le_bytes());
            out.append(&bytes[..size])
        }
    }

    /// Returns the lowest eight bytes of an item.
    fn read_bits(&self, item: &[u8]) -> u64 {
        let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.big_endian { item.iter().fold(0, push) } else { item.iter().rev().fold(0, push) }
    }
}

fn is_integer(option: u8) -> bool {
    matches!(option, b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I')
}

/// `struct.pack`.
fn pack(call: &Call<'_>, out: &mut StringBuilder<'_, '_>) -> NativeResult {
    let format = call.string(0, "pack")?;
    let mut format = Format::new(&format, call.meter());
    let (mut arg_index, mut position) = (1, 0);
    while let Some((option, mut size)) = format.next_option()? {
        let padding = format.padding(position, option, size);
        if padding > 0 {
            position += padding;
            out.append(&[0; INTEGER_BYTES_MAX][..padding])?;
        }
        if arg_index == call.len() && (is_integer(option) || b"fdcs".contains(&option)) {
            // In Redis, the first missing argument is nil.
            let kind = if matches!(option, b'c' | b's') { "string" } else { "number" };
            return Err(bad_argument(arg_index + 1, "pack", &format!("{kind} expected, got nil")));
        }
        match option {
            _ if is_integer(option) || matches!(option, b'f' | b'd') => {
                let bits = match (option, call.number(arg_index, "pack")?) {
                    (b'f', value) => (value as f32).to_bits().into(),
                    (b'd', value) => value.to_bits(),
                    (_, value) if value < 0.0 => value as i64 as u64,
                    (_, value) => value as u64,
                };
                format.write_bits(out, bits, size)?;
                arg_index += 1;
            }
            b'x' => out.append(&[0])?,
            b'c' | b's' => {
                let bytes = call.string(arg_index, "pack")?;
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
    Ok(())
}

fn unpack(call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    let format = call.string(0, "unpack")?;
    let mut format = Format::new(&format, call.meter());
    let data = call.string(1, "unpack")?;
    let from = if call.has(2) { call.integer(2, "unpack")? } else { 1 };
    if from <= 0 {
        return Err(bad_argument(3, "unpack", "offset must be 1 or greater"));
    }
    let too_short = || bad_argument(2, "unpack", "data string too short");
    let (mut position, mut count) = (from as usize - 1, 0);
    // The last result, if it is a number.
    let mut last_number = None;
    while let Some((option, mut size)) = format.next_option()? {
        position += format.padding(position, option, size);
        let rest = data.get(position..).filter(|rest| rest.len() >= size).ok_or_else(too_short)?;
        // Room for this item and for the final position.
        if call.len() + count + 2 > STACK_SLOTS {
            return Err("stack overflow (too many results)".into());
        }
        match option {
            _ if is_integer(option) || matches!(option, b'f' | b'd') => {
                let number = decode_number(option, format.read_bits(&rest[..size]), size);
                results.number(number)?;
                (last_number, count) = (Some(number), count + 1);
            }
            b'x' => {}
            b'c' => {
                if size == 0 {
                    size = last_number.ok_or("format 'c0' needs a previous size")? as usize;
                    results.remove_last_number();
                    count -= 1;
                }
                results.string(rest.get(..size).ok_or_else(too_short)?)?;
                (last_number, count) = (None, count + 1);
            }
            b's' => {
                let end = rest.iter().position(|byte| *byte == 0);
                let end = end.ok_or("unfinished string in data")?;
                results.string(&rest[..end])?;
                (last_number, count, size) = (None, count + 1, end + 1);
            }
            _ => format.apply_control(option, "unpack")?,
        }
        position += size;
    }
    results.number((position + 1) as f64)
}

fn decode_number(option: u8, bits: u64, size: usize) -> f64 {
    match option {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        _ if option.is_ascii_uppercase() => bits as f64,
        _ => {
            let unused = 64 - 8 * size.clamp(1, 8) as u32;
            (((bits << unused) as i64) >> unused) as f64
        }
    }
}

fn size(call: &Call<'_>) -> NativeResult<usize> {
    let format = call.string(0, "size")?;
    let mut format = Format::new(&format, call.meter());
    let mut position = 0_usize;
    while let Some((option, size)) = format.next_option()? {
        position += format.padding(position, option, size);
        match (option, size) {
            (b's', _) => return Err(bad_argument(1, "size", "option 's' has no fixed size")),
            (b'c', 0) => {
                return Err(bad_argument(1, "size", "option 'c0' has no fixed size"));
            }
            (option, _) if !option.is_ascii_alphanumeric() => {
                format.apply_control(option, "size")?
            }
            _ => {}
        }
        position += size;
    }
    Ok(position)
}
