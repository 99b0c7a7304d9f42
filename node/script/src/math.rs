//! Deterministic replacements for the `math` functions that depend on the platform or on
//! randomness.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use crate::api::{HostReturn, bad_argument, integer_arg, number_arg};
use crate::meter::Meter;

type Unary = fn(f64) -> f64;

const UNARY: [(&str, Unary); 12] = [
    ("acos", libm::acos),
    ("asin", libm::asin),
    ("atan", libm::atan),
    ("cos", libm::cos),
    ("cosh", libm::cosh),
    ("exp", libm::exp),
    ("log", libm::log),
    ("log10", libm::log10),
    ("sin", libm::sin),
    ("sinh", libm::sinh),
    ("tan", libm::tan),
    ("tanh", libm::tanh),
];
type Binary = (&'static str, fn(f64, f64) -> f64);
const BINARY: [Binary; 2] = [("atan2", libm::atan2), ("pow", libm::pow)];

/// Returns the table of replacement functions.
pub(crate) fn functions(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, function) in UNARY {
        let raw = lua.create_function(move |lua, args: MultiValue| {
            let result = number_arg(&args, 0, name).map(|x| Value::Number(function(x)));
            HostReturn::new(lua, result)
        })?;
        table.raw_set(name, raw)?;
    }
    for (name, function) in BINARY {
        let raw = lua.create_function(move |lua, args: MultiValue| {
            let x = number_arg(&args, 0, name);
            let result =
                x.and_then(|x| Ok(Value::Number(function(x, number_arg(&args, 1, name)?))));
            HostReturn::new(lua, result)
        })?;
        table.raw_set(name, raw)?;
    }
    let random_meter = meter.clone();
    table.raw_set(
        "random",
        lua.create_function(move |lua, args: MultiValue| {
            HostReturn::new(lua, random(&random_meter, &args).map(Value::Number))
        })?,
    )?;
    let seed_meter = meter.clone();
    table.raw_set(
        "randomseed",
        lua.create_function(move |lua, args: MultiValue| {
            let seed = integer_arg(&args, 0, "randomseed");
            HostReturn::new(
                lua,
                seed.map(|seed| {
                    seed_meter.seed_random(seed as i32);
                    Value::Nil
                }),
            )
        })?,
    )?;
    Ok(table)
}

/// `math.random` with Redis's generator.
fn random(meter: &Meter, args: &MultiValue) -> core::result::Result<f64, String> {
    let max = f64::from(i32::MAX);
    let fraction = f64::from(meter.random() % i32::MAX as u32) / max;
    match args.len() {
        0 => Ok(fraction),
        1 => {
            let upper = integer_arg(args, 0, "random")?;
            if upper < 1 {
                return Err(bad_argument(1, "random", "interval is empty"));
            }
            Ok(libm::floor(fraction * upper as f64) + 1.0)
        }
        2 => {
            let (lower, upper) = (integer_arg(args, 0, "random")?, integer_arg(args, 1, "random")?);
            if lower > upper {
                return Err(bad_argument(2, "random", "interval is empty"));
            }
            Ok(libm::floor(fraction * upper.wrapping_sub(lower).wrapping_add(1) as f64)
                + lower as f64)
        }
        _ => Err("wrong number of arguments".into()),
    }
}
