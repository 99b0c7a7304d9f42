//! The properties that come from a document or from its match with the query.

use quoris_engine::DocumentRef;
use quoris_engine::types::json::{JsonShape, JsonValue};
use quoris_resp::parse_double;

use super::value::Value;
use crate::definition::{Definition, Field, FieldKind, Flag, KeyType};
use crate::error::Result;
use crate::text::fold;
use crate::value::{Source, text_of};
use crate::work::Work;

#[derive(Clone, Debug)]
pub(super) enum Input {
    Key,
    Score,
    Distance(usize),
    Terms,
    Attribute(Source, Conversion),
    /// The matches of a JSON path and the elements of those that are arrays; a list if there are
    /// several.
    Values(Source, Conversion),
    /// A name that no document can have.
    Absent,
    /// A list in which names and values alternate.
    AllFields {
        dialect: u8,
    },
}

/// The values of a JSON path that a step reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    First,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Conversion {
    /// A string, as `FT.SEARCH` returns it.
    Stored {
        dialect: u8,
    },
    /// A number, if the attribute parses as one.
    Number,
    /// A number, if the attribute is a JSON number.
    Json,
    LowerCase,
}

impl Input {
    /// Resolves an identifier in `LOAD` or in the `FILTER` of an index.
    pub(super) fn resolve(definition: &Definition, identifier: &[u8]) -> Result<Self> {
        if identifier == b"__key" {
            return Ok(Self::Key);
        }
        if let Some(field) = definition.field(identifier) {
            return Ok(Self::field(&definition.fields[field]));
        }
        Ok(definition.source(identifier)?.map_or(Self::Absent, Self::attribute))
    }

    /// A field that a step uses without `LOAD`. As in Redis, a sortable one is then normalized.
    pub(super) fn unloaded(field: &Field) -> Self {
        if field.has(Flag::Sortable) && !field.has(Flag::Unnormalized) {
            return Self::Attribute(field.source.clone(), Conversion::LowerCase);
        }
        Self::field(field)
    }

    fn field(field: &Field) -> Self {
        match field.kind {
            FieldKind::Numeric => Self::Attribute(field.source.clone(), Conversion::Number),
            _ => Self::attribute(field.source.clone()),
        }
    }

    fn attribute(source: Source) -> Self {
        let is_json = source.path.is_some();
        Self::Attribute(
            source,
            if is_json { Conversion::Json } else { Conversion::Stored { dialect: 2 } },
        )
    }

    /// Returns the input that reads `extent` of the same JSON path, unless this one does.
    pub(super) fn with_extent(&self, extent: Extent) -> Option<Self> {
        match (self, extent) {
            (Self::Attribute(source, conversion), Extent::All) if source.path.is_some() => {
                Some(Self::Values(source.clone(), *conversion))
            }
            (Self::Values(source, conversion), Extent::First) => {
                Some(Self::Attribute(source.clone(), *conversion))
            }
            _ => None,
        }
    }

    /// Reads an input that does not depend on the query. The caller reserves the memory of the result.
    pub(super) fn read_document(
        &self,
        key: &[u8],
        document: DocumentRef<'_>,
        work: &mut Work<'_>,
    ) -> Result<Value> {
        work.temporarily(|work| match self {
            Self::Key => Ok(Value::text(key)),
            Self::Attribute(source, conversion) => conversion.read(source, document, work),
            Self::Values(source, conversion) => conversion.read_all(source, document, work),
            Self::Absent | Self::Score | Self::Distance(_) | Self::Terms => Ok(Value::Missing),
            Self::AllFields { dialect } => all_fields(document, *dialect, work),
        })
    }
}

impl Conversion {
    fn read(
        self,
        source: &Source,
        document: DocumentRef<'_>,
        work: &mut Work<'_>,
    ) -> Result<Value> {
        let dialect = if let Self::Stored { dialect } = self { dialect } else { 2 };
        let Some(text) = source.load(document, dialect, work)? else { return Ok(Value::Missing) };
        let number = match (self, &source.path) {
            (Self::LowerCase, _) => return Ok(Value::text(fold(&text))),
            (Self::Number, _) => parse_double(&text),
            (Self::Json, Some(_)) => match parse_double(&text) {
                Some(number) => {
                    let found = work.read(document, |meter| source.find(document, meter))?;
                    let shape = found.matches().first().map(|value| value.shape());
                    (!matches!(shape, Some(JsonShape::String(_)))).then_some(number)
                }
                None => None,
            },
            _ => None,
        };
        Ok(number.map_or_else(|| Value::text(text), Value::Number))
    }

    fn read_all(
        self,
        source: &Source,
        document: DocumentRef<'_>,
        work: &mut Work<'_>,
    ) -> Result<Value> {
        let found = work.read(document, |meter| source.find(document, meter))?;
        let mut values = Vec::new();
        let mut add = |value: JsonValue<'_>| {
            work.reserve(size_of::<Value>() + value.text_len())?;
            let Some(text) = text_of(value) else { return Ok(()) };
            let is_text = matches!((self, value.shape()), (Self::Json, JsonShape::String(_)));
            let number = if is_text { None } else { parse_double(&text) };
            values.push(number.map_or_else(|| Value::text(text), Value::Number));
            Ok(())
        };
        found.matches().iter().try_for_each(|value| -> Result {
            match value.shape() {
                JsonShape::Array => value.elements().try_for_each(&mut add),
                _ => add(*value),
            }
        })?;
        Ok(if values.len() > 1 {
            Value::List(values.into())
        } else {
            values.pop().unwrap_or_default()
        })
    }
}

fn all_fields(document: DocumentRef<'_>, dialect: u8, work: &mut Work<'_>) -> Result<Value> {
    let mut values = Vec::new();
    if let DocumentRef::Hash(fields) = document {
        for (name, value) in fields.iter() {
            for bytes in [name.to_cow(), value.to_cow()] {
                work.reserve(size_of::<Value>() + bytes.len())?;
                values.push(Value::text(bytes));
            }
        }
    } else if let Some(text) = Source::parse(KeyType::Json, b"$")?.load(document, dialect, work)? {
        values.extend([Value::text("$"), Value::text(text)]);
    }
    Ok(Value::List(values.into()))
}
