//! Converts a hash or a JSON document to the values that are indexed.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/indexing/>.

use std::borrow::Cow;

use quoris_engine::DocumentRef;
use quoris_engine::types::geohash::Point;
use quoris_engine::types::json::{JsonShape, JsonValue};
use quoris_resp::{excerpt, parse_double};
use xxhash_rust::xxh3::Xxh3;

use super::dictionary::word_key;
use crate::definition::{Definition, Field, FieldKind, Flag};
use crate::error::{Error, Result, invalid};
use crate::text::{Language, fold_tag, words};
use crate::value::{DocumentMeter, Found, Source};
use crate::vector::VectorSchema;

/// The values of one field in one document.
pub(super) enum Values {
    Missing,
    /// The keys of the terms, in order. `None` separates the strings of a text field.
    Terms(Vec<Option<Vec<u8>>>),
    /// Numbers or geohash scores.
    Numbers(Vec<f64>),
    /// Concatenated vectors.
    Vectors(Vec<u8>),
}

/// Why a document is not indexed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// `None` for the `FILTER` of the index, and for the score and the language.
    pub field: Option<usize>,
    pub error: Error,
}

/// What an index uses of a document.
pub(super) struct Attributes<'d> {
    /// In the order of the schema.
    fields: Vec<Found<'d>>,
    language: Language,
    pub score: f64,
}

impl<'d> Attributes<'d> {
    /// Reads them under one meter, which also covers their indexing. Returns `None` if the index does
    /// not [accept](Definition::accepts) the document.
    pub fn read(
        definition: &Definition,
        key: &[u8],
        document: DocumentRef<'d>,
    ) -> Result<Option<Self>, Failure> {
        let meter = &DocumentMeter::new(document);
        let of_index = |error| Failure { field: None, error };
        if !definition.accepts_with(key, document, meter).map_err(of_index)? {
            return Ok(None);
        }
        let fields = definition.fields.iter().enumerate().map(|(position, field)| {
            let found = field.source.find(document, meter);
            let found = found.and_then(|found| meter.spend(found.text_bytes()).map(|()| found));
            found.map_err(|error| Failure { field: Some(position), error })
        });
        let fields = fields.collect::<Result<_, _>>()?;
        let first = |source: &Option<Source>| {
            source.as_ref().map_or(Ok(None), |it| it.first(document, meter)).map_err(of_index)
        };
        let language = first(&definition.language_field)?.and_then(|it| Language::parse(&it).ok());
        let score = first(&definition.score_field)?.and_then(|it| parse_double(&it));
        Ok(Some(Attributes {
            fields,
            language: language.unwrap_or(definition.language),
            score: score.filter(|score| score.is_finite()).unwrap_or(definition.score),
        }))
    }

    pub fn text_bytes(&self) -> usize {
        self.fields.iter().map(Found::text_bytes).sum()
    }

    /// Returns a hash of everything on which [`Attributes::values`] depends.
    pub fn fingerprint(&self) -> [u8; 16] {
        let (mut hasher, mut text) = (Xxh3::new(), Vec::new());
        hasher.update(&[self.language.0]);
        let mut add = |bytes: Option<&[u8]>| {
            hasher.update(&bytes.map_or(usize::MAX, <[u8]>::len).to_le_bytes());
            hasher.update(bytes.unwrap_or_default());
        };
        for found in &self.fields {
            if let Found::Field(value) = found {
                add(Some(value));
            }
            for value in found.matches() {
                text.clear();
                value.write(&mut text);
                add(Some(&text));
            }
            add(None);
        }
        hasher.digest128().to_le_bytes()
    }

    /// Returns the values of each field.
    pub fn values(&self, definition: &Definition) -> Result<Vec<Values>, Failure> {
        let extract = |(position, (field, found))| {
            let values = Extractor { definition, field, language: self.language }.values(found);
            values.map_err(|error| Failure { field: Some(position), error })
        };
        definition.fields.iter().zip(&self.fields).enumerate().map(extract).collect()
    }
}

struct Extractor<'a> {
    definition: &'a Definition,
    field: &'a Field,
    language: Language,
}

