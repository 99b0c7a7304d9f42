//! Converts JSON to [canonical text](super::text) without building a tree.

use alloc::borrow::ToOwned as _;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::text::push_quoted;
use super::{JsonError, Node, TEXT_BYTES_MAX};

impl Node {
    /// Parses JSON. A repeated name keeps its first position and its last value.
    ///
    /// # Errors
    /// Fails for invalid or too deeply nested JSON, and above [`TEXT_BYTES_MAX`].
    pub(crate) fn parse(json: &[u8]) -> Result<Node, JsonError> {
        Node::parse_within(json, TEXT_BYTES_MAX)
    }

    /// Like [`Node::parse`], with another limit for the canonical text.
    pub(crate) fn parse_within(json: &[u8], bytes_max: usize) -> Result<Node, JsonError> {
        let json = super::path::utf8(json)?;
        let mut text = String::with_capacity(json.len().min(bytes_max));
        let mut parser = serde_json::Deserializer::from_str(json);
        let result =
            Canonical(&mut text, bytes_max).deserialize(&mut parser).and_then(|()| parser.end());
        if text.len() > bytes_max {
            return Err(JsonError::TooLarge);
        }
        result.map_err(|error| JsonError::Syntax(error.to_string()))?;
        Ok(Node::from_text(&text))
    }
}

/// Appends the canonical text of one value, unless the text is already longer than a limit.
struct Canonical<'a>(&'a mut String, usize);

impl Canonical<'_> {
    #[expect(clippy::unnecessary_wraps, reason = "the result of a visitor")]
    fn push<E>(self, text: &str) -> Result<(), E> {
        self.0.push_str(text);
        Ok(())
    }

    /// Ends an array or object, each of whose members is followed by a comma.
    fn close<E>(self, bracket: &str) -> Result<(), E> {
        if self.0.ends_with(',') {
            self.0.pop();
        }
        self.push(bracket)
    }
}

impl<'de> DeserializeSeed<'de> for Canonical<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        if self.0.len() > self.1 {
            return Err(D::Error::custom("too large"));
        }
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Canonical<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.push("null")
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.push(if value { "true" } else { "false" })
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.push(itoa::Buffer::new().format(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.push(itoa::Buffer::new().format(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.push(ryu::Buffer::new().format_finite(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        push_quoted(value, self.0);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.0.push('[');
        while elements.next_element_seed(Canonical(self.0, self.1))?.is_some() {
            self.0.push(',');
        }
        self.close("]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.0.push('{');
        let (first, mut spans) = (self.0.len(), Vec::new());
        let mut start = first;
        while members.next_key_seed(Canonical(self.0, self.1))?.is_some() {
            let colon = self.0.len();
            self.0.push(':');
            members.next_value_seed(Canonical(self.0, self.1))?;
            self.0.push(',');
            spans.push([start, colon, self.0.len()]);
            start = self.0.len();
        }
        if let Some(unique) = without_repeated_names(self.0, &mut spans) {
            self.0.truncate(first);
            self.0.push_str(&unique);
        }
        self.close("}")
    }
}

/// Returns the text of an object's members if a name repeats. `spans` has the start, the colon and
/// the end of each.
fn without_repeated_names(text: &str, spans: &mut [[usize; 3]]) -> Option<String> {
    let name = |[start, colon, _]: &[usize; 3]| &text.as_bytes()[*start..*colon];
    // Lengths differ more often than not, and are cheaper to compare.
    spans.sort_unstable_by_key(|span| (span[1] - span[0], name(span), span[0]));
    let groups = || spans.chunk_by(|left, right| name(left) == name(right));
    groups().find(|group| group.len() > 1)?;
    let mut kept: Vec<_> = groups().map(|group| (group[0][0], group[group.len() - 1])).collect();
    kept.sort_unstable();
    Some(kept.iter().map(|(_, [start, _, end])| text[*start..*end].to_owned()).collect())
}
