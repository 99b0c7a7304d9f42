//! Converts the functions that a library registered from Lua tables, as built by `prelude.lua`, to
//! the engine's type.

use std::ffi::CStr;

use quoris_engine::scripting::{RegisteredFunction, ScriptFlags};

use crate::meter::{AbortReason, Meter};
use crate::native::{Library, NativeFn};
use crate::stack::{Field, Table, Value};

/// Returns the functions in the result of the prelude's `load_library`.
///
/// # Errors
/// Fails if the descriptions exceed the memory limit. Functions can share one string in Lua, but
/// each gets a copy.
pub(crate) fn describe(
    registered: &Value<'_>,
    meter: &Meter,
) -> Result<Vec<RegisteredFunction>, AbortReason> {
    let (mut functions, mut bytes) = (Vec::new(), 0);
    as_table(registered).for_each_element(|function| {
        let function = as_table(function);
        let description = function.string(Field::Description);
        bytes += description.map_or(0, <[u8]>::len);
        if bytes > meter.limits().memory_bytes {
            return Err(AbortReason::Memory);
        }
        let name = function.string(Field::FunctionName).expect("the prelude requires a name");
        let mut flags = ScriptFlags::NONE;
        function.field(Field::Flags, |names| {
            as_table(names).for_each_element(|name| {
                let flag = name.as_string().and_then(ScriptFlags::by_name);
                flags = flags.or(flag.expect("the prelude validates flags"));
                Ok(())
            })
        })?;
        let name = String::from_utf8_lossy(name).into_owned();
        functions.push(RegisteredFunction { name, description: description.map(Vec::from), flags });
        Ok(())
    })?;
    Ok(functions)
}

fn as_table<'v, 's>(value: &'v Value<'s>) -> &'v Table<'s> {
    let Value::Table(table) = value else { unreachable!("the prelude builds these tables") };
    table
}

/// `is_flag` tells the prelude whether its argument is the name of a flag.
#[derive(Default)]
pub(crate) struct PreludeHelpers;

impl Library for PreludeHelpers {
    const FUNCTIONS: &[(&CStr, NativeFn<Self>)] = &[(c"is_flag", |_, call, results| {
        results.boolean(ScriptFlags::by_name(&call.string(0, "is_flag")?).is_some())
    })];
}
