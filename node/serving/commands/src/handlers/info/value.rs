//! The typed value of an `INFO` field, from which both its text and its metric are derived.

use std::fmt;

use quoris_types::{LogIndex, Term};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum FieldValue {
    Integer(i128),
    /// Shown as 0 or 1.
    Flag(bool),
    /// Shown with `digits` digits after the point.
    Decimal {
        value: f64,
        digits: usize,
    },
    /// Whether the last operation succeeded. Shown as `ok` or `err`.
    Status {
        is_ok: bool,
    },
    Text(String),
}

impl FieldValue {
    /// The value as a sample of a metric, or `None` for text.
    pub(super) fn to_number(&self) -> Option<f64> {
        match *self {
            Self::Integer(value) => Some(value as f64),
            Self::Flag(is_set) | Self::Status { is_ok: is_set } => Some(f64::from(is_set)),
            Self::Decimal { value, .. } => Some(value),
            Self::Text(_) => None,
        }
    }
}

impl fmt::Display for FieldValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(value) => value.fmt(f),
            Self::Flag(is_set) => u8::from(*is_set).fmt(f),
            Self::Decimal { value, digits } => write!(f, "{value:.digits$}"),
            Self::Status { is_ok } => f.write_str(if *is_ok { "ok" } else { "err" }),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// A return type of a field's getter. `None` omits the field.
pub(super) trait IntoFieldValue {
    fn into_field_value(self) -> Option<FieldValue>;
}

macro_rules! into_field_value {
    ($($($type:ty),+ => $convert:expr;)+) => {
        $($(impl IntoFieldValue for $type {
            fn into_field_value(self) -> Option<FieldValue> {
                Some($convert(self))
            }
        })+)+
    };
}

into_field_value! {
    u16, u32, u64, i64 => |value| FieldValue::Integer(i128::from(value));
    LogIndex => |index: LogIndex| FieldValue::Integer(i128::from(index.0));
    Term => |term: Term| FieldValue::Integer(i128::from(term.0));
    usize => |value| FieldValue::Integer(value as i128);
    bool => FieldValue::Flag;
    &str => |text: &str| FieldValue::Text(text.to_owned());
    String => FieldValue::Text;
    FieldValue => std::convert::identity;
}

impl<T: IntoFieldValue> IntoFieldValue for Option<T> {
    fn into_field_value(self) -> Option<FieldValue> {
        self?.into_field_value()
    }
}
