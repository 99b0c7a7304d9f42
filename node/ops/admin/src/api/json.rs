//! Converts RESP replies to JSON for the dashboard.
//!
//! | reply | JSON |
//! |---|---|
//! | status, error | `{"status": "OK"}`, `{"error": "ERR …"}` |
//! | string | string; invalid UTF-8 bytes as `\xff` |
//! | number | number; as a string where JavaScript would round it |
//! | list, set | array |
//! | map | `{"map": [[key, value], …]}`, in the order sent |

use std::fmt;

use quoris_resp::Reply;
use serde::{Deserialize, Serialize, Serializer};

/// Integers up to this size are exact in JavaScript.
const SAFE_INTEGER_MAX: u64 = 1 << 53;

/// How the JSON strings of a request and its response represent arguments and string replies.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) enum Encoding {
    /// For text. A reply with invalid UTF-8 is ambiguous.
    #[default]
    Utf8,
    /// For arbitrary data: one character from U+0000 to U+00FF per byte.
    Latin1,
}

impl Encoding {
    /// Returns `None` if `text` has a character that the encoding lacks.
    pub(super) fn encode(self, text: String) -> Option<Vec<u8>> {
        match self {
            Self::Utf8 => Some(text.into_bytes()),
            Self::Latin1 => text.chars().map(|character| u8::try_from(character).ok()).collect(),
        }
    }
}

/// Serializes a reply as described in the module documentation, without copying it.
pub(super) struct Json<'a>(pub(super) &'a Reply, pub(super) Encoding);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = |reply| Json(reply, self.1);
        match self.0 {
            Reply::Simple(text) => serializer.collect_map([("status", text)]),
            Reply::Error(text) => serializer.collect_map([("error", text)]),
            Reply::Integer(number) if number.unsigned_abs() <= SAFE_INTEGER_MAX => {
                serializer.serialize_i64(*number)
            }
            Reply::Integer(number) => serializer.collect_str(number),
            Reply::Double(number) if number.is_finite() => serializer.serialize_f64(*number),
            Reply::Double(number) => serializer.collect_str(number),
            Reply::BigNumber(text) => serializer.serialize_str(text),
            Reply::Bulk(bytes) | Reply::Verbatim(_, bytes) => {
                serializer.collect_str(&Text(bytes, self.1))
            }
            Reply::Null => serializer.serialize_none(),
            Reply::Boolean(value) => serializer.serialize_bool(*value),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                serializer.collect_seq(items.iter().map(json))
            }
            Reply::Map(pairs) => {
                let pairs: Vec<_> =
                    pairs.iter().map(|(key, value)| (json(key), json(value))).collect();
                serializer.collect_map([("map", pairs)])
            }
            Reply::Attributed(_, reply) => json(reply).serialize(serializer),
        }
    }
}

struct Text<'a>(&'a [u8], Encoding);

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Encoding::Utf8 => self.0.utf8_chunks().try_for_each(|chunk| {
                f.write_str(chunk.valid())?;
                chunk.invalid().iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))
            }),
            Encoding::Latin1 => self.0.chunks(4096).try_for_each(|chunk| {
                f.write_str(&chunk.iter().copied().map(char::from).collect::<String>())
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_serialize_to_json() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let table = [
            (Reply::Simple("OK".into()), r#"{"status":"OK"}"#),
            (Reply::Error("ERR no".into()), r#"{"error":"ERR no"}"#),
            (Reply::Bulk(b"a\"\xff\xc3\xbc".to_vec()), "\"a\\\"\\\\xff\u{fc}\""),
            (Reply::Integer(-7), "-7"),
            (Reply::Integer(i64::MAX), r#""9223372036854775807""#),
            (Reply::Double(f64::INFINITY), r#""inf""#),
            (Reply::Null, "null"),
            (Reply::Set(vec![bulk("a"), Reply::Boolean(true)]), r#"["a",true]"#),
            (
                Reply::Map(vec![(bulk("2"), bulk("b")), (bulk("1"), Reply::Array(Vec::new()))]),
                r#"{"map":[["2","b"],["1",[]]]}"#,
            ),
        ];
        for (reply, json) in table {
            assert_eq!(
                serde_json::to_string(&Json(&reply, Encoding::Utf8)).expect("the reply serializes"),
                json
            );
        }
    }
}
