//! The definition of an index: which keys it covers, and its schema.
//!
//! Source: <https://redis.io/docs/latest/commands/ft.create/>.

mod field;
mod synonyms;

use std::time::Duration;

use quoris_engine::DocumentRef;
use quoris_engine::meter::DOCUMENT_STEPS;
use quoris_resp::{excerpt, format_double};
use quoris_types::version;

use self::field::Grammar;
pub(crate) use self::field::{Field, FieldKind, Flag};
pub use self::synonyms::Synonyms;
use crate::aggregate::IndexFilter;
use crate::arguments::{Arguments, name_of};
use crate::error::{Result, invalid};
use crate::text::{Language, STOP_WORDS, fold_word, without_accents};
use crate::value::{DocumentMeter, Source, check_name};
use crate::vector::VectorSchema;

const FIELDS_MAX: usize = 1024;
/// The text fields up to which an index without `MAXTEXTFIELDS` can be altered.
const NARROW_TEXT_FIELDS_MAX: usize = 32;
/// The total length of a definition's arguments. Every node stores them.
const BYTES_MAX: usize = 256 << 10;

/// Options that only tune Redis's storage. They are reported, and have no effect.
const STORAGE_OPTIONS: &[&str] = &["NOFREQS", "NOFIELDS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS"];
const KEY_TYPES: &[(&str, KeyType)] = &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyType {
    Hash,
    Json,
}

impl KeyType {
    pub fn name(self) -> &'static str {
        name_of(KEY_TYPES, self)
    }
}

/// The validated arguments of `FT.CREATE`.
#[derive(Clone, Debug)]
pub struct Definition {
    name: Vec<u8>,
    prefixes: Vec<Vec<u8>>,
    idle_limit: Option<Duration>,
    pub(crate) key_type: KeyType,
    pub(crate) filter: Option<IndexFilter>,
    pub(crate) language: Language,
    pub(crate) language_field: Option<Source>,
    pub(crate) score: f64,
    pub(crate) score_field: Option<Source>,
    pub(crate) payload_field: Option<Source>,
    pub(crate) storage_options: Vec<&'static str>,
    /// In ascending order. `None` stands for the default list.
    pub(crate) stop_words: Option<Vec<String>>,
    pub(crate) fields: Vec<Field>,
    /// They are not among the arguments, and only queries use them.
    pub synonyms: Synonyms,
}

impl Definition {
    /// Parses the arguments of `FT.CREATE`, from the name of the index on.
    ///
    /// # Errors
    /// Fails for invalid arguments and for unsupported options.
    pub fn parse(arguments: &[impl AsRef<[u8]>]) -> Result<Self> {
        let arguments = bounded(arguments)?;
        let mut arguments = Arguments::new(&arguments);
        let name = arguments.value("FT.CREATE")?;
        check_name(name)?;
        let mut definition = Definition {
            name: name.to_vec(),
            prefixes: Vec::new(),
            idle_limit: None,
            key_type: KeyType::Hash,
            filter: None,
            language: Language::english(),
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            storage_options: Vec::new(),
            stop_words: None,
            fields: Vec::new(),
            synonyms: Synonyms::default(),
        };
        let filter = definition.parse_options(&mut arguments)?;
        definition.parse_fields(arguments)?;
        definition.filter = filter.map(|text| IndexFilter::parse(text, &definition)).transpose()?;
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition.checked()
    }

