//! Converts a hash or a JSON document to the values that are indexed.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/indexing/>.

use std::borrow::Cow;

use quoris_engine::DocumentRef;
use quoris_engine::types::geohash::Point;
use quoris_engine::types::json::{JsonShape, JsonValue};
use quoris_resp::{excerpt, parse_double};
use xxhash_rust::xxh3::xxh3_128;

use crate::definition::{Definition, Field, FieldKind};
use crate::error::{Error, Result, invalid};
use crate::segment::{Fingerprint, Values};
use crate::shape::{PARSE_NS, Shape};
use crate::text::Language;
use crate::value::{DocumentMeter, Found, Source};
use crate::vector::VectorSchema;
use crate::work::Work;

/// The field and the error of a [`Failure`](crate::segment::Failure).
pub(super) type Fault = (Option<usize>, Error);

/// What an index uses of a document.
pub(super) struct Attributes<'d> {
    /// In the order of the schema.
    fields: Vec<Found<'d>>,
    /// For each field, followed by the language.
    fingerprints: Vec<Fingerprint>,
    pub language: Language,
    pub score: f64,
    /// Covers everything on which [`Attributes::values`] depends.
    pub fingerprint: Fingerprint,
}

impl<'d> Attributes<'d> {
    /// Reads them under one meter, which also covers their indexing. Returns `None` if the index does
    /// not [accept](Definition::accepts) the document.
    pub fn read(
        definition: &Definition,
        key: &[u8],
        document: DocumentRef<'d>,
    ) -> Result<Option<Self>, Fault> {
        let meter = &DocumentMeter::new(document);
        let of_index = |error| (None, error);
        if !definition.accepts_with(key, document, meter).map_err(of_index)? {
            return Ok(None);
        }
        let fields = definition.fields.iter().enumerate().map(|(position, field)| {
            let found = field.source.find(document, meter);
            let found = found.and_then(|found| meter.spend(found.text_bytes()).map(|()| found));
            found.map_err(|error| (Some(position), error))
        });
        let fields: Vec<_> = fields.collect::<Result<_, _>>()?;
        let first = |source: &Option<Source>| {
            source.as_ref().map_or(Ok(None), |it| it.first(document, meter)).map_err(of_index)
        };
        let language = first(&definition.language_field)?.and_then(|it| Language::parse(&it).ok());
        let language = language.unwrap_or(definition.language);
        let score = first(&definition.score_field)?.and_then(|it| parse_double(&it));
        let fingerprints: Vec<_> =
            fields.iter().map(fingerprint).chain([[language.0; _]]).collect();
        Ok(Some(Attributes {
            fields,
            fingerprint: xxh3_128(fingerprints.as_flattened()).to_le_bytes(),
            fingerprints,
            language,
            score: score.filter(|score| score.is_finite()).unwrap_or(definition.score),
        }))
    }

    pub fn text_bytes(&self) -> usize {
        self.fields.iter().map(Found::text_bytes).sum()
    }

    /// The value of a field in its [column of fingerprints](crate::segment::Columns::fingerprints).
    pub fn column_fingerprint(&self, definition: &Definition, field: usize) -> Option<Fingerprint> {
        let (declared, matches) = (&definition.fields[field], self.fields[field].matches());
        let is_recorded = match (&declared.kind, matches) {
            (FieldKind::Numeric, [only]) => !matches!(only.shape(), JsonShape::Number(_)),
            (FieldKind::Numeric, _) => !matches.is_empty(),
            _ => declared.has_fingerprints() && !self.fields[field].is_missing(),
        };
        is_recorded.then(|| self.fingerprints[field])
    }

    /// Returns the values of each field. The error can be [`Error::Interrupted`].
    pub fn values(
        &self,
        definition: &Definition,
        work: &mut Work<'_>,
    ) -> Result<Vec<Values<'_>>, Fault> {
        let extract = |(position, (field, found))| {
            values(field, found, work).map_err(|error| (Some(position), error))
        };
        definition.fields.iter().zip(&self.fields).enumerate().map(extract).collect()
    }
}

fn fingerprint(found: &Found<'_>) -> Fingerprint {
    match found {
        Found::Field(value) => xxh3_128(value).to_le_bytes(),
        Found::Matches(matches) if matches.is_empty() => Fingerprint::default(),
        Found::Matches(matches) => {
            let mut text = Vec::with_capacity(found.text_bytes() + matches.len());
            for value in matches {
                value.write(&mut text);
                text.push(b',');
            }
            xxh3_128(&text).to_le_bytes()
        }
    }
}

