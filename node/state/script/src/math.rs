//! `math.random` and `math.randomseed` with the generator that Redis uses, `lrand48`. Each script
//! starts with its own seed.

use std::ffi::CStr;

use crate::native::{Call, Library, NativeFn, NativeResult, Results, bad_argument};

const STATE_MASK: u64 = (1 << 48) - 1;

#[derive(Default)]
pub(crate) struct Random;

impl Library for Random {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[
        (c"random", |_, call, results| random(call, results)),
        (c"randomseed", |_, call, _| randomseed(call)),
    ];
}

fn randomseed(call: &Call<'_>) -> NativeResult {
    let seed = call.integer(0, "randomseed")? as u32;
    call.meter().random_state.set(u64::from(seed) << 16 | 0x330e);
    Ok(())
}

fn random(call: &Call<'_>, results: &mut Results<'_>) -> NativeResult {
    let meter = call.meter();
    let state = meter.random_state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & STATE_MASK;
    meter.random_state.set(state);
    let fraction = f64::from((state >> 17) as u32 % i32::MAX as u32) / f64::from(i32::MAX);
    let (lower, upper) = match call.len() {
        0 => return results.number(fraction),
        1 => (1, call.integer(0, "random")?),
        2 => (call.integer(0, "random")?, call.integer(1, "random")?),
        _ => return Err("wrong number of arguments".into()),
    };
    if lower > upper {
        return Err(bad_argument(call.len(), "random", "interval is empty"));
    }
    let count = upper.wrapping_sub(lower).wrapping_add(1) as f64;
    results.number((fraction * count).floor() + lower as f64)
}
