//! The libraries that Redis provides to scripts: `bit`, `cjson`, `cmsgpack` and `struct`.
//!
//! They behave like the C libraries of the same names in Redis, including their error messages.

mod bits;
mod json;
mod msgpack;
mod struct_pack;

use std::rc::Rc;

use mlua::{Lua, Result, Table};

use crate::native::Natives;

/// Returns a table of all libraries, keyed by name.
pub(crate) fn create_all(lua: &Lua, natives: &Rc<Natives>) -> Result<Table> {
    lua.create_table_from([
        ("bit", natives.create::<bits::Bit>(lua)?),
        ("cmsgpack", natives.create::<msgpack::MessagePack>(lua)?),
        ("struct", natives.create::<struct_pack::Struct>(lua)?),
        ("cjson", natives.create::<json::Json>(lua)?),
    ])
}