    /// Parses the arguments up to `SCHEMA`. Returns the text of `FILTER`, which needs the schema.
    fn parse_options<'a>(&mut self, arguments: &mut Arguments<'a>) -> Result<Option<&'a [u8]>> {
        let mut filter = None;
        let (mut language_field, mut score_field, mut payload_field) = (None, None, None);
        loop {
            let option = arguments.keyword().ok_or_else(|| invalid!("No schema found"))?;
            match option.as_str() {
                "SCHEMA" => break,
                "ON" => self.key_type = arguments.choice("ON", KEY_TYPES)?,
                "PREFIX" => {
                    self.prefixes.extend(arguments.list("PREFIX")?.iter().map(|it| it.to_vec()))
                }
                "LANGUAGE" => self.language = Language::parse(arguments.value(&option)?)?,
                "LANGUAGE_FIELD" => language_field = Some(arguments.value(&option)?),
                "SCORE_FIELD" => score_field = Some(arguments.value(&option)?),
                "PAYLOAD_FIELD" => payload_field = Some(arguments.value(&option)?),
                "SCORE" => {
                    self.score = arguments.number("SCORE")?;
                    if !(0.0..=1.0).contains(&self.score) {
                        return Err(invalid!("Invalid score"));
                    }
                }
                "STOPWORDS" => {
                    let words = arguments.list("STOPWORDS")?.iter().map(|word| fold_word(word));
                    let mut words: Vec<_> = words.collect();
                    words.sort_unstable();
                    words.dedup();
                    self.stop_words = Some(words);
                }
                "FILTER" => filter = Some(arguments.value(&option)?),
                // Every index is built from all keys, in the background, and lists its documents.
                "ASYNC" | "SKIPINITIALSCAN" => {}
                "INDEXALL" => arguments.choice(&option, &[("ENABLE", ()), ("DISABLE", ())])?,
                "TEMPORARY" => match u32::try_from(arguments.integer(&option)?) {
                    Ok(seconds @ 1..) => {
                        self.idle_limit = Some(Duration::from_secs(seconds.into()))
                    }
                    _ => {
                        return Err(invalid!(
                            "Bad arguments for TEMPORARY: Value is outside acceptable bounds"
                        ));
                    }
                },
                _ => match STORAGE_OPTIONS.iter().find(|name| **name == option) {
                    Some(name) if self.storage_options.contains(name) => {}
                    Some(name) => self.storage_options.push(name),
                    None => return Err(invalid!("Unknown argument `{option}`")),
                },
            }
        }
        let key_type = self.key_type;
        let source = |name: Option<&[u8]>| name.map(|it| Source::parse(key_type, it)).transpose();
        self.language_field = source(language_field)?;
        self.score_field = source(score_field)?;
        self.payload_field = source(payload_field)?;
        Ok(filter)
    }

    /// A schema that is valid in the original grammar keeps that meaning. If it is valid in neither,
    /// the error is that of the grammar which gets further.
    fn parse_fields(&mut self, arguments: Arguments<'_>) -> Result {
        if arguments.is_empty() {
            return Err(invalid!("Fields arguments are missing"));
        }
        let (existing, mut errors) = (self.fields.len(), Vec::new());
        for grammar in [Grammar::Original, Grammar::Extended] {
            let mut rest = arguments;
            let Err(error) = self.add_fields(grammar, &mut rest) else { return Ok(()) };
            errors.push((std::iter::from_fn(|| rest.next()).count(), error));
            self.fields.truncate(existing);
        }
        Err(errors.into_iter().min_by_key(|(unparsed, _)| *unparsed).expect("both have failed").1)
    }

    /// After an error, `rest` starts with the invalid field.
    fn add_fields(&mut self, grammar: Grammar, rest: &mut Arguments<'_>) -> Result {
        let mut arguments = *rest;
        while let Some(identifier) = arguments.next() {
            let field = Field::parse(self.key_type, identifier, grammar, &mut arguments)?;
            if self.field(&field.name).is_some() {
                return Err(invalid!("Duplicate field in schema - {}", excerpt(&field.name)));
            }
            if self.fields.len() == FIELDS_MAX {
                return Err(invalid!("Schema is limited to {FIELDS_MAX} fields"));
            }
            self.fields.push(field);
            *rest = arguments;
        }
        Ok(())
    }

    /// Ensures that the canonical arguments, which spell out defaults, can be parsed again.
    fn checked(self) -> Result<Self> {
        bounded(&self.to_arguments())?;
        Ok(self)
    }

    /// Returns the definition after `FT.ALTER`, whose arguments start with the name of the index. The
    /// caller builds a new [`Index`](crate::Index) for it.
    ///
    /// # Errors
    /// Fails like [`Definition::parse`].
    pub fn altered(&self, arguments: &[impl AsRef<[u8]>]) -> Result<Self> {
        let arguments = bounded(arguments)?;
        let mut arguments = Arguments::new(&arguments);
        arguments.value("FT.ALTER")?;
        arguments.accept("SKIPINITIALSCAN");
        if !arguments.accept("SCHEMA") {
            return Err(invalid!("ALTER must be followed by SCHEMA"));
        }
        if !arguments.accept("ADD") {
            return Err(invalid!("Unknown action passed to ALTER SCHEMA"));
        }
        let mut altered = self.clone();
        altered.parse_fields(arguments)?;
        let field_count = altered.fields.len();
        let filter = self.filter.as_ref().map(|filter| IndexFilter::parse(&filter.text, &altered));
        altered.filter = filter.transpose()?;
        let is_wide = |definition: &Definition| {
            definition.storage_options.contains(&"MAXTEXTFIELDS")
                || definition.text_fields().count() > NARROW_TEXT_FIELDS_MAX
        };
        if is_wide(&altered) && !is_wide(self) {
            return Err(invalid!(
                "Cannot add more fields. Declare index with wide fields to allow adding unlimited fields"
            ));
        }
        // The identifier of a new field can look like an option of the field before it.
        match Definition::parse(&altered.checked()?.to_arguments()) {
            Ok(parsed) if parsed.fields.len() == field_count => Ok(parsed),
            _ => Err(invalid!("The name of the first new field must not be that of an option")),
        }
    }

    /// Returns canonical arguments for `FT.CREATE`, from the name on. [`Definition::parse`] turns
    /// them into an equal definition.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        let mut out = vec![self.name.clone(), "ON".into(), self.key_type.name().into()];
        out.extend(["PREFIX".into(), self.prefixes.len().to_string().into()]);
        out.extend(self.prefixes.iter().cloned());
        out.extend(self.filter.iter().flat_map(|filter| ["FILTER".into(), filter.text.clone()]));
        out.extend(["LANGUAGE".into(), self.language.name().into()]);
        out.extend(["SCORE".into(), format_double(self.score).into()]);
        for (option, source) in self.special_fields() {
            out.extend([option.into(), source.identifier.clone()]);
        }
        if let Some(limit) = self.idle_limit {
            out.extend(["TEMPORARY".into(), limit.as_secs().to_string().into()]);
        }
        out.extend(self.storage_options.iter().map(|option| Vec::from(*option)));
        if let Some(words) = &self.stop_words {
            out.extend(["STOPWORDS".into(), words.len().to_string().into()]);
            out.extend(words.iter().map(|word| word.as_str().into()));
        }
        out.push("SCHEMA".into());
        self.fields.iter().for_each(|field| field.append_arguments(&mut out));
        out
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The prefixes of the covered keys. There is at least one, which may be empty.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    /// The time without use after which a `TEMPORARY` index is dropped.
    pub fn idle_limit(&self) -> Option<Duration> {
        self.idle_limit
    }

    /// Whether a covered key has the indexed type, and passes the `FILTER`.
    ///
    /// # Errors
    /// Fails if the filter exceeds its limits.
    pub fn accepts(&self, key: &[u8], document: DocumentRef<'_>) -> Result<bool> {
        self.accepts_with(key, document, &DocumentMeter::new(document))
    }

    pub(crate) fn accepts_with(
        &self,
        key: &[u8],
        document: DocumentRef<'_>,
        meter: &DocumentMeter,
    ) -> Result<bool> {
        let key_type = match document {
            DocumentRef::Hash(_) => KeyType::Hash,
            DocumentRef::Json(_) => KeyType::Json,
        };
        if key_type != self.key_type {
            return Ok(false);
        }
        self.filter.as_ref().map_or(Ok(true), |filter| filter.accepts(key, document, meter))
    }

    /// Checks a new definition. One that is already stored must be loaded regardless.
    ///
    /// # Errors
    /// Fails if compiling its regular expressions leaves too little work for any document.
    pub fn check_cost(&self) -> Result {
        let fields = self.fields.iter().map(|field| &field.source);
        let sources = fields.chain(self.special_fields().map(|(_, source)| source));
        let paths = sources.filter_map(|source| source.path.as_deref());
        if paths.map(|path| path.pattern_steps() as u64).sum::<u64>() > DOCUMENT_STEPS / 2 {
            return Err(invalid!(
                "The regular expressions in the paths of the index are too complex; simplify them, \
                 or use fewer"
            ));
        }
        Ok(())
    }

    /// The cluster version from which every node can parse [`Definition::to_arguments`].
    pub fn min_version(&self) -> u32 {
        let is_extended = self.idle_limit.is_some() || self.fields.iter().any(Field::is_extended);
        if is_extended { version::EXTENDED_SEARCH } else { self.language.min_version() }
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The attributes that describe a document itself, with their options.
    pub(crate) fn special_fields(&self) -> impl Iterator<Item = (&'static str, &Source)> {
        let fields = [
            ("LANGUAGE_FIELD", &self.language_field),
            ("SCORE_FIELD", &self.score_field),
            ("PAYLOAD_FIELD", &self.payload_field),
        ];
        fields.into_iter().filter_map(|(option, source)| Some((option, source.as_ref()?)))
    }

    /// Returns the position of the field that queries call `name`.
    pub(crate) fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Iterates over the positions and the weights of the text fields.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = (usize, f64)> {
        self.fields.iter().enumerate().filter_map(|(position, field)| match field.kind {
            FieldKind::Text { weight } => Some((position, weight)),
            _ => None,
        })
    }

    /// Iterates over the positions and the schemas of the vector fields.
    pub(crate) fn vector_fields(&self) -> impl Iterator<Item = (usize, VectorSchema)> {
        self.fields.iter().enumerate().filter_map(|(position, field)| match field.kind {
            FieldKind::Vector(schema) => Some((position, schema)),
            _ => None,
        })
    }

    /// Resolves a name in `RETURN` or `LOAD`: a field of the schema, any field of a hash, or a
    /// JSONPath. Returns `None` for a name that no document can have.
    pub(crate) fn source(&self, name: &[u8]) -> Result<Option<Source>> {
        match self.field(name) {
            Some(field) => Ok(Some(self.fields[field].source.clone())),
            None if self.key_type == KeyType::Json && !name.starts_with(b"$") => Ok(None),
            None => Source::parse(self.key_type, name).map(Some),
        }
    }

    /// Returns what a field that ignores accents indexes beside a folded word. Neither is a stop word.
    pub(crate) fn without_accents(&self, word: impl AsRef<[u8]>) -> Option<String> {
        let is_kept = |word: &[u8]| !word.is_empty() && !self.is_stop_word(word);
        let plain = without_accents(str::from_utf8(word.as_ref()).ok()?);
        plain.filter(|plain| is_kept(word.as_ref()) && is_kept(plain.as_bytes()))
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(words) => words.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
            None => STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
        }
    }
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.to_arguments() == other.to_arguments()
    }
}

impl Eq for Definition {}

fn bounded(arguments: &[impl AsRef<[u8]>]) -> Result<Vec<&[u8]>> {
    if arguments.iter().map(|argument| argument.as_ref().len() + 1).sum::<usize>() > BYTES_MAX {
        return Err(invalid!("An index definition must not exceed {BYTES_MAX} bytes"));
    }
    Ok(arguments.iter().map(AsRef::as_ref).collect())
}
