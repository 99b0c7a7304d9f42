//! Output buffers of library functions.
//!
//! The interpreter's memory limit does not see allocations made in Rust, and a script can pass one
//! long string many times. A function whose result can be larger than its arguments must therefore
//! build it in a [`Buffer`].

use mlua::{Lua, Value};

use crate::libraries::{NativeError, NativeResult};
use crate::meter::Meter;

/// The buffer charges the script once per this many bytes.
const CHARGE_BYTES: usize = 4096;

/// A byte string under construction that never grows beyond the script's memory limit.
pub(crate) struct Buffer<'m> {
    bytes: Vec<u8>,
    meter: &'m Meter,
    /// The length up to which the script has been charged.
    charged_len: usize,
}

impl<'m> Buffer<'m> {
    pub(crate) fn new(meter: &'m Meter) -> Self {
        Buffer { bytes: Vec::new(), meter, charged_len: 0 }
    }

    /// Appends `bytes`.
    ///
    /// # Errors
    /// Fails without allocating if the result would exceed the limit, or if the script is aborted.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> NativeResult<()> {
        let needed = self.bytes.len() + bytes.len();
        if needed - self.charged_len > CHARGE_BYTES {
            self.meter.charge((needed - self.charged_len) / 4)?;
            self.charged_len = needed;
        }
        if needed > self.bytes.capacity() {
            let limit = self.meter.limits().memory_bytes;
            if needed > limit {
                return Err(NativeError::OutOfMemory);
            }
            let capacity = needed.next_power_of_two().max(64).min(limit);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Copies the contents into the interpreter, where they count against the script's limit.
    pub(crate) fn into_value(self, lua: &Lua) -> NativeResult<Value> {
        Ok(Value::String(lua.create_string(self.bytes)?))
    }
}
