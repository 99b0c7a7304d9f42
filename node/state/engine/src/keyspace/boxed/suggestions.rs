//! Suggestion dictionaries as a boxed data type.
//!
//! The RDB encoding consists of [module values](crate::keyspace::rdb::module):
//!
//! ```text
//! dictionary   type ID │ count │ suggestion … │ end
//! suggestion   text │ weight │ payload
//! ```
//!
//! Both strings have an additional last byte, which is ignored. A migration chunk is the encoding
//! of a dictionary without the count. A dictionary from Redis 7 can be empty. In version 2 of the
//! encoding, which is only read, a suggestion can end with an unused integer.

use alloc::borrow::Cow;

use quoris_types::version::EXTENDED_SEARCH;

use super::{Boxed, BoxedType, Cursor, Purpose};
use crate::keyspace::rdb::{Input, Output, RdbError, kind, module};
use crate::types::suggestions::{Suggestions, Text};

const TYPE_NAME: &str = "trietype0";
pub(super) const TYPE_ID: u64 = module::type_id(TYPE_NAME, 1);
pub(super) const COUNTED_TYPE_ID: u64 = module::type_id(TYPE_NAME, 2);

/// The most that the fields of the dictionary, or of one suggestion, add to its strings.
const FIELD_BYTES_MAX: usize = 20;

const CORRUPT: RdbError = RdbError::Corrupt("suggestion dictionary");

impl BoxedType for Suggestions {
    fn type_name(&self) -> &'static str {
        TYPE_NAME
    }

    fn min_engine_version(&self) -> u32 {
        EXTENDED_SEARCH
    }

    fn element_count(&self) -> usize {
        self.len()
    }

    fn logical_bytes(&self) -> usize {
        Suggestions::memory_bytes(self)
    }

    fn has_longer_element(&self, bytes: usize) -> bool {
        self.iter(None).any(|it| it.text.len().max(it.payload.len()) > bytes)
    }

    fn memory_bytes(&self) -> usize {
        Suggestions::memory_bytes(self)
    }

    fn allocation_count(&self) -> usize {
        1 + self.len()
    }

    fn encoded_bytes(&self) -> usize {
        self.byte_len() + FIELD_BYTES_MAX * (1 + self.len())
    }

    fn copy(&self) -> Boxed {
        Boxed::new(self.clone())
    }

    fn defragment(&mut self) {
        self.reallocate();
    }

    fn rdb_type(&self, _: Purpose) -> u8 {
        kind::MODULE
    }

    fn save(&self, kind: u8, out: &mut Output<'_>) {
        self.save_part(kind, None, usize::MAX, out);
    }

    fn save_part(
        &self,
        _: u8,
        from: Option<&Cursor>,
        bytes: usize,
        out: &mut Output<'_>,
    ) -> Option<Cursor> {
        if from.is_none() {
            out.length(TYPE_ID);
            out.module_integer(self.len() as u64);
        }
        let (_, next) = save_suggestions(self, from, bytes, out);
        if next.is_none() {
            out.length(module::END);
        }
        next
    }

    fn load(&mut self, _: u8, input: &mut Input<'_>) -> Result<(), RdbError> {
        input.length()?;
        while !load_next(self, input)? {}
        Ok(())
    }

    fn load_part(&mut self, _: u8, _: u64, input: &mut Input<'_>) -> Result<bool, RdbError> {
        load_next(self, input)
    }

    fn save_chunk(
        &self,
        from: Option<&Cursor>,
        bytes: usize,
        out: &mut Output<'_>,
    ) -> (usize, Option<Cursor>) {
        out.length(TYPE_ID);
        let saved = save_suggestions(self, from, bytes, out);
        out.length(module::END);
        saved
    }

    fn load_chunk(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        if input.length()? != TYPE_ID {
            return Err(CORRUPT);
        }
        while !load_next(self, input)? {}
        Ok(())
    }
}

/// Appends about `bytes` of suggestions. Returns their number, and the text of the next one.
fn save_suggestions(
    dictionary: &Suggestions,
    from: Option<&Cursor>,
    bytes: usize,
    out: &mut Output<'_>,
) -> (usize, Option<Cursor>) {
    let end = out.bytes.len().saturating_add(bytes);
    let mut count = 0;
    for suggestion in dictionary.iter(from.map(Cursor::position)) {
        if count > 0 && out.bytes.len() + suggestion.payload.len() >= end {
            let next = Text::new(suggestion.text).expect("a stored text is valid");
            return (count, Some(Cursor::new(next)));
        }
        save_string(suggestion.text, out);
        out.module_double(suggestion.weight.into());
        save_string(suggestion.payload, out);
        count += 1;
    }
    (count, None)
}

fn save_string(string: &[u8], out: &mut Output<'_>) {
    out.length(module::STRING);
    out.length(string.len() as u64 + 1);
    out.bytes.extend_from_slice(string);
    out.bytes.push(0);
}

/// Reads a suggestion, an integer or the terminator, and returns whether it was the terminator.
fn load_next(dictionary: &mut Suggestions, input: &mut Input<'_>) -> Result<bool, RdbError> {
    if input.module_end()? {
        return Ok(true);
    }
    if input.clone().length()? != module::STRING {
        return input.module_integer().map(|_| false);
    }
    let text = Text::new(without_last_byte(&load_string(input)?)).ok_or(CORRUPT)?;
    let weight = input.module_double()? as f32;
    let payload = load_string(input)?;
    let is_valid = !weight.is_nan() && dictionary.insert(text, weight, without_last_byte(&payload));
    if is_valid { Ok(false) } else { Err(CORRUPT) }
}

fn load_string<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>, RdbError> {
    if input.length()? == module::STRING { input.string() } else { Err(CORRUPT) }
}

fn without_last_byte(string: &[u8]) -> &[u8] {
    &string[..string.len().saturating_sub(1)]
}
