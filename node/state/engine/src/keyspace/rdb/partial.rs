//! Decodes a large value element by element while its bytes arrive.
//!
//! Buffering the whole encoding first would need two to three times the value's memory, so a node
//! could save a key that it cannot load within the same limits.

use alloc::vec::Vec;

use super::input::{Input, LengthForm};
use super::load::require_unique;
use super::{RdbError, hash, kind, list, set_with_ttls, sorted_set};
use crate::keyspace::boxed::Boxed;
use crate::keyspace::{StringValue, Value, ValueBuilder};
use crate::types::{Encoding, SortedSet};

/// Shorter strings are decoded in one piece.
const STRING_BYTES_MIN: u64 = 1 << 16;
/// Memory is reserved for at most this much of a declared length, which may be corrupt.
const RESERVED_BYTES_MAX: u64 = 512 << 20;

/// A value of which a prefix has been decoded.
#[derive(Debug)]
pub(crate) struct PartialValue {
    /// The value's type byte.
    kind: u8,
    /// Bytes of a string, nodes of a list, parts of a boxed value, or elements that are still to be read.
    remaining: u64,
    /// The base of the expiration times of fields or members.
    earliest_ms: u64,
    value: Value,
}

impl PartialValue {
    /// Reads the header of a value. Returns `None` if the value is small or its encoding cannot be
    /// resumed; the input is then in an unspecified position.
    pub(crate) fn begin(kind: u8, input: &mut Input<'_>, builder: &ValueBuilder) -> Option<Self> {
        let start = input.clone();
        let earliest_ms = if matches!(kind, kind::HASH_TTL | kind::SET_TTL) {
            u64::from_le_bytes(input.array().ok()?)
        } else {
            1
        };
        let (remaining, form) = input.length_with_form().ok()?;
        if remaining < 2 || form != LengthForm::Plain {
            return None;
        }
        let value = match kind {
            kind::STRING if remaining >= STRING_BYTES_MIN => {
                let mut bytes = Vec::new();
                bytes.try_reserve_exact(remaining.min(RESERVED_BYTES_MAX) as usize).ok()?;
                Value::String(StringValue::Bytes(bytes))
            }
            kind::LIST => Value::List(builder.new_list(Encoding::Quicklist)),
            kind::SET | kind::SET_TTL => Value::Set(builder.new_set(Encoding::Hashtable)),
            kind::HASH | kind::HASH_TTL => Value::Hash(builder.new_hash(Encoding::Hashtable)),
            kind::SORTED_SET => Value::SortedSet(SortedSet::default()),
            _ => Boxed::for_rdb_type(kind, start).ok()?.into_value(),
        };
        Some(PartialValue { kind, remaining, earliest_ms, value })
    }

    /// Reads the next element, and returns whether the value is complete.
    ///
    /// # Errors
    /// After [`RdbError::Truncated`] nothing has changed, and the call can be repeated with more
    /// input. Other errors mean that the value is malformed.
    pub(crate) fn read_next(
        &mut self,
        input: &mut Input<'_>,
        builder: &ValueBuilder,
    ) -> Result<bool, RdbError> {
        let mut count = 1;
        match &mut self.value {
            Value::String(StringValue::Integer(_)) => unreachable!("integers are small"),
            Value::String(StringValue::Bytes(bytes)) => {
                count = self.remaining.min(input.len().max(1) as u64);
                bytes.extend_from_slice(input.take(count as usize)?);
            }
            Value::List(list) => list::load_node(list, input)?,
            Value::Set(set) if self.kind == kind::SET => {
                require_unique(builder.set_insert(set, input.rdb_string()?.element()))?;
            }
            Value::Set(set) => set_with_ttls::load_member(set, self.earliest_ms, input, builder)?,
            Value::Hash(hash) => hash::load_fields(self.kind, self.earliest_ms, 1, hash, input)?,
            Value::SortedSet(set) => sorted_set::load_members(self.kind, 1, set, input, builder)?,
            Value::Boxed(boxed) => {
                let is_complete = boxed.0.load_part(self.kind, self.remaining, input)?;
                self.remaining = self.remaining.saturating_sub(1);
                return Ok(is_complete);
            }
        }
        self.remaining -= count;
        Ok(self.remaining == 0)
    }

    /// Returns the complete value.
    ///
    /// # Errors
    /// [`RdbError::Empty`] for a list whose nodes were all empty.
    pub(crate) fn finish(self) -> Result<Value, RdbError> {
        match self.value {
            Value::List(list) if list.is_empty() => Err(RdbError::Empty),
            value => Ok(value),
        }
    }
}
