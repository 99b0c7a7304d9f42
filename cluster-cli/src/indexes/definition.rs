//! Compares and rewrites the arguments of `FT.CREATE`, as Quoris lists them or as they are
//! reconstructed from `FT.INFO`. Both spell keywords in upper case, but differ in the order of
//! options and in the defaults that they state.

use std::{collections::BTreeMap, ops::Range};

use super::{Arguments, info::FLAGS};

/// The options before `SCHEMA` that have one value.
const VALUED_OPTIONS: [&str; 7] =
    ["ON", "FILTER", "LANGUAGE", "LANGUAGE_FIELD", "SCORE", "SCORE_FIELD", "PAYLOAD_FIELD"];

/// The normalized values of each option.
type Options = BTreeMap<Vec<u8>, Arguments>;

struct Field<'a> {
    arguments: &'a [Vec<u8>],
    options: Options,
}

pub struct Definition<'a> {
    arguments: &'a [Vec<u8>],
    /// The positions of the prefixes in `arguments`.
    prefixes: Range<usize>,
    options: Options,
    fields: Vec<Field<'a>>,
}

impl<'a> Definition<'a> {
    /// Returns `None` if an argument is missing.
    pub fn parse(arguments: &'a [Vec<u8>]) -> Option<Self> {
        let (mut rest, mut prefixes) = (arguments, 0..0);
        let mut options = Options::from([
            ("LANGUAGE".into(), vec!["english".into()]),
            ("SCORE".into(), vec!["1".into()]),
        ]);
        loop {
            let name = rest.split_off_first()?;
            let mut values = match &name[..] {
                b"SCHEMA" => break,
                // Redis's `FT.INFO` does not report it.
                b"TEMPORARY" => {
                    rest.split_off_first()?;
                    continue;
                }
                b"PREFIX" | b"STOPWORDS" => take_list(&mut rest)?.to_vec(),
                b"SCORE" => vec![number(rest.split_off_first()?)?],
                _ if is_one_of(name, &VALUED_OPTIONS) => vec![rest.split_off_first()?.clone()],
                _ => Vec::new(),
            };
            if name == b"PREFIX" {
                let end = arguments.len() - rest.len();
                prefixes = end - values.len()..end;
            }
            values.sort_unstable();
            options.insert(name.clone(), values);
        }
        if options.contains_key(&b"NOOFFSETS"[..]) {
            options.insert("NOHL".into(), Vec::new());
        }
        let is_json = options.get(&b"ON"[..]).is_some_and(|values| values[0] == b"JSON");
        let mut fields = Vec::new();
        while !rest.is_empty() {
            fields.push(Field::parse(&mut rest, is_json)?);
        }
        Some(Definition { arguments, prefixes, options, fields })
    }

    /// The arguments of `FT.ALTER … SCHEMA ADD` that make this index equal to `wanted`, as far as
    /// `FT.INFO` tells. They are empty if it is equal already. `None` if adding fields is not enough.
    pub fn fields_to_add(&self, wanted: &Definition<'_>) -> Option<Arguments> {
        let has = |definition: &Definition<'_>, field: &Field<'_>| {
            definition.fields.iter().any(|other| other.options == field.options)
        };
        let is_subset =
            self.options == wanted.options && self.fields.iter().all(|field| has(wanted, field));
        let missing = wanted.fields.iter().filter(|field| !has(self, field));
        is_subset.then(|| missing.flat_map(|field| field.arguments.to_vec()).collect())
    }

