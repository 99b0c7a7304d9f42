//! Reads attributes from the hashes and JSON documents of the keyspace.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use quoris_engine::meter::{BYTES_PER_STEP, Meter};
use quoris_engine::types::Element;
use quoris_engine::types::json::{JsonPath, JsonShape, JsonValue};
use quoris_engine::{CommandError, DocumentRef};
use quoris_resp::{excerpt, format_double};

use crate::codec::{Decoder, Encoder};
use crate::definition::KeyType;
use crate::error::{Error, Result, invalid};
use crate::work::Work;

/// The longest name or path of an attribute.
pub(crate) const NAME_BYTES_MAX: usize = 4096;
/// The constant allowance of a document covers the fields of a hash up to this length.
const SHORT_VALUE_BYTES: usize = 256;

/// The place of an attribute in a document: a field of a hash, or a JSON path.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub identifier: Vec<u8>,
    /// Present for JSON.
    pub path: Option<Arc<JsonPath>>,
}

impl Source {
    pub fn parse(key_type: KeyType, identifier: &[u8]) -> Result<Self> {
        check_name(identifier)?;
        let path = (key_type == KeyType::Json).then(|| JsonPath::parse(identifier)).transpose();
        let path = path.map_err(|_| invalid!("Invalid JSONPath '{}'", excerpt(identifier)))?;
        Ok(Source { identifier: identifier.to_vec(), path: path.map(Arc::new) })
    }

    pub fn find<'d>(&self, document: DocumentRef<'d>, meter: &DocumentMeter) -> Result<Found<'d>> {
        let DocumentMeter { meter, counted } = meter;
        Ok(match (document, &self.path) {
            (DocumentRef::Hash(fields), _) => {
                let Some(value) = fields.get(&self.identifier).map(Element::to_cow) else {
                    return Ok(Found::Matches(Vec::new()));
                };
                if value.len() > SHORT_VALUE_BYTES
                    && counted.borrow_mut().insert(self.identifier.clone())
                {
                    meter.add_input(value.len());
                }
                meter.spend(value.len() / BYTES_PER_STEP).map_err(CommandError::from)?;
                Found::Field(value)
            }
            (DocumentRef::Json(root), Some(path)) => Found::Matches(path.select(root, meter)?),
            (DocumentRef::Json(_), None) => Found::Matches(Vec::new()),
        })
    }

    /// Returns the value of a hash field, or the [text](text_of) of the first match of a path.
    pub fn first(
        &self,
        document: DocumentRef<'_>,
        meter: &DocumentMeter,
    ) -> Result<Option<Vec<u8>>> {
        Ok(match self.find(document, meter)? {
            Found::Field(value) => Some(value.into_owned()),
            Found::Matches(matches) => matches.first().copied().and_then(text_of),
        })
    }

    /// Returns the attribute as a reply shows it, and reserves its memory. From dialect 3 on, a path
    /// gives a JSON array of all of its matches.
    pub fn load(
        &self,
        document: DocumentRef<'_>,
        dialect: u8,
        work: &mut Work<'_>,
    ) -> Result<Option<Vec<u8>>> {
        if dialect < 3 || self.path.is_none() {
            let value = work.read(document, |meter| self.first(document, meter))?;
            work.reserve(value.as_ref().map_or(0, Vec::len))?;
            return Ok(value);
        }
        let mut text = Vec::new();
        for value in work.read(document, |meter| self.find(document, meter))?.matches() {
            work.reserve(value.text_len() + 2)?;
            text.push(if text.is_empty() { b'[' } else { b',' });
            value.write(&mut text);
        }
        Ok((!text.is_empty()).then(|| {
            text.push(b']');
            text
        }))
    }
}

/// JSON's `null` has no text, its booleans are `1` and `0`, and its arrays and objects are JSON text.
pub(crate) fn text_of(value: JsonValue<'_>) -> Option<Vec<u8>> {
    match value.shape() {
        JsonShape::Null => None,
        JsonShape::Boolean(value) => Some(vec![b'0' + u8::from(value)]),
        JsonShape::String(text) => Some(text.into_owned().into_bytes()),
        shape => {
            let mut text = Vec::with_capacity(value.text_len());
            value.write(&mut text);
            if matches!(shape, JsonShape::Number(_)) && text.ends_with(b".0") {
                text.truncate(text.len() - 2);
            }
            Some(text)
        }
    }
}

