//! A field of a schema.

use quoris_resp::{excerpt, format_double};

use super::KeyType;
use crate::arguments::{Arguments, name_of};
use crate::error::{Result, invalid};
use crate::shape::{SYSTEMS, System};
use crate::value::{Source, check_name};
use crate::vector::VectorSchema;

/// Keeps weighted lengths far from overflow.
const WEIGHT_MAX: f64 = 1e6;
/// They all select the same [algorithm](crate::phonetic).
const PHONETIC_MATCHERS: &[&str] = &["dm:en", "dm:fr", "dm:pt", "dm:es"];

#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub source: Source,
    /// The name in queries.
    pub name: Vec<u8>,
    pub kind: FieldKind,
    /// The matcher of a text field with `PHONETIC`.
    pub phonetic: Option<&'static str>,
    /// One bit for each [`Flag`].
    flags: u16,
}

#[derive(Clone, Debug)]
pub(crate) enum FieldKind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Shape(System),
    Vector(VectorSchema),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    /// Any field can be sorted. This flag only makes the order ignore case.
    Sortable,
    /// Sorting respects case despite [`Flag::Sortable`].
    Unnormalized,
    NoStem,
    /// Not in Redis.
    IgnoreAccents,
    NoIndex,
    /// Has no effect.
    WithSuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// The flags in the order of `FT.INFO`, each with the types that accept it.
const FLAGS: &[(&str, Flag, &[&str])] = &[
    ("CASESENSITIVE", Flag::CaseSensitive, &["TAG"]),
    ("SORTABLE", Flag::Sortable, &["TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE"]),
    ("UNF", Flag::Unnormalized, &["TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE"]),
    ("NOSTEM", Flag::NoStem, &["TEXT"]),
    ("IGNOREACCENTS", Flag::IgnoreAccents, &["TEXT"]),
    ("NOINDEX", Flag::NoIndex, &["TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE"]),
    ("WITHSUFFIXTRIE", Flag::WithSuffixTrie, &["TEXT", "TAG"]),
    ("INDEXEMPTY", Flag::IndexEmpty, &["TEXT", "TAG"]),
    ("INDEXMISSING", Flag::IndexMissing, &["TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE", "VECTOR"]),
];

/// The options that a schema is parsed with. Nothing marks the end of a field, so a new option takes
/// a word that stored definitions may use as the identifier of the next field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grammar {
    /// Without the [`ADDED_FLAGS`].
    Original,
    Extended,
}

/// The flags whose names an earlier release has accepted as identifiers in the same place. All are
/// for text fields, and are stored before `WEIGHT`, where the original grammar rejects them.
const ADDED_FLAGS: &[&str] = &["IGNOREACCENTS"];

impl FieldKind {
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Shape(_) => "GEOSHAPE",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    /// Parses the arguments that follow a field's identifier.
    pub(super) fn parse(
        key_type: KeyType,
        identifier: &[u8],
        grammar: Grammar,
        arguments: &mut Arguments<'_>,
    ) -> Result<Self> {
        let source = Source::parse(key_type, identifier)?;
        let name = if arguments.accept("AS") { arguments.value("AS")? } else { identifier };
        check_name(name)?;
        let kind = match arguments.keyword().as_deref() {
            Some("TEXT") => FieldKind::Text { weight: 1.0 },
            Some("TAG") => {
                FieldKind::Tag { separator: (key_type == KeyType::Hash).then_some(b',') }
            }
            Some("NUMERIC") => FieldKind::Numeric,
            Some("GEO") => FieldKind::Geo,
            Some("VECTOR") => FieldKind::Vector(VectorSchema::parse(arguments)?),
            Some("GEOSHAPE") => {
                let system = SYSTEMS.iter().find(|(name, _)| arguments.accept(name));
                FieldKind::Shape(system.map_or(System::Spherical, |(_, system)| *system))
            }
            Some(_) => return Err(invalid!("Invalid field type for field `{}`", excerpt(name))),
            None => return Err(invalid!("Field `{}` does not have a type", excerpt(name))),
        };
        let mut field = Field { source, name: name.to_vec(), kind, phonetic: None, flags: 0 };
        while field.parse_option(grammar, arguments)? {}

        let keeps_case = key_type == KeyType::Json
            || field.has(Flag::CaseSensitive)
            || matches!(field.kind, FieldKind::Numeric);
        if field.has(Flag::Sortable) && keeps_case {
            field.flags |= 1 << Flag::Unnormalized as u8;
        }
        if field.has(Flag::NoIndex) && field.has(Flag::IndexMissing) {
            return Err(invalid!(
                "Field `{}` cannot be defined with both `NOINDEX` and `INDEXMISSING`",
                excerpt(name)
            ));
        }
        Ok(field)
    }

