//! A read-only view of values on the Lua stack: the result of a script, or the arguments of a native
//! function.
//!
//! `mlua` makes a protected call for every table access, which costs more than a short script.
//! Nothing here raises a Lua error or collects garbage, so no protection is needed and a string
//! stays valid for as long as the result is on the stack.

#![expect(unsafe_code, reason = "reads values with the raw Lua C API")]

use std::ffi::{CStr, c_int};

use mlua::ffi::{self, lua_State};

/// The string keys that are looked up. They are interned in advance, because creating a string can
/// trigger a collection.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    BigNumber,
    Description,
    Double,
    Err,
    Flags,
    Format,
    FunctionName,
    IgnoreErrorStatsUpdate,
    /// In a metatable: `cjson` encodes the table as an array.
    IsJsonArray,
    Line,
    Map,
    Ok,
    Set,
    Source,
    String,
    VerbatimString,
}

/// The name of each [`Field`], in the same order.
pub(crate) const FIELD_NAMES: [&CStr; 16] = [
    c"big_number",
    c"description",
    c"double",
    c"err",
    c"flags",
    c"format",
    c"function_name",
    c"ignore_error_stats_update",
    c"__is_cjson_array",
    c"line",
    c"map",
    c"ok",
    c"set",
    c"source",
    c"string",
    c"verbatim_string",
];

/// The registry references of [`FIELD_NAMES`].
pub(crate) type FieldRefs = [c_int; FIELD_NAMES.len()];

pub(crate) enum Value<'s> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'s [u8]),
    Table(Table<'s>),
    /// The null pointer, which is `cjson.null`.
    Null,
    /// The type name of a function, coroutine or userdata.
    Other(&'static str),
}

impl<'s> Value<'s> {
    /// Reads the value at the positive stack index `index`.
    ///
    /// # Safety
    /// The value must stay at `index` while the result is used, and no Lua code or collection may
    /// run during `'s`. `fields` must belong to `state`.
    #[inline]
    pub(crate) unsafe fn at(state: *mut lua_State, index: c_int, fields: &'s FieldRefs) -> Self {
        // SAFETY: the caller guarantees the index. Each conversion matches the type, so none of
        // them allocates.
        unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(state, index) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(state, index)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let bytes = ffi::lua_tolstring(state, index, &raw mut len);
                    Value::String(std::slice::from_raw_parts(bytes.cast(), len))
                }
                ffi::LUA_TTABLE => Value::Table(Table { state, index, fields }),
                ffi::LUA_TLIGHTUSERDATA if ffi::lua_touserdata(state, index).is_null() => {
                    Value::Null
                }
                ffi::LUA_TFUNCTION => Value::Other("function"),
                ffi::LUA_TTHREAD => Value::Other("thread"),
                _ => Value::Other("userdata"),
            }
        }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Table(_) => "table",
            Value::Null => "userdata",
            Value::Other(name) => name,
        }
    }

    pub(crate) fn as_string(&self) -> Option<&'s [u8]> {
        if let Value::String(text) = self { Some(text) } else { None }
    }

    /// Returns the value if it is a positive integer, and thus a valid array index.
    pub(crate) fn as_index(&self) -> Option<f64> {
        self.as_number().filter(|number| *number >= 1.0 && number.floor() == *number)
    }

    pub(crate) fn as_number(&self) -> Option<f64> {
        if let Value::Number(number) = self { Some(*number) } else { None }
    }
}

/// A table on the stack. Its values are passed to closures, so that they are popped in the right
/// order. All accesses are raw: metamethods are ignored.
pub(crate) struct Table<'s> {
    state: *mut lua_State,
    index: c_int,
    fields: &'s FieldRefs,
}

impl<'s> Table<'s> {
    pub(crate) fn field<T>(&self, field: Field, read: impl FnOnce(&Value<'s>) -> T) -> T {
        // SAFETY: the table is at `index`, and space for one more value is reserved.
        unsafe {
            self.reserve();
            ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, self.fields[field as usize]);
            ffi::lua_rawget_(self.state, self.index);
            self.pop(read)
        }
    }