fn values<'a>(field: &Field, found: &'a Found<'_>, work: &mut Work<'_>) -> Result<Values<'a>> {
    let mut values = match field.kind {
        _ if found.is_missing() => return Ok(Values::Missing),
        FieldKind::Shape(_) if found.matches().len() > 1 => {
            return Err(invalid!("A GEOSHAPE field must not have several values"));
        }
        FieldKind::Text { .. } | FieldKind::Tag { .. } => Values::Strings(Vec::new()),
        FieldKind::Numeric | FieldKind::Geo => Values::Numbers(Vec::new()),
        FieldKind::Shape(_) => {
            work.spend(PARSE_NS * found.text_bytes())?;
            Values::Shape(None)
        }
        FieldKind::Vector(schema) => {
            Values::Vectors { bytes: Cow::default(), vector_bytes: schema.vector_bytes() }
        }
    };
    match found {
        Found::Field(value) => add_string(field, Cow::Borrowed(value), &mut values)?,
        Found::Matches(matches) => {
            matches.iter().try_for_each(|it| add_match(field, *it, &mut values))?
        }
    }
    if let Values::Shape(Some(shape)) = &values {
        shape.validate(work)?;
    }
    Ok(values)
}

fn add_match<'a>(field: &Field, value: JsonValue<'a>, values: &mut Values<'a>) -> Result {
    match (value.shape(), &field.kind, &mut *values) {
        (JsonShape::Array, FieldKind::Vector(schema), Values::Vectors { bytes, .. }) => {
            if value.elements().next().is_some_and(|it| it.shape() == JsonShape::Array) {
                value.elements().try_for_each(|vector| add_vector(schema, vector, bytes.to_mut()))
            } else {
                add_vector(schema, value, bytes.to_mut())
            }
        }
        (JsonShape::Array, FieldKind::Shape(_), _) => add_scalar(field, value, values),
        (JsonShape::Array, ..) => value.elements().try_for_each(|it| add_scalar(field, it, values)),
        _ => add_scalar(field, value, values),
    }
}

fn add_scalar<'a>(field: &Field, value: JsonValue<'a>, values: &mut Values<'a>) -> Result {
    let text = match (value.shape(), &field.kind, &mut *values) {
        (JsonShape::Null, ..) => return Ok(()),
        (JsonShape::Number(number), FieldKind::Numeric, Values::Numbers(numbers)) => {
            numbers.push(number);
            return Ok(());
        }
        (JsonShape::Boolean(value), FieldKind::Tag { .. }, _) => {
            Cow::Owned(value.to_string().into_bytes())
        }
        (
            JsonShape::String(text),
            FieldKind::Text { .. } | FieldKind::Tag { .. } | FieldKind::Geo | FieldKind::Shape(_),
            _,
        ) => match text {
            Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
            Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        },
        (_, kind, _) => return Err(invalid!("Invalid JSON type for a {} field", kind.name())),
    };
    add_string(field, text, values)
}

fn add_string<'a>(field: &Field, text: Cow<'a, [u8]>, values: &mut Values<'a>) -> Result {
    match (&field.kind, values) {
        (_, Values::Strings(strings)) => strings.push(text),
        (FieldKind::Shape(system), Values::Shape(shape)) => {
            *shape = Some(Shape::parse(*system, &text)?)
        }
        (FieldKind::Geo, Values::Numbers(numbers)) => {
            numbers.push(parse_point(&text).ok_or_else(|| invalid!("Invalid geo string"))?.score());
        }
        (_, Values::Numbers(numbers)) => {
            let error =
                || invalid!("Invalid numeric value: '{}'", excerpt(&text[..text.len().min(64)]));
            numbers.push(parse_double(&text).ok_or_else(error)?);
        }
        (_, Values::Vectors { bytes, vector_bytes }) if text.len() == *vector_bytes => {
            *bytes = text
        }
        (_, Values::Vectors { vector_bytes, .. }) => {
            return Err(invalid!(
                "Could not add vector with blob size {} (expected size {vector_bytes})",
                text.len()
            ));
        }
        (_, Values::Missing | Values::Shape(_)) => unreachable!("the values fit the field"),
    }
    Ok(())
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
