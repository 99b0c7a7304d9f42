//! `bit`: operations on 32-bit integers.
//!
//! Source: <https://bitop.luajit.org/semantics.html>.

use std::ffi::CStr;

use crate::native::{Call, Library, NativeFn, NativeResult, Results};

#[derive(Default)]
pub(super) struct Bit;

impl Library for Bit {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"arshift", |_, call, out| shift(call, out, "arshift", |x, n| ((x as i32) >> n) as u32)),
        (c"band", |_, call, out| fold(call, out, "band", |a, b| a & b)),
        (c"bnot", |_, call, out| signed(out, !bits(call, 0, "bnot")?)),
        (c"bor", |_, call, out| fold(call, out, "bor", |a, b| a | b)),
        (c"bswap", |_, call, out| signed(out, bits(call, 0, "bswap")?.swap_bytes())),
        (c"bxor", |_, call, out| fold(call, out, "bxor", |a, b| a ^ b)),
        (c"lshift", |_, call, out| shift(call, out, "lshift", |x, n| x << n)),
        (c"rol", |_, call, out| shift(call, out, "rol", u32::rotate_left)),
        (c"ror", |_, call, out| shift(call, out, "ror", u32::rotate_right)),
        (c"rshift", |_, call, out| shift(call, out, "rshift", |x, n| x >> n)),
        (c"tobit", |_, call, out| signed(out, bits(call, 0, "tobit")?)),
        (c"tohex", |_, call, out| tohex(call, out)),
    ];
}

/// 2^52 + 2^51. Adding it leaves a number's rounded integer value in the lowest bits of the sum.
const TOBIT_BIAS: f64 = 6_755_399_441_055_744.0;

#[inline]
fn bits(call: &Call<'_>, index: usize, function: &str) -> NativeResult<u32> {
    Ok((call.number(index, function)? + TOBIT_BIAS).to_bits() as u32)
}

#[inline]
fn signed(results: &mut Results<'_>, bits: u32) -> NativeResult {
    results.number(f64::from(bits as i32))
}

fn fold(
    call: &Call<'_>,
    results: &mut Results<'_>,
    function: &str,
    combine: impl Fn(u32, u32) -> u32,
) -> NativeResult {
    let mut result = bits(call, 0, function)?;
    for index in 1..call.len() {
        result = combine(result, bits(call, index, function)?);
    }
    signed(results, result)
}

fn shift(
    call: &Call<'_>,
    results: &mut Results<'_>,
    function: &str,
    op: impl Fn(u32, u32) -> u32,
) -> NativeResult {
    let (x, n) = (bits(call, 0, function)?, bits(call, 1, function)?);
    signed(results, op(x, n & 31))
}

/// `bit.tohex`. The second argument is the number of digits, and a negative number selects
/// uppercase.
fn tohex(call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    let x = bits(call, 0, "tohex")?;
    let digits = if call.len() < 2 { 8 } else { bits(call, 1, "tohex")? as i32 };
    let len = digits.unsigned_abs().min(8) as usize;
    let text = if digits < 0 { format!("{x:08X}") } else { format!("{x:08x}") };
    results.string(&text.as_bytes()[8 - len..])
}
