//! The results of a native function, as instructions that create them on the Lua stack.
//!
//! The interpreter's memory limit does not see allocations made in Rust, and a script can pass one
//! long string many times. The instructions are therefore limited to the same size.

use super::{NativeError, NativeResult};
use crate::meter::Meter;

/// The script is charged once per this many bytes.
const CHARGE_BYTES: usize = 4096;

/// The first byte of an instruction. Operands follow in native byte order.
pub(super) mod opcode {
    pub const NIL: u8 = 0;
    pub const FALSE: u8 = 1;
    pub const TRUE: u8 = 2;
    /// The null pointer, which is `cjson.null`.
    pub const NULL: u8 = 3;
    /// Operand: `f64`.
    pub const NUMBER: u8 = 4;
    /// Operands: the length as `u32`, and the bytes.
    pub const STRING: u8 = 5;
    /// Operand: the capacity of the array part as `u32`.
    pub const TABLE: u8 = 6;
    /// Pops a value into the table below it. Operand: the index as `u32`.
    pub const SET_ELEMENT: u8 = 7;
    /// Pops a key and a value into the table below them.
    pub const SET_FIELD: u8 = 8;
    /// Gives the table on top a metatable in which `Field::IsJsonArray` is true.
    pub const MARK_ARRAY: u8 = 9;
    /// A new instance of the function's library.
    pub const LIBRARY: u8 = 10;
}

/// The position of the operand of a string or a table that is still incomplete.
#[derive(Clone, Copy)]
pub(crate) struct Open(usize);

/// The instructions so far. Every method fails without allocating if they would exceed the memory
/// limit, and fails if the script is aborted.
pub(crate) struct Results<'a> {
    bytes: &'a mut Vec<u8>,
    meter: &'a Meter,
    /// The length up to which the script has been charged.
    charged_len: usize,
}

impl<'a> Results<'a> {
    pub(super) fn new(bytes: &'a mut Vec<u8>, meter: &'a Meter) -> Self {
        bytes.clear();
        Results { bytes, meter, charged_len: 0 }
    }

    pub(crate) fn nil(&mut self) -> NativeResult {
        self.append(&[opcode::NIL])
    }

    pub(crate) fn null(&mut self) -> NativeResult {
        self.append(&[opcode::NULL])
    }

    pub(crate) fn boolean(&mut self, value: bool) -> NativeResult {
        self.append(&[if value { opcode::TRUE } else { opcode::FALSE }])
    }

    #[inline]
    pub(crate) fn number(&mut self, value: f64) -> NativeResult {
        let mut instruction = [opcode::NUMBER; 9];
        instruction[1..].copy_from_slice(&value.to_ne_bytes());
        self.append(&instruction)
    }

    /// Changes the first result, which must be a number.
    pub(crate) fn replace_first_number(&mut self, value: f64) {
        assert_eq!(self.bytes[0], opcode::NUMBER);
        self.bytes[1..9].copy_from_slice(&value.to_ne_bytes());
    }

    /// Removes the last result, which must be a number.
    pub(crate) fn remove_last_number(&mut self) {
        let start = self.bytes.len() - 9;
        assert_eq!(self.bytes[start], opcode::NUMBER);
        self.bytes.truncate(start);
    }

    pub(crate) fn string(&mut self, text: &[u8]) -> NativeResult {
        self.build_string(|out| out.append(text))
    }

    /// Adds the string that `write` appends.
    #[inline]
    pub(crate) fn build_string(
        &mut self,
        write: impl FnOnce(&mut StringBuilder<'_, 'a>) -> NativeResult,
    ) -> NativeResult {
        let open = self.with_operand(opcode::STRING, 0)?;
        write(&mut StringBuilder(self))?;
        self.set_operand(open, self.bytes.len() - open.0 - 4);
        Ok(())
    }

    /// Adds an empty table.
    pub(crate) fn table(&mut self) -> NativeResult<Open> {
        self.with_operand(opcode::TABLE, 0)
    }

    /// Moves the last value into the table before it, at the 1-based `index`.
    pub(crate) fn set_element(&mut self, index: usize) -> NativeResult {
        self.with_operand(opcode::SET_ELEMENT, index).map(drop)
    }

    /// Preallocates a table whose `len` elements are not nil. It gets the size to which it would
    /// grow, because the length of a table with holes depends on that.
    pub(crate) fn presize(&mut self, table: Open, len: usize) {
        self.set_operand(table, len.next_power_of_two());
    }

    /// Moves the last two values, a key and its value, into the table before them. Lua raises an
    /// error if the key is nil or NaN.
    pub(crate) fn set_field(&mut self) -> NativeResult {
        self.append(&[opcode::SET_FIELD])
    }

    /// Marks the last value, a table, as an array for `cjson.encode`.
    pub(crate) fn mark_array(&mut self) -> NativeResult {
        self.append(&[opcode::MARK_ARRAY])
    }

    /// Adds a new instance of the library to which the running function belongs.
    pub(crate) fn library(&mut self) -> NativeResult {
        self.append(&[opcode::LIBRARY])
    }

    #[inline]
    fn with_operand(&mut self, opcode: u8, operand: usize) -> NativeResult<Open> {
        let [a, b, c, d] = (operand as u32).to_ne_bytes();
        self.append(&[opcode, a, b, c, d])?;
        Ok(Open(self.bytes.len() - 4))
    }

    fn set_operand(&mut self, Open(at): Open, operand: usize) {
        let operand = u32::try_from(operand).expect("the memory limit is below 4 GiB");
        self.bytes[at..at + 4].copy_from_slice(&operand.to_ne_bytes());
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) -> NativeResult {
        let needed = self.bytes.len() + bytes.len();
        if needed > self.bytes.capacity() || needed > self.charged_len + CHARGE_BYTES {
            self.admit(needed)?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    #[cold]
    fn admit(&mut self, needed: usize) -> NativeResult {
        self.meter.charge(needed.saturating_sub(self.charged_len) / 4)?;
        self.charged_len = needed;
        let limit = self.meter.limits().memory_bytes;
        if needed > limit {
            return Err(NativeError::OutOfMemory);
        }
        if needed > self.bytes.capacity() {
            let capacity = needed.next_power_of_two().max(64).min(limit);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        Ok(())
    }
}

/// The contents of a string result.
pub(crate) struct StringBuilder<'r, 'a>(&'r mut Results<'a>);

impl StringBuilder<'_, '_> {
    #[inline]
    pub(crate) fn append(&mut self, bytes: &[u8]) -> NativeResult {
        self.0.append(bytes)
    }
}
