//! Converts the functions that a `FUNCTION LOAD` library registered from Lua tables, as built by
//! `prelude.lua`, to the engine's type.

use mlua::{LuaString, Result as LuaResult, Table, Value};
use quoris_engine::scripting::{RegisteredFunction, ScriptFlags};

use crate::interpreter::Outcome;
use crate::meter::AbortReason;
use crate::replies::string_field;

const LOAD_TIMEOUT: &str = "ERR FUNCTION LOAD timeout";
const TOO_LARGE: &str = "ERR the library needs more memory than a script may have";
const UNKNOWN_ERROR: &str = "ERR unknown error";

/// Returns the registered functions, or the error message if the library failed to load.
pub(crate) fn parse_registered(
    outcome: &Outcome,
    memory_limit: usize,
) -> Result<Vec<RegisteredFunction>, String> {
    match outcome {
        Outcome::Returned(Value::Table(list)) if description_bytes(list) > memory_limit => {
            Err(TOO_LARGE.into())
        }
        Outcome::Returned(Value::Table(list)) => {
            parse_functions(list).map_err(|error| error.to_string())
        }
        Outcome::Failed(Value::Table(error)) => Err(match string_field(error, "err") {
            Ok(Some(text)) => text.to_string_lossy(),
            _ => UNKNOWN_ERROR.into(),
        }),
        Outcome::Aborted(AbortReason::Steps) => Err(LOAD_TIMEOUT.into()),
        Outcome::Aborted(_) => Err(TOO_LARGE.into()),
        Outcome::Returned(_) | Outcome::ReturnedString(_) | Outcome::Failed(_) => {
            Err(UNKNOWN_ERROR.into())
        }
    }
}

/// Total length of the descriptions. Functions can share one string in Lua, but each gets a copy.
fn description_bytes(list: &Table) -> usize {
    let functions = list.sequence_values::<Table>().flatten();
    let descriptions =
        functions.filter_map(|function| string_field(&function, "description").ok()?);
    descriptions.map(|text| text.as_bytes().len()).sum()
}

fn parse_functions(list: &Table) -> LuaResult<Vec<RegisteredFunction>> {
    list.sequence_values::<Table>().map(|function| parse_function(&function?)).collect()
}

fn parse_function(function: &Table) -> LuaResult<RegisteredFunction> {
    let name: LuaString = function.raw_get("function_name")?;
    let description: Option<LuaString> = function.raw_get("description")?;
    let flag_names: Table = function.raw_get("flags")?;
    let mut flags = ScriptFlags::NONE;
    for flag in flag_names.sequence_values::<LuaString>() {
        let flag = ScriptFlags::by_name(&flag?.as_bytes());
        flags = flags.or(flag.expect("the prelude validates flags"));
    }
    let description = description.map(|text| text.as_bytes().to_vec());
    Ok(RegisteredFunction { name: name.to_string_lossy(), description, flags })
}