/// What a document has at a [`Source`].
pub(crate) enum Found<'d> {
    Field(Cow<'d, [u8]>),
    /// Empty for a hash without the field.
    Matches(Vec<JsonValue<'d>>),
}

impl<'d> Found<'d> {
    pub fn matches(&self) -> &[JsonValue<'d>] {
        if let Found::Matches(matches) = self { matches } else { &[] }
    }

    pub fn is_missing(&self) -> bool {
        matches!(self, Found::Matches(matches) if matches.is_empty())
    }

    pub fn text_bytes(&self) -> usize {
        match self {
            Found::Field(value) => value.len(),
            Found::Matches(matches) => matches.iter().map(|value| value.text_len()).sum(),
        }
    }
}

/// Limits the work on one document to a multiple of the size of its values.
pub(crate) struct DocumentMeter {
    meter: Meter,
    /// The fields of a hash that are part of the input. Measuring all of them could take too long.
    counted: RefCell<BTreeSet<Vec<u8>>>,
}

impl DocumentMeter {
    pub fn new(document: DocumentRef<'_>) -> Self {
        let meter = Meter::for_document();
        if let DocumentRef::Json(root) = document {
            meter.add_input(root.text_len());
        }
        DocumentMeter { meter, counted: RefCell::default() }
    }

    /// Fails if this or any earlier charge exceeds the limit.
    pub fn spend(&self, steps: usize) -> Result {
        Ok(self.meter.spend(steps).map_err(CommandError::from)?)
    }

    pub fn into_steps(self) -> usize {
        self.meter.take_charge().steps as usize
    }
}

pub(crate) fn check_name(name: &[u8]) -> Result {
    if name.len() > NAME_BYTES_MAX {
        return Err(invalid!("A name or a path must not exceed {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// The value by which a result is sorted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SortKey {
    Missing,
    Number(f64),
    Text(Vec<u8>),
}

impl SortKey {
    /// Missing values come last in both directions.
    pub fn compare(&self, other: &SortKey, is_descending: bool) -> Ordering {
        let order = match (self, other) {
            (SortKey::Number(left), SortKey::Number(right)) => left.total_cmp(right),
            (SortKey::Text(left), SortKey::Text(right)) => left.cmp(right),
            _ => return self.tag().cmp(&other.tag()),
        };
        if is_descending { order.reverse() } else { order }
    }

    fn tag(&self) -> u64 {
        match self {
            SortKey::Number(_) => 0,
            SortKey::Text(_) => 1,
            SortKey::Missing => 2,
        }
    }

    pub fn heap_bytes(&self) -> usize {
        if let SortKey::Text(text) = self { text.len() } else { 0 }
    }

    /// The form of `WITHSORTKEYS`.
    pub fn to_reply(&self, shows_numbers_as_text: bool) -> Option<Vec<u8>> {
        let mark = if shows_numbers_as_text { '$' } else { '#' };
        match self {
            SortKey::Missing => None,
            SortKey::Number(value) => Some(format!("{mark}{}", format_double(*value)).into_bytes()),
            SortKey::Text(text) => Some([b"$", &text[..]].concat()),
        }
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.integer(self.tag());
        match self {
            SortKey::Number(value) => out.number(*value),
            SortKey::Text(text) => out.bytes(text),
            SortKey::Missing => {}
        }
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        match input.integer()? {
            0 => input.number().map(SortKey::Number),
            1 => input.bytes().map(SortKey::Text),
            2 => Ok(SortKey::Missing),
            _ => Err(Error::Malformed),
        }
    }
}

/// Prints a computed number as Redis's search does: an integer in full, and otherwise like `%.12g`.
pub(crate) fn format_number(value: f64) -> String {
    if value.is_nan() {
        return "nan".into();
    }
    if value.is_infinite() || (value.fract() == 0.0 && value.abs() < i64::MAX as f64) {
        return format!("{:.0}", value + 0.0);
    }
    let trim = |digits: &str| match digits.split_once('.') {
        Some(_) => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => digits.to_owned(),
    };
    let scientific = format!("{value:.11e}");
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    match exponent.parse::<i32>().expect("the exponent is an integer") {
        exponent @ -4..12 => trim(&format!("{value:.*}", (11 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trim(digits)),
    }
}