    /// Whether the table has a metatable in which `field` is true.
    pub(crate) fn has_metafield(&self, field: Field) -> bool {
        self.reserve();
        // SAFETY: the table is at `index`, and space for two more values is reserved.
        unsafe {
            if ffi::lua_getmetatable(self.state, self.index) == 0 {
                return false;
            }
            ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, self.fields[field as usize]);
            ffi::lua_rawget_(self.state, -2);
            let is_true = ffi::lua_toboolean(self.state, -1) != 0;
            ffi::lua_pop(self.state, 2);
            is_true
        }
    }

    /// The result of `#`.
    pub(crate) fn len(&self) -> usize {
        // SAFETY: the table is at `index`.
        unsafe { ffi::lua_objlen(self.state, self.index) }
    }

    /// Reads the element at the 1-based `index`. Lua has no array part beyond `c_int::MAX`.
    pub(crate) fn element<T>(&self, index: usize, read: impl FnOnce(&Value<'s>) -> T) -> T {
        self.reserve();
        // SAFETY: the table is at `self.index`, and space for one more value is reserved.
        unsafe {
            ffi::lua_rawgeti_(self.state, self.index, index.try_into().unwrap_or(0));
            self.pop(read)
        }
    }

    pub(crate) fn string(&self, field: Field) -> Option<&'s [u8]> {
        self.field(field, Value::as_string)
    }

    /// Calls `visit` for the elements from 1 up to the first nil, and returns their number.
    ///
    /// # Errors
    /// Stops at the first error of `visit`.
    pub(crate) fn for_each_element<E>(
        &self,
        mut visit: impl FnMut(&Value<'s>) -> Result<(), E>,
    ) -> Result<usize, E> {
        self.reserve();
        let mut len = 0;
        loop {
            // SAFETY: the table is at `index`, and space for one more value is reserved.
            let visited = unsafe {
                ffi::lua_rawgeti_(self.state, self.index, len + 1);
                self.pop(|value| (!matches!(value, Value::Nil)).then(|| visit(value)))
            };
            let Some(result) = visited else { return Ok(len as usize) };
            result?;
            len += 1;
        }
    }

    /// Calls `visit` for each key and value, and returns their number.
    ///
    /// # Errors
    /// Stops at the first error of `visit`.
    pub(crate) fn for_each_pair<E>(
        &self,
        mut visit: impl FnMut(&Value<'s>, &Value<'s>) -> Result<(), E>,
    ) -> Result<usize, E> {
        self.reserve();
        let mut len = 0;
        // SAFETY: the table is at `index`, and space for a key and a value is reserved. The table
        // does not change, so `lua_next` always finds the previous key.
        unsafe {
            ffi::lua_pushnil(self.state);
            let key_index = ffi::lua_gettop(self.state);
            while ffi::lua_next(self.state, self.index) != 0 {
                let key = Value::at(self.state, key_index, self.fields);
                self.pop(|value| visit(&key, value))
                    .inspect_err(|_| ffi::lua_pop(self.state, 1))?;
                len += 1;
            }
        }
        Ok(len)
    }

    /// Reserves stack space for two values.
    fn reserve(&self) {
        // SAFETY: the state is valid, and the function raises no error.
        let has_space = unsafe { ffi::lua_checkstack(self.state, 2) != 0 };
        assert!(has_space, "tables nest far less deeply than Lua's 8,000 stack slots allow");
    }

    /// Passes the top value to `read` and then pops it.
    ///
    /// # Safety
    /// The top value must have been read from this table, which keeps it alive.
    unsafe fn pop<T>(&self, read: impl FnOnce(&Value<'s>) -> T) -> T {
        // SAFETY: `read` leaves the stack as it found it, and cannot keep the `Table`.
        unsafe {
            let result = read(&Value::at(self.state, ffi::lua_gettop(self.state), self.fields));
            ffi::lua_pop(self.state, 1);
            result
        }
    }
}
