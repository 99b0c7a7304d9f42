//! Describes the first difference between two replies that read the same key on the source and in
//! the cluster.

use std::{collections::BTreeMap, ops::Range};

use quoris_resp::Reply;
use serde_json::Value;

use super::key_types::{JSON_TYPE, SUGGESTIONS_TYPE};
use crate::connect::ReplyExt as _;

/// The number of bytes of a value or a name that are shown.
const EXCERPT_BYTES: usize = 40;
/// The bytes of a `HyperLogLog` that `PFCOUNT` changes, although it only reads.
const CACHED_CARDINALITY: Range<usize> = 8..16;

/// The parts of a value in their order, each with a unique label.
type Parts = Vec<(String, Vec<u8>)>;

/// Formats a property that differs.
pub fn contrast(label: &str, source: &str, cluster: &str) -> String {
    format!("{label:.200} is {source} on the source and {cluster} in the cluster")
}

/// Returns `None` if the values are equal. The order within a set, a hash or an object is
/// insignificant, and so is the format of a score.
pub fn describe(type_name: &str, source: &Reply, cluster: &Reply) -> Option<String> {
    if source == cluster {
        return None;
    }
    let parts = [source, cluster].map(|value| split(type_name, value));
    let [source, cluster] = parts.each_ref().map(|parts| {
        parts.iter().map(|(label, bytes)| (label, bytes.as_slice())).collect::<BTreeMap<_, _>>()
    });
    parts.iter().flatten().find_map(|(label, _)| {
        describe_bytes(label, source.get(label).copied(), cluster.get(label).copied())
    })
}

/// Shows long strings from shortly before the first byte that differs.
pub fn describe_bytes(
    label: &str,
    source: Option<&[u8]>,
    cluster: Option<&[u8]>,
) -> Option<String> {
    if source == cluster {
        return None;
    }
    let pairs = source.unwrap_or_default().iter().zip(cluster.unwrap_or_default());
    let common_bytes = pairs.take_while(|(left, right)| left == right).count();
    let start = if common_bytes < EXCERPT_BYTES { 0 } else { common_bytes - EXCERPT_BYTES / 4 };
    let [source, cluster] = [source, cluster].map(|bytes| match bytes.map(|it| &it[start..]) {
        None => "missing".to_owned(),
        Some(rest) if rest.len() <= EXCERPT_BYTES => format!("\"{}\"", rest.escape_ascii()),
        Some(rest) => format!("\"{}\"…", rest[..EXCERPT_BYTES].escape_ascii()),
    });
    let label = if start == 0 { label.to_owned() } else { format!("{label} from byte {start}") };
    Some(contrast(&label, &source, &cluster))
}

fn split(type_name: &str, value: &Reply) -> Parts {
    let named = |noun: &str, name: &Reply| format!("{noun} {}", flatten(name).escape_ascii());
    let score_part = |name: &Reply, score: &Reply| {
        let number = score.as_str().and_then(|text| text.parse::<f64>().ok());
        let score = number.map_or_else(|| flatten(score), |it| it.to_string().into());
        (named("the score of", name), score)
    };
    let (items, mut parts) = (value.items().iter(), Parts::new());
    let pairs = value.items().as_chunks::<2>().0.iter();
    match type_name {
        "list" => {
            parts.extend(items.enumerate().map(|(at, it)| (format!("element {at}"), flatten(it))));
        }
        "set" => parts.extend(items.map(|member| (named("member", member), "present".into()))),
        "hash" => parts.extend(pairs.map(|[field, value]| (named("field", field), flatten(value)))),
        "zset" => parts.extend(pairs.map(|[member, score]| score_part(member, score))),
        SUGGESTIONS_TYPE => {
            for [text, score, payload] in value.items().as_chunks::<3>().0 {
                parts.push(score_part(text, score));
                parts.extend(
                    payload.as_bytes().map(|it| (named("the payload of", text), it.into())),
                );
            }
        }
        "stream" => {
            for entry in items {
                let [id, fields] = entry.items() else { continue };
                let label = |position| format!("string {position} of {}", named("entry", id));
                let strings = fields.items().iter().enumerate();
                parts.extend(strings.map(|(position, string)| (label(position), flatten(string))));
            }
        }
        JSON_TYPE if let Ok(document) = serde_json::from_slice(&flatten(value)) => {
            split_document("$".into(), &document, &mut parts);
        }
        "string" => {
            let mut bytes = flatten(value);
            if bytes.starts_with(b"HYLL")
                && let Some(cache) = bytes.get_mut(CACHED_CARDINALITY)
            {
                cache.fill(0);
            }
            parts.push(("the value".into(), bytes));
        }
        _ => parts.push(("the value".into(), flatten(value))),
    }
    parts
}

fn split_document(path: String, value: &Value, parts: &mut Parts) {
    match value {
        Value::Array(items) if !items.is_empty() => {
            for (position, item) in items.iter().enumerate() {
                split_document(format!("{path}[{position}]"), item, parts);
            }
        }
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                split_document(format!("{path}[{}]", Value::from(name.as_str())), member, parts);
            }
        }
        _ => parts.push((path, value.to_string().into())),
    }
}

fn flatten(reply: &Reply) -> Vec<u8> {
    match (reply, reply.as_bytes()) {
        (_, Some(bytes)) => bytes.to_vec(),
        (Reply::Array(items), _) => items.iter().map(flatten).collect::<Vec<_>>().join(&b' '),
        (Reply::Error(text), _) => text.clone().into(),
        _ => reply.text().unwrap_or_default().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_significant_difference_is_described() {
        let long = ["x".repeat(100) + "a", "x".repeat(100) + "b"];
        let cases = [
            ("string", "a", "b", Some(("the value", "\"a\"", "\"b\""))),
            (
                "string",
                &long[0],
                &long[1],
                Some(("the value from byte 90", "\"xxxxxxxxxxa\"", "\"xxxxxxxxxxb\"")),
            ),
            ("list", "a b", "b a", Some(("element 0", "\"a\"", "\"b\""))),
            ("set", "a b", "b a", None),
            ("set", "a b", "a b c", Some(("member c", "missing", "\"present\""))),
            ("hash", "f 1 g 2", "g 2 f 1", None),
            ("hash", "f 1 g 2", "f 2 g 1", Some(("field f", "\"1\"", "\"2\""))),
            ("zset", "a 0.10000000000000001", "a 0.1", None),
            ("zset", "1.0 5", "1 5", Some(("the score of 1.0", "\"5\"", "missing"))),
            (SUGGESTIONS_TYPE, "a 1 p b 1.0 q", "b 1 q a 1 p", None),
            (SUGGESTIONS_TYPE, "a 1 p", "a 1 q", Some(("the payload of a", "\"p\"", "\"q\""))),
            (JSON_TYPE, r#"{"a":1,"b":2}"#, r#"{"b":2,"a":1}"#, None),
            (
                JSON_TYPE,
                r#"{"a":[1,2]}"#,
                r#"{"a":[1,3]}"#,
                Some((r#"$["a"][1]"#, "\"2\"", "\"3\"")),
            ),
        ];
        for (type_name, source, cluster, expected) in cases {
            let [source, cluster] = [source, cluster].map(|text| match type_name {
                "string" | JSON_TYPE => Reply::Bulk(text.into()),
                _ => Reply::Array(text.split(' ').map(|it| Reply::Bulk(it.into())).collect()),
            });
            let expected =
                expected.map(|(label, source, cluster)| contrast(label, source, cluster));
            assert_eq!(describe(type_name, &source, &cluster), expected);
        }
    }
}
