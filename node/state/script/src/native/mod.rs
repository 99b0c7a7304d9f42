//! Native functions: Lua functions that are implemented in Rust.
//!
//! A Lua error jumps across the frames of its caller without running destructors, and creating any
//! value can raise one. A native function therefore never creates a value. It reads its arguments on
//! the stack, through a [`Call`], and describes its [`Results`], which are created after it has
//! returned. It is safe code, and needs no protected call.

mod raw;
mod results;

use std::borrow::Cow;
use std::ffi::CStr;

pub(crate) use self::raw::{Call, Natives};
pub(crate) use self::results::{Open, Results, StringBuilder};
use crate::meter::AbortReason;
use crate::number;
use crate::stack::Value;

/// The steps charged for a call, and for each value that a function reads or creates.
pub(crate) const VALUE_STEPS: usize = 20;
/// The number of values that the stack of a C function holds, which limits its results in Redis.
pub(crate) const STACK_SLOTS: usize = 8000;
/// A function is charged for a string argument in advance, at this rate.
const ARG_BYTES_PER_STEP: usize = 16;
/// A longer string is not converted to a number, so that the conversion takes constant time.
const NUMBER_BYTES_MAX: usize = 1024;

/// An error of a native function.
#[derive(derive_more::From)]
pub(crate) enum NativeError {
    /// A message to raise in the script, prefixed with its source location.
    #[from(String, &str)]
    Message(String),
    /// A message to raise as an error table, like the error of a command.
    Reply(String),
    /// Raised like a failed allocation. If the script is aborted, the interpreter raises that next.
    OutOfMemory,
    /// See [`Call::enter_table`].
    NeedsStack,
}

impl From<AbortReason> for NativeError {
    fn from(_: AbortReason) -> Self {
        NativeError::OutOfMemory
    }
}

pub(crate) type NativeResult<T = ()> = Result<T, NativeError>;

/// A function of the library `L`.
pub(crate) type NativeFn<L> = fn(&L, &Call<'_>, &mut Results<'_>) -> NativeResult;

/// A table of native functions. The type is the state of one instance, and must have no destructor.
pub(crate) trait Library: Default + 'static {
    const FUNCTIONS: &'static [(&'static CStr, NativeFn<Self>)];
    const CONSTANTS: &'static [(&'static CStr, Value<'static>)] = &[];
}

/// Formats Lua's standard `bad argument #1 to 'f' (…)` message. `position` is 1-based.
pub(crate) fn bad_argument(position: usize, function: &str, reason: &str) -> NativeError {
    format!("bad argument #{position} to '{function}' ({reason})").into()
}

/// The accessors take 0-based indexes, and the name of the function for their errors.
impl<'s> Call<'s> {
    /// Whether an argument is present and not nil.
    pub(crate) fn has(&self, index: usize) -> bool {
        !matches!(self.arg(index), None | Some(Value::Nil))
    }

    /// Numeric strings are converted.
    #[inline]
    pub(crate) fn number(&self, index: usize, function: &str) -> NativeResult<f64> {
        let found = match self.arg(index) {
            Some(Value::Number(number)) => return Ok(number),
            Some(Value::String(text)) => parse_number(text),
            _ => None,
        };
        self.meter().charge(NUMBER_BYTES_MAX / ARG_BYTES_PER_STEP)?;
        found.ok_or_else(|| self.type_error(index, function, "number"))
    }

    /// Like [`Call::number`], but truncates the fraction.
    pub(crate) fn integer(&self, index: usize, function: &str) -> NativeResult<i64> {
        self.number(index, function).map(|number| number as i64)
    }

    /// Numbers are converted to strings.
    pub(crate) fn string(&self, index: usize, function: &str) -> NativeResult<Cow<'s, [u8]>> {
        let text = self.text(index).ok_or_else(|| self.type_error(index, function, "string"))?;
        self.charge_for(&text)?;
        Ok(text)
    }

    /// Returns `None` unless the argument is a string or a number.
    pub(crate) fn text(&self, index: usize) -> Option<Cow<'s, [u8]>> {
        match self.arg(index)? {
            Value::String(text) => Some(text.into()),
            Value::Number(number) => Some(number::format_lua(number).into_bytes().into()),
            _ => None,
        }
    }

    /// Charges the script for reading `text`.
    pub(crate) fn charge_for(&self, text: &[u8]) -> NativeResult {
        Ok(self.meter().charge(text.len() / ARG_BYTES_PER_STEP)?)
    }

    #[cold]
    fn type_error(&self, index: usize, function: &str, kind: &str) -> NativeError {
        let actual = self.arg(index).map_or("no value", |value| value.type_name());
        bad_argument(index + 1, function, &format!("{kind} expected, got {actual}"))
    }
}

fn parse_number(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8((text.len() <= NUMBER_BYTES_MAX).then_some(text)?).ok()?.trim();
    match text.strip_prefix("0x").or(text.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok().map(|number| number as f64),
        None => text.parse().ok(),
    }
}
