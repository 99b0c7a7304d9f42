//! Turns a RESP2 reply to `FT.INFO` back into the arguments of `FT.CREATE`.
//!
//! Every reported option is either passed on, so that the target decides whether it supports it, or
//! makes the conversion fail. Redis does not report all options: see [`UNREPORTED`].

use quoris_resp::Reply;

use super::Arguments;
use crate::connect::ReplyExt as _;

/// The options that Redis's reply can lack although the index has them.
pub const UNREPORTED: &str = "PHONETIC, TEMPORARY, EF_RUNTIME and EPSILON";

/// The options of a field that have no value in Redis.
pub const FLAGS: [&str; 8] = [
    "CASESENSITIVE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "NOINDEX",
    "NOSTEM",
    "SORTABLE",
    "UNF",
    "WITHSUFFIXTRIE",
];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InfoError {
    #[error("FT.INFO does not report its {0}")]
    Missing(&'static str),
    #[error("FT.INFO reports the unknown option {0}")]
    Unknown(String),
}

/// Returns the arguments that follow the name of the index.
pub fn to_arguments(info: &Reply) -> Result<Arguments, InfoError> {
    let list = |name| info.field(name).map(Reply::items).ok_or(InfoError::Missing(name));
    let mut out = Arguments::new();
    for pair in list("index_definition")?.chunks(2) {
        let [name, value] = pair else { return Err(InfoError::Missing("index_definition")) };
        let name = name.text().unwrap_or_default();
        let option = match name.as_str() {
            "prefixes" => {
                push_list(&mut out, "PREFIX", value.items());
                continue;
            }
            "indexes_all" if value.as_str() == Some("false") => continue,
            "key_type" => "ON",
            "filter" => "FILTER",
            "default_language" => "LANGUAGE",
            "language_field" => "LANGUAGE_FIELD",
            "default_score" => "SCORE",
            "score_field" => "SCORE_FIELD",
            "payload_field" => "PAYLOAD_FIELD",
            "temporary" => "TEMPORARY",
            _ => return Err(InfoError::Unknown(name)),
        };
        out.extend([option.into(), bytes(value)]);
    }
    out.extend(list("index_options")?.iter().map(bytes));
    if let Ok(words) = list("stopwords_list") {
        push_list(&mut out, "STOPWORDS", words);
    }
    out.push("SCHEMA".into());
    list("attributes")?.iter().try_for_each(|field| push_field(&mut out, field))?;
    Ok(out)
}

fn push_field(out: &mut Arguments, field: &Reply) -> Result<(), InfoError> {
    let value_of = |name| field.field(name).map(bytes).ok_or(InfoError::Missing(name));
    let kind = value_of("type")?;
    let is_vector = kind == b"VECTOR";
    out.extend([value_of("identifier")?, "AS".into(), value_of("attribute")?, kind]);
    let (mut options, mut flags, mut items) = (Vec::new(), Vec::new(), field.items().iter());
    while let Some(name) = items.next() {
        let name = name.text().unwrap_or_default().to_ascii_uppercase();
        if FLAGS.contains(&name.as_str()) {
            flags.push(name.into_bytes());
            continue;
        } else if name == "IGNOREACCENTS" {
            // Only before `WEIGHT` can it not be taken for the name of a field.
            options.insert(0, name.into_bytes());
            continue;
        }
        let Some(value) = items.next().map(bytes) else { return Err(InfoError::Unknown(name)) };
        match name.as_str() {
            "IDENTIFIER" | "ATTRIBUTE" | "TYPE" | "ALGORITHM" => {}
            // The default of a JSON index.
            "SEPARATOR" if value.is_empty() => {}
            "COORD_SYSTEM" => options.push(value),
            "DATA_TYPE" => options.extend(["TYPE".into(), value]),
            _ if is_vector || ["WEIGHT", "SEPARATOR", "PHONETIC"].contains(&name.as_str()) => {
                options.extend([name.into_bytes(), value]);
            }
            _ => return Err(InfoError::Unknown(name)),
        }
    }
    if is_vector {
        let algorithm = value_of("algorithm").or(Err(InfoError::Missing("vector parameters")))?;
        out.extend([algorithm, options.len().to_string().into()]);
    }
    out.extend(options.into_iter().chain(flags));
    Ok(())
}

fn push_list(out: &mut Arguments, option: &str, items: &[Reply]) {
    out.extend([option.into(), items.len().to_string().into()]);
    out.extend(items.iter().map(bytes));
}

fn bytes(reply: &Reply) -> Vec<u8> {
    reply.as_bytes().map_or_else(|| reply.text().unwrap_or_default().into(), <[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn reply(value: &Value) -> Reply {
        match value {
            Value::Array(items) => Reply::Array(items.iter().map(reply).collect()),
            Value::String(text) => Reply::Simple(text.clone()),
            _ => Reply::Integer(value.as_i64().unwrap()),
        }
    }

    /// Converts an index with one field, whose entries from its type on are `field`.
    fn convert(definition: &Value, field: &Value) -> String {
        let start = ["identifier", "$.a", "attribute", "a", "type"].map(Value::from);
        let field = [&start[..], field.as_array().unwrap()].concat();
        let info =
            json!(["index_options", [], "index_definition", definition, "attributes", [field]]);
        to_text(&info)
    }

    fn to_text(info: &Value) -> String {
        match to_arguments(&reply(info)) {
            Ok(arguments) => String::from_utf8(arguments.join(&b' ')).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn index_options_are_converted() {
        #[rustfmt::skip]
        let info = json!([
            "index_name", "i",
            "index_options", ["NOFREQS"],
            "index_definition", [
                "key_type", "HASH", "prefixes", ["a:", "b:"], "filter", "@n>1",
                "default_language", "german", "language_field", "l", "default_score", "0.5",
                "score_field", "s", "payload_field", "p", "indexes_all", "false", "temporary", 60
            ],
            "attributes", [["identifier", "type", "attribute", "n", "type", "NUMERIC"]],
            "num_docs", 3,
            "stopwords_list", []
        ]);
        assert_eq!(
            to_text(&info),
            "ON HASH PREFIX 2 a: b: FILTER @n>1 LANGUAGE german LANGUAGE_FIELD l SCORE 0.5 \
             SCORE_FIELD s PAYLOAD_FIELD p TEMPORARY 60 NOFREQS STOPWORDS 0 SCHEMA type AS n NUMERIC"
        );
    }

    #[test]
    fn fields_are_converted() {
        #[rustfmt::skip]
        let cases = [
            (json!(["TEXT", "WEIGHT", "2", "SORTABLE", "NOSTEM"]), "TEXT WEIGHT 2 SORTABLE NOSTEM"),
            (json!(["TEXT", "WEIGHT", "1", "IGNOREACCENTS"]), "TEXT IGNOREACCENTS WEIGHT 1"),
            (json!(["TEXT", "WEIGHT", "1", "PHONETIC", "dm:fr"]), "TEXT WEIGHT 1 PHONETIC dm:fr"),
            (json!(["TAG", "SEPARATOR", ";", "CASESENSITIVE"]), "TAG SEPARATOR ; CASESENSITIVE"),
            (json!(["TAG", "SEPARATOR", "", "INDEXEMPTY"]), "TAG INDEXEMPTY"),
            (json!(["GEOSHAPE", "coord_system", "FLAT"]), "GEOSHAPE FLAT"),
            (
                json!([
                    "VECTOR", "algorithm", "HNSW", "data_type", "FLOAT32", "dim", 2,
                    "distance_metric", "COSINE", "M", 16, "ef_construction", 200, "INDEXMISSING"
                ]),
                "VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 16 \
                 EF_CONSTRUCTION 200 INDEXMISSING",
            ),
        ];
        for (field, expected) in cases {
            assert_eq!(convert(&json!([]), &field), format!("SCHEMA $.a AS a {expected}"));
        }
    }

    #[test]
    fn unknown_or_missing_options_are_not_guessed() {
        for (definition, field, expected) in [
            (json!(["indexes_all", "true"]), json!(["GEO"]), "unknown option indexes_all"),
            (json!([]), json!(["TEXT", "NEW"]), "unknown option NEW"),
            (json!([]), json!(["TEXT", "NEW", "NOSTEM"]), "unknown option NEW"),
            (json!([]), json!(["VECTOR"]), "does not report its vector parameters"),
        ] {
            let text = convert(&definition, &field);
            assert!(text.ends_with(expected), "{text}");
        }
        assert_eq!(to_text(&json!([])), "FT.INFO does not report its index_definition");
    }
}