impl Extractor<'_> {
    fn values(&self, found: &Found<'_>) -> Result<Values> {
        let mut values = match self.field.kind {
            FieldKind::Text { .. } | FieldKind::Tag { .. } => Values::Terms(Vec::new()),
            FieldKind::Numeric | FieldKind::Geo => Values::Numbers(Vec::new()),
            FieldKind::Vector(_) => Values::Vectors(Vec::new()),
        };
        match found {
            Found::Field(value) => self.add_string(value, &mut values)?,
            Found::Matches(matches) if matches.is_empty() => return Ok(Values::Missing),
            Found::Matches(matches) => {
                matches.iter().try_for_each(|value| self.add_match(*value, &mut values))?;
            }
        }
        Ok(values)
    }

    fn add_match(&self, value: JsonValue<'_>, values: &mut Values) -> Result {
        match (value.shape(), &self.field.kind, &mut *values) {
            (JsonShape::Array, FieldKind::Vector(schema), Values::Vectors(out)) => {
                if value.elements().next().is_some_and(|it| it.shape() == JsonShape::Array) {
                    value.elements().try_for_each(|vector| add_vector(schema, vector, out))
                } else {
                    add_vector(schema, value, out)
                }
            }
            (JsonShape::Array, ..) => {
                value.elements().try_for_each(|it| self.add_scalar(it, values))
            }
            _ => self.add_scalar(value, values),
        }
    }

    fn add_scalar(&self, value: JsonValue<'_>, values: &mut Values) -> Result {
        let text = match (value.shape(), &self.field.kind, &mut *values) {
            (JsonShape::Null, ..) => return Ok(()),
            (JsonShape::Number(number), FieldKind::Numeric, Values::Numbers(numbers)) => {
                numbers.push(number);
                return Ok(());
            }
            (JsonShape::Boolean(value), FieldKind::Tag { .. }, _) => Cow::Owned(value.to_string()),
            (
                JsonShape::String(text),
                FieldKind::Text { .. } | FieldKind::Tag { .. } | FieldKind::Geo,
                _,
            ) => text,
            (_, kind, _) => return Err(invalid!("Invalid JSON type for a {} field", kind.name())),
        };
        self.add_string(text.as_bytes(), values)
    }

    fn add_string(&self, text: &[u8], values: &mut Values) -> Result {
        let keeps_empty = self.field.has(Flag::IndexEmpty);
        match (&self.field.kind, values) {
            (_, Values::Terms(_)) if self.field.has(Flag::NoIndex) => {}
            (FieldKind::Tag { separator }, Values::Terms(terms)) => {
                // Only the white space around a separator is not part of a tag.
                let tags = text.split(|byte| Some(*byte) == *separator);
                let tags = tags.map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                let keeps_case = self.field.has(Flag::CaseSensitive);
                let tags = tags.filter(|tag| keeps_empty || !tag.is_empty());
                terms.extend(
                    tags.map(|tag| Some(if keeps_case { tag.to_vec() } else { fold_tag(tag) })),
                );
            }
            (_, Values::Terms(terms)) => {
                if !terms.is_empty() {
                    terms.push(None);
                }
                let words = words(text).filter(|word| !self.definition.is_stop_word(word));
                let empty = (keeps_empty && text.is_empty()).then(String::new);
                terms.extend(words.chain(empty).map(|word| Some(word_key(word, self.language))));
            }
            (FieldKind::Geo, Values::Numbers(numbers)) => {
                numbers
                    .push(parse_point(text).ok_or_else(|| invalid!("Invalid geo string"))?.score());
            }
            (_, Values::Numbers(numbers)) => {
                let error = || {
                    invalid!("Invalid numeric value: '{}'", excerpt(&text[..text.len().min(64)]))
                };
                numbers.push(parse_double(text).ok_or_else(error)?);
            }
            (FieldKind::Vector(schema), Values::Vectors(out)) => {
                if text.len() != schema.vector_bytes() {
                    return Err(invalid!(
                        "Could not add vector with blob size {} (expected size {})",
                        text.len(),
                        schema.vector_bytes()
                    ));
                }
                out.extend_from_slice(text);
            }
            _ => unreachable!("the values have the type of their field"),
        }
        Ok(())
    }
}

fn add_vector(schema: &VectorSchema, array: JsonValue<'_>, out: &mut Vec<u8>) -> Result {
    let len = array.elements().count();
    if array.shape() != JsonShape::Array || len != schema.dimensions {
        return Err(invalid!("Invalid vector length. Expected {}, got {len}", schema.dimensions));
    }
    for (position, element) in array.elements().enumerate() {
        match element.shape() {
            JsonShape::Number(number) if schema.element.append(number, out) => {}
            _ => return Err(invalid!("Invalid vector element at index {position}")),
        }
    }
    Ok(())
}

/// Parses a longitude and a latitude, separated by a comma or a space.
pub(crate) fn parse_point(text: &[u8]) -> Option<Point> {
    let text = text.trim_ascii();
    let split = [b',', b' '].iter().find_map(|it| text.iter().position(|byte| byte == it))?;
    let longitude = parse_double(text[..split].trim_ascii())?;
    let latitude = parse_double(text[split + 1..].trim_ascii())?;
    Some(Point { longitude, latitude }).filter(|point| point.is_valid())
}
