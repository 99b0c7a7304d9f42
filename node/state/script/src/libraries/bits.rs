//! `bit`: operations on 32-bit integers.
//!
//! Source: <https://bitop.luajit.org/semantics.html>.

use mlua::{Lua, MultiValue, Value};

use super::{NativeFn, NativeResult, single_result, single_string};
use crate::api::number_arg;
use crate::meter::Meter;

pub(super) const FUNCTIONS: &[(&str, NativeFn)] = &[
    ("arshift", |_, _, args| shift(args, "arshift", |x, n| ((x as i32) >> n) as u32)),
    ("band", |_, _, args| fold(args, "band", |a, b| a & b)),
    ("bnot", |_, _, args| Ok(signed_result(!bits_arg(args, 0, "bnot")?))),
    ("bor", |_, _, args| fold(args, "bor", |a, b| a | b)),
    ("bswap", |_, _, args| Ok(signed_result(bits_arg(args, 0, "bswap")?.swap_bytes()))),
    ("bxor", |_, _, args| fold(args, "bxor", |a, b| a ^ b)),
    ("lshift", |_, _, args| shift(args, "lshift", |x, n| x << n)),
    ("rol", |_, _, args| shift(args, "rol", u32::rotate_left)),
    ("ror", |_, _, args| shift(args, "ror", u32::rotate_right)),
    ("rshift", |_, _, args| shift(args, "rshift", |x, n| x >> n)),
    ("tobit", |_, _, args| Ok(signed_result(bits_arg(args, 0, "tobit")?))),
    ("tohex", tohex),
];

/// 2^52 + 2^51. Adding it leaves a number's rounded integer value in the lowest bits of the sum.
const TOBIT_BIAS: f64 = 6_755_399_441_055_744.0;

fn bits_arg(args: &MultiValue, index: usize, function: &str) -> NativeResult<u32> {
    Ok((number_arg(args, index, function)? + TOBIT_BIAS).to_bits() as u32)
}

fn signed_result(bits: u32) -> MultiValue {
    single_result(Value::Number(f64::from(bits as i32)))
}

fn fold(args: &MultiValue, function: &str, combine: fn(u32, u32) -> u32) -> NativeResult {
    let mut result = bits_arg(args, 0, function)?;
    for index in 1..args.len() {
        result = combine(result, bits_arg(args, index, function)?);
    }
    Ok(signed_result(result))
}

fn shift(args: &MultiValue, function: &str, op: fn(u32, u32) -> u32) -> NativeResult {
    let (x, n) = (bits_arg(args, 0, function)?, bits_arg(args, 1, function)?);
    Ok(signed_result(op(x, n & 31)))
}

/// `bit.tohex`. The second argument is the number of digits, and a negative number selects
/// uppercase.
fn tohex(lua: &Lua, _: &Meter, args: &MultiValue) -> NativeResult {
    let x = bits_arg(args, 0, "tohex")?;
    let digits = if args.len() < 2 { 8 } else { bits_arg(args, 1, "tohex")? as i32 };
    let len = digits.unsigned_abs().min(8) as usize;
    let text = if digits < 0 { format!("{x:08X}") } else { format!("{x:08x}") };
    single_string(lua, &text.as_bytes()[8 - len..])
}