    /// The arguments with each prefix replaced, or `None` if `map` returns that.
    pub fn map_prefixes(&self, map: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Arguments> {
        let mut arguments = self.arguments.to_vec();
        for prefix in &mut arguments[self.prefixes.clone()] {
            *prefix = map(prefix)?;
        }
        Some(arguments)
    }
}

impl<'a> Field<'a> {
    fn parse(rest: &mut &'a [Vec<u8>], is_json: bool) -> Option<Self> {
        let (start, mut options) = (*rest, Options::new());
        let identifier = rest.split_off_first()?;
        let name = if rest.first()? == b"AS" { &rest.split_off(..2)?[1] } else { identifier };
        let kind = rest.split_off_first()?;
        if kind == b"VECTOR" {
            options.insert(rest.split_off_first()?.clone(), Vec::new());
            for [parameter, value] in take_list(rest)?.as_chunks::<2>().0 {
                // `FT.INFO` may not report these.
                if !is_one_of(parameter, &["EF_RUNTIME", "EPSILON"]) {
                    options.insert(parameter.clone(), vec![value.clone()]);
                }
            }
        }
        while let Some(option) = rest.first() {
            let values = match (&kind[..], &option[..]) {
                (b"TEXT", b"WEIGHT") => vec![number(rest.get(1)?)?],
                // Elsewhere, it is the name of the next field.
                (b"TEXT", b"IGNOREACCENTS") if rest.get(1)? == b"WEIGHT" => Vec::new(),
                // Redis's `FT.INFO` does not report it.
                (b"TEXT", b"PHONETIC") => {
                    rest.split_off(..2)?;
                    continue;
                }
                (b"TAG", b"SEPARATOR") => vec![rest.get(1)?.clone()],
                (b"GEOSHAPE", b"FLAT" | b"SPHERICAL") if options.is_empty() => Vec::new(),
                _ if is_one_of(option, &FLAGS) => Vec::new(),
                _ => break,
            };
            *rest = &rest[1 + values.len()..];
            options.insert(option.clone(), values);
        }
        // `SORTABLE` implies `UNF` for these, which not every release reports.
        if is_json || kind == b"NUMERIC" || options.contains_key(&b"CASESENSITIVE"[..]) {
            options.remove(&b"UNF"[..]);
        }
        options.insert("AS".into(), vec![identifier.clone(), name.clone(), kind.clone()]);
        Some(Field { arguments: &start[..start.len() - rest.len()], options })
    }
}

/// Takes a count and that many arguments.
fn take_list<'a>(rest: &mut &'a [Vec<u8>]) -> Option<&'a [Vec<u8>]> {
    let count: usize = str::from_utf8(rest.split_off_first()?).ok()?.parse().ok()?;
    rest.split_off(..count)
}

/// Redis stores scores and weights with single precision.
fn number(text: &[u8]) -> Option<Vec<u8>> {
    Some(str::from_utf8(text).ok()?.parse::<f32>().ok()?.to_string().into())
}

fn is_one_of(argument: &[u8], keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| keyword.as_bytes() == argument)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> Arguments {
        text.split(' ').map(Vec::from).collect()
    }

    #[test]
    fn spelling_is_ignored_and_only_fields_are_added() {
        let existing = split(
            "ON HASH PREFIX 2 b: a: SCORE 0.10000000149011612 SCHEMA t AS t TEXT WEIGHT 1 SORTABLE \
             NOSTEM v AS v VECTOR HNSW 4 DIM 2 M 16",
        );
        let canonical = "ON HASH PREFIX 2 a: b: LANGUAGE english SCORE 0.1 SCHEMA t TEXT WEIGHT 1 \
                         NOSTEM SORTABLE v VECTOR HNSW 8 DIM 2 M 16 EF_RUNTIME 10 EPSILON 0.01";
        for (wanted, expected) in [
            (canonical.to_owned(), Some("")),
            (format!("{canonical} p AS q NUMERIC SORTABLE"), Some("p AS q NUMERIC SORTABLE")),
            (canonical.replace("SCHEMA", "TEMPORARY 60 SCHEMA"), Some("")),
            (canonical.replace(" v ", " IGNOREACCENTS GEO v "), Some("IGNOREACCENTS GEO")),
            (canonical.replace("WEIGHT", "IGNOREACCENTS WEIGHT"), None),
            (canonical.replace("NOSTEM", "PHONETIC dm:en NOSTEM"), Some("")),
            (format!("{canonical} s GEOSHAPE FLAT FLAT GEO"), Some("s GEOSHAPE FLAT FLAT GEO")),
            (canonical.replace("english", "german"), None),
            (canonical.replace("a:", "c:"), None),
            (canonical.replace("WEIGHT 1", "WEIGHT 2"), None),
            (canonical.replace("DIM 2", "DIM 3"), None),
            (canonical.replace("t TEXT WEIGHT 1 NOSTEM SORTABLE ", ""), None),
        ] {
            let arguments = split(&wanted);
            let [existing, parsed] =
                [&existing, &arguments].map(|it| Definition::parse(it).unwrap());
            let added = existing.fields_to_add(&parsed).map(|arguments| arguments.join(&b' '));
            assert_eq!(added.as_deref(), expected.map(str::as_bytes), "{wanted}");
        }
    }
}
