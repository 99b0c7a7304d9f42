//! The `FILTER` of `FT.CREATE`, which selects the documents that an index has.

use quoris_engine::DocumentRef;

use super::expression::{Expression, Scope};
use super::input::Input;
use super::value::Value;
use crate::definition::Definition;
use crate::error::{Error, Result, invalid};
use crate::value::DocumentMeter;
use crate::work::Work;

/// The limit on the memory of the values in one evaluation.
const BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct IndexFilter {
    pub text: Vec<u8>,
    expression: Expression,
    inputs: Vec<Input>,
}

impl IndexFilter {
    /// The expression can read `@__key`, the fields of the schema, and any field of a hash.
    pub fn parse(text: &[u8], definition: &Definition) -> Result<Self> {
        let mut scope = DocumentScope { definition, names: Vec::new(), inputs: Vec::new() };
        let expression = Expression::parse(text, &mut scope)?;
        Ok(Self { text: text.to_vec(), expression, inputs: scope.inputs })
    }

    /// An expression that fails, as on a missing field, excludes the document.
    ///
    /// # Errors
    /// Fails if it exceeds a limit.
    pub fn accepts(
        &self,
        key: &[u8],
        document: DocumentRef<'_>,
        meter: &DocumentMeter,
    ) -> Result<bool> {
        let mut checkpoint = |_| Ok(());
        let work = &mut Work::new(&mut checkpoint, BYTES_MAX).with_meter(meter);
        let read = |input: &Input| {
            let value = input.read_document(key, document, work)?;
            work.reserve(value.memory_bytes()).map(|()| value)
        };
        let row: Result<Vec<_>> = self.inputs.iter().map(read).collect();
        let result = row.and_then(|row| self.expression.evaluate(&row, work));
        if matches!(result, Err(Error::TooLarge)) || meter.spend(0).is_err() {
            return Err(invalid!("The values are too large for the FILTER of the index"));
        }
        Ok(result.is_ok_and(|value| value.is_true()))
    }
}

struct DocumentScope<'a> {
    definition: &'a Definition,
    names: Vec<Vec<u8>>,
    inputs: Vec<Input>,
}

impl Scope for DocumentScope<'_> {
    fn property(&mut self, name: &[u8]) -> Result<usize> {
        const PROPERTIES_MAX: usize = 256;
        if let Some(column) = self.names.iter().position(|known| known == name) {
            return Ok(column);
        }
        if self.names.len() == PROPERTIES_MAX {
            return Err(invalid!("FILTER is limited to {PROPERTIES_MAX} properties"));
        }
        self.inputs.push(Input::resolve(self.definition, name)?);
        self.names.push(name.to_vec());
        Ok(self.names.len() - 1)
    }

    fn parameter(&mut self, _: &[u8]) -> Option<Value> {
        None
    }

    fn matched_terms(&mut self) -> Result<usize> {
        Err(invalid!("matched_terms() needs a query"))
    }
}
