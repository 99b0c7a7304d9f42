//! `math.random` and `math.randomseed` with the generator that Redis uses, `lrand48`. Each script
//! starts with its own seed.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use crate::api::{bad_argument, integer_arg};
use crate::libraries::{NativeResult, library, single_result};
use crate::meter::Meter;

const STATE_MASK: u64 = (1 << 48) - 1;

pub(crate) fn functions(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    library(lua, meter, &[("random", random), ("randomseed", randomseed)])
}

fn randomseed(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let seed = integer_arg(args, 0, "randomseed")? as u32;
    meter.random_state.set(u64::from(seed) << 16 | 0x330e);
    Ok(MultiValue::new())
}

fn random(_: &Lua, meter: &Meter, args: &MultiValue) -> NativeResult {
    let state = meter.random_state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & STATE_MASK;
    meter.random_state.set(state);
    let fraction = f64::from((state >> 17) as u32 % i32::MAX as u32) / f64::from(i32::MAX);
    let (lower, upper) = match args.len() {
        0 => return Ok(single_result(Value::Number(fraction))),
        1 => (1, integer_arg(args, 0, "random")?),
        2 => (integer_arg(args, 0, "random")?, integer_arg(args, 1, "random")?),
        _ => return Err("wrong number of arguments".into()),
    };
    if lower > upper {
        return Err(bad_argument(args.len(), "random", "interval is empty").into());
    }
    let count = upper.wrapping_sub(lower).wrapping_add(1) as f64;
    Ok(single_result(Value::Number((fraction * count).floor() + lower as f64)))
}