    /// Returns false if the next argument is not an option of this field.
    fn parse_option(&mut self, grammar: Grammar, arguments: &mut Arguments<'_>) -> Result<bool> {
        let type_name = self.kind.name();
        let is_known = |name| grammar == Grammar::Extended || !ADDED_FLAGS.contains(&name);
        let mut flags = FLAGS.iter().filter(|row| row.2.contains(&type_name) && is_known(row.0));
        if let Some((_, flag, _)) = flags.find(|row| arguments.accept(row.0)) {
            self.flags |= 1 << *flag as u8;
            return Ok(true);
        }
        match &mut self.kind {
            FieldKind::Text { weight } if arguments.accept("WEIGHT") => {
                *weight = arguments.number("weight")?;
                if !(0.0..=WEIGHT_MAX).contains(weight) {
                    return Err(invalid!(
                        "Bad arguments for weight: Value is outside acceptable bounds"
                    ));
                }
            }
            FieldKind::Text { .. } if arguments.accept("PHONETIC") => {
                let name =
                    arguments.next().ok_or_else(|| invalid!("PHONETIC requires an argument"))?;
                self.phonetic = PHONETIC_MATCHERS.iter().copied().find(|it| it.as_bytes() == name);
                if self.phonetic.is_none() {
                    return Err(invalid!(
                        "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: \
                         double metaphone (dm). Supported languages: English (en), French (fr), \
                         Portuguese (pt) and Spanish (es)"
                    ));
                }
            }
            FieldKind::Tag { separator } if arguments.accept("SEPARATOR") => {
                let text = arguments.value("SEPARATOR")?;
                let [byte] = text else {
                    return Err(invalid!(
                        "Tag separator must be a single character. Got `{}`",
                        excerpt(text)
                    ));
                };
                *separator = Some(*byte);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags & (1 << flag as u8) != 0
    }

    /// Whether it needs the cluster version `EXTENDED_SEARCH`.
    pub(super) fn is_extended(&self) -> bool {
        match self.kind {
            FieldKind::Shape(_) => true,
            FieldKind::Vector(schema) => schema.vamana.is_some(),
            _ => self.has(Flag::IgnoreAccents) || self.phonetic.is_some(),
        }
    }

    /// Whether segments tell the documents apart by their stored strings in this field.
    pub fn has_fingerprints(&self) -> bool {
        match self.kind {
            FieldKind::Tag { .. } => true,
            FieldKind::Text { .. } => self.has(Flag::Sortable),
            _ => false,
        }
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAGS.iter().filter(|row| self.has(row.1)).map(|row| row.0)
    }

    pub(super) fn append_arguments(&self, out: &mut Vec<Vec<u8>>) {
        out.push(self.source.identifier.clone());
        if self.name != self.source.identifier {
            out.extend(["AS".into(), self.name.clone()]);
        }
        out.push(self.kind.name().into());
        let (added, mut flags): (Vec<_>, Vec<_>) =
            self.flag_names().partition(|flag| ADDED_FLAGS.contains(flag));
        out.extend(added.into_iter().map(Vec::from));
        match &self.kind {
            FieldKind::Text { weight } => {
                out.extend(["WEIGHT".into(), format_double(*weight).into()])
            }
            FieldKind::Tag { separator: Some(byte) } => {
                out.extend(["SEPARATOR".into(), vec![*byte]])
            }
            FieldKind::Shape(system) => out.push(name_of(SYSTEMS, *system).into()),
            FieldKind::Vector(schema) => schema.append_arguments(out),
            _ => {}
        }
        out.extend(self.phonetic.into_iter().flat_map(|name| ["PHONETIC", name].map(Vec::from)));
        // Redis accepts these flags only after the others.
        flags.sort_by_key(|flag| ["SORTABLE", "UNF", "NOINDEX"].contains(flag));
        out.extend(flags.into_iter().map(Vec::from));
    }
}
