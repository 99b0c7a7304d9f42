//! Output buffers of library functions.
//!
//! The interpreter's memory limit does not see allocations made in Rust, and a script can pass one
//! long string many times. A function whose result can be larger than its arguments must therefore
//! build it in a [`Buffer`].

use mlua::{Lua, Value};

use crate::libraries::NativeResult;
use crate::meter::Meter;

/// A byte string under construction that never grows beyond the script's memory limit.
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    limit: usize,
}

impl Buffer {
    pub(crate) fn new(meter: &Meter) -> Self {
        Buffer { bytes: Vec::new(), limit: meter.memory_limit.get() }
    }

    /// Appends `bytes`.
    ///
    /// # Errors
    /// "not enough memory" if the result would exceed the limit. Nothing is allocated in that case.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> NativeResult<()> {
        let needed = self.bytes.len() + bytes.len();
        if needed > self.bytes.capacity() {
            if needed > self.limit {
                return Err("not enough memory".into());
            }
            let capacity = needed.next_power_of_two().max(64).min(self.limit);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Copies the contents into the interpreter, where they count against the script's limit.
    pub(crate) fn into_value(self, lua: &Lua) -> NativeResult<Value> {
        Ok(Value::String(lua.create_string(self.bytes)?))
    }
}
