//! Output buffers of library functions.
//!
//! The interpreter's memory limit does not see allocations made in Rust, and a script can pass one
//! long string many times. A function whose result can be larger than its arguments must therefore
//! build it in a [`Buffer`].

use mlua::{Lua, Value};

use crate::libraries::Answer;
use crate::machine::MEMORY_BYTES_MAX;

/// A byte string under construction that never grows beyond [`MEMORY_BYTES_MAX`].
#[derive(Default)]
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    /// Appends `bytes`.
    ///
    /// # Errors
    /// "not enough memory" if the result would exceed the limit. Nothing is allocated in that case.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> Answer<()> {
        let needed = self.0.len() + bytes.len();
        if needed > self.0.capacity() {
            if needed > MEMORY_BYTES_MAX {
                return Err("not enough memory".into());
            }
            let capacity = needed.next_power_of_two().clamp(64, MEMORY_BYTES_MAX);
            self.0.reserve_exact(capacity - self.0.len());
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Copies the contents into the interpreter, where they count against the script's limit.
    pub(crate) fn into_value(self, lua: &Lua) -> Answer<Value> {
        Ok(Value::String(lua.create_string(self.0)?))
    }
}
