//! The values of properties and expressions: their conversions, order and text.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use quoris_resp::parse_double;

use crate::codec::{Decoder, Encoder};
use crate::error::{Error, Result};
use crate::value::format_number;

/// Clones share their contents.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    Number(f64),
    Text(Arc<[u8]>),
    /// The elements are not lists.
    List(Arc<[Value]>),
    Null,
    /// The row lacks the property. Replies omit it, and most expressions fail on it.
    #[default]
    Missing,
}

impl Value {
    pub(crate) fn text(bytes: impl AsRef<[u8]>) -> Self {
        Self::Text(bytes.as_ref().into())
    }

    pub(super) fn boolean(value: bool) -> Self {
        Self::Number(f64::from(u8::from(value)))
    }

    pub(super) fn exists(&self) -> bool {
        !matches!(self, Self::Null | Self::Missing)
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Null | Self::Missing => false,
        }
    }

    /// As in Redis, the empty string is zero.
    pub(super) fn to_number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) if text.is_empty() => Some(0.0),
            Self::Text(text) => parse_double(text),
            _ => None,
        }
    }

    /// Returns `None` unless the value is a number or a string.
    pub(super) fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(Cow::Owned(format_number(*number).into_bytes())),
            Self::Text(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    /// Returns the elements of a list, or else the value itself.
    pub(super) fn elements(&self) -> &[Value] {
        match self {
            Self::List(items) => items,
            other => std::slice::from_ref(other),
        }
    }

    /// Counts shared contents in full, because a reply copies them. It also serves as the estimate
    /// of the nanoseconds that handling the value takes.
    pub(super) fn memory_bytes(&self) -> usize {
        const REFERENCE_COUNTS: usize = 2 * size_of::<usize>();
        size_of::<Self>()
            + match self {
                Self::Text(text) => REFERENCE_COUNTS + text.len(),
                Self::List(items) => REFERENCE_COUNTS + memory_bytes(items),
                _ => 0,
            }
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        match self {
            Self::Number(number) => {
                out.integer(0);
                out.number(*number);
            }
            Self::Text(text) => {
                out.integer(1);
                out.bytes(text);
            }
            Self::List(items) => {
                out.integer(2);
                out.list(items.iter(), |out, item| item.encode(out));
            }
            Self::Null => out.integer(3),
            Self::Missing => out.integer(4),
        }
    }

    pub(super) fn decode(input: &mut Decoder<'_>, is_element: bool) -> Result<Self> {
        match input.integer()? {
            0 => input.number().map(Self::Number),
            1 => input.bytes().map(Self::text),
            2 if !is_element => input.list(|input| Self::decode(input, true)).map(Self::List),
            3 => Ok(Self::Null),
            4 => Ok(Self::Missing),
            _ => Err(Error::Malformed),
        }
    }

    fn type_order(&self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Null | Self::Missing => 3,
        }
    }
}

pub(super) fn memory_bytes(values: &[Value]) -> usize {
    values.iter().map(Value::memory_bytes).sum()
}

/// The total order for sorting and grouping: numbers, NaN, strings, lists, and then null.
impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => {
                a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
            }
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            _ => self.type_order().cmp(&other.type_order()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// A property to sort by.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortKey {
    pub(super) column: usize,
    pub(super) descending: bool,
}

impl SortKey {
    /// Rows without the property come last in both directions.
    pub(super) fn compare(self, a: &[Value], b: &[Value]) -> Ordering {
        self.compare_values(&a[self.column], &b[self.column])
    }

    #[inline]
    pub(super) fn compare_values(self, a: &Value, b: &Value) -> Ordering {
        if self.descending && a.exists() && b.exists() { b.cmp(a) } else { a.cmp(b) }
    }
}
