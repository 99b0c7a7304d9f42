//! Loads the configuration from a file, environment variables and command-line flags.
//!
//! A file has one directive per line: a name and arguments, quoted as in `redis-cli`. Lines that
//! start with `#` are comments. `include` reads another file at that position and accepts a glob
//! pattern in the last path component.
//!
//! Later lines override earlier ones, and flags override files. There are two exceptions: `save`
//! lines accumulate, and a `client-output-buffer-limit` line changes only the classes that it
//! names.

use std::fs;
use std::path::{Path, PathBuf};

use quoris_resp::split_words;

use super::directive::{Effect, Kind};
use super::error::{ConfigError, Place};
use super::table::{self, DIRECTIVES};
use super::{Config, Value, get, secrets, suggest};

/// Maximum nesting depth of `include`.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Prefix of the environment variables that set directives. Plain `QUORIS_` would clash with the
/// variables of `cluster-cli`, and with `QUORIS_PORT` and others that Kubernetes defines for a
/// service named `quoris`.
const VARIABLE_PREFIX: &str = "QUORIS_CONF_";

/// A directive from the command line (`--name arg ...`) or from an environment variable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flag {
    /// The name, without the dashes.
    pub name: String,
    pub words: Vec<String>,
    pub(super) place: Place,
}

impl Config {
    /// Loads `file`, if given, and then applies `flags`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or a directive is unknown or invalid. The [`ConfigError`]
    /// includes the location.
    pub fn load(file: Option<&Path>, flags: &[Flag]) -> Result<Config, ConfigError> {
        let mut loader = Loader::new();
        if let Some(file) = file {
            loader.read_file(file, 0)?;
            loader.config.file = Some(absolute(file)?);
        }
        loader.begun.fill(false);
        for flag in flags {
            let words: Vec<&str> = flag.words.iter().map(String::as_str).collect();
            if !loader.config.add_line(&flag.name, &words, &flag.place)? {
                loader.directive(&flag.name, &words, &flag.place)?;
            }
        }
        loader.finish()
    }

    /// Builds a configuration from command-line arguments such as `["--port", "7000"]`.
    ///
    /// # Errors
    /// See [`Config::load`].
    pub fn from_flags(arguments: &[&str]) -> Result<Config, ConfigError> {
        Config::load(None, &flags(arguments.iter().copied())?)
    }
}

/// Groups command-line arguments into flags.
///
/// An argument that starts with `--` begins a new flag unless the previous flag has no value yet,
/// so a password may start with `--`.
///
/// # Errors
/// Fails if the first argument is not a flag.
pub fn flags<'a>(arguments: impl Iterator<Item = &'a str>) -> Result<Vec<Flag>, ConfigError> {
    let mut flags: Vec<Flag> = Vec::new();
    for argument in arguments {
        let is_named = |flag: &Flag| !flag.words.is_empty();
        match argument.strip_prefix("--") {
            Some(name) if !name.is_empty() && flags.last().is_none_or(is_named) => {
                flags.push(Flag { name: name.into(), words: Vec::new(), place: Place::Flags });
            }
            _ => match flags.last_mut() {
                Some(flag) => flag.words.push(argument.into()),
                None => return Err(ConfigError::stray(argument)),
            },
        }
    }
    Ok(flags)
}

/// Converts `QUORIS_CONF_*` environment variables to flags. For example,
/// `QUORIS_CONF_MAXMEMORY_POLICY` sets `maxmemory-policy`.
///
/// The value is used verbatim unless the directive takes several arguments, in which case it is
/// split like a line of the file.
///
/// # Errors
/// Fails if a multi-argument value has unbalanced quotes.
pub fn flags_of_environment(variables: &[(String, String)]) -> Result<Vec<Flag>, ConfigError> {
    let mut flags = Vec::new();
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(VARIABLE_PREFIX) else { continue };
        let name = name.to_ascii_lowercase().replace('_', "-");
        let place = Place::Environment(variable.clone());
        let has_many = table::lookup(&name).is_none_or(|directive| directive.kind.takes_many());
        let words =
            if has_many && !value.is_empty() { words(value) } else { Some(vec![value.clone()]) };
        let Some(words) = words else { return fail(place, "unbalanced quotes") };
        flags.push(Flag { name, words, place });
    }
    Ok(flags)
}

struct Loader {
    config: Config,
    /// Per directive: whether the current source (files or flags) has set it. Accumulating
    /// directives append only within one source.
    begun: Vec<bool>,
    /// Where each directive was last set.
    places: Vec<Option<Place>>,
}

impl Loader {
    fn new() -> Self {
        Loader {
            config: Config::default(),
            begun: vec![false; DIRECTIVES.len()],
            places: vec![None; DIRECTIVES.len()],
        }
    }

    fn read_file(&mut self, path: &Path, depth: usize) -> Result<(), ConfigError> {
        let at = |line| Place::File(path.to_path_buf(), line);
        if depth > INCLUDE_DEPTH_MAX {
            return fail(at(0), "includes are nested too deeply");
        }
        let text = fs::read_to_string(path)
            .or_else(|error| fail(at(0), format!("cannot read the configuration: {error}")))?;
        for (index, line) in text.lines().enumerate() {
            let line = line.trim_matches([' ', '\t', '\r', '\n']);
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let place = at(index + 1);
            let Some(words) = words(line) else {
                return fail(place, "unbalanced quotes");
            };
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let Some((name, words)) = words.split_first() else { continue };
            if name.eq_ignore_ascii_case("include") {
                self.include(words, &place, depth)?;
            } else if !self.config.add_line(name, words, &place)? {
                let index = self.directive(name, words, &place)?;
                self.config.included[index] = depth > 0;
            }
        }
        Ok(())
    }

    fn include(&mut self, words: &[&str], place: &Place, depth: usize) -> Result<(), ConfigError> {
        let [pattern] = words else {
            return fail(place.clone(), "include: wrong number of arguments");
        };
        if !pattern.contains(['*', '?', '[']) {
            return self.read_file(Path::new(pattern), depth + 1);
        }
        // A pattern without matches is not an error, so a `conf.d` directory may be empty.
        matching_files(Path::new(pattern))
            .iter()
            .try_for_each(|path| self.read_file(path, depth + 1))
    }

    /// Sets one directive and returns its index in the table.
    fn directive(
        &mut self,
        name: &str,
        words: &[&str],
        place: &Place,
    ) -> Result<usize, ConfigError> {
        let Some(index) = table::find(name) else {
            return fail(place.clone(), unknown(name));
        };
        let directive = &DIRECTIVES[index];
        let current = &self.config.values[index];
        let accumulates = matches!(directive.kind, Kind::Words { accumulates: true, .. });
        let value = match (current, accumulates && self.begun[index] && words != [""]) {
            (Value::Words(earlier), true) => {
                let words: Vec<&str> =
                    earlier.iter().map(String::as_str).chain(words.iter().copied()).collect();
                directive.parse(&words, current)
            }
            _ => directive.parse(words, current),
        };
        let value = value.or_else(|problem| {
            let comment = words.iter().skip(1).any(|word| word.starts_with('#'));
            let hint = if comment { "; comments must be on their own line" } else { "" };
            fail(place.clone(), format!("{}: {problem}{hint}", directive.name))
        })?;
        self.config.values[index] = value;
        self.begun[index] = true;
        self.config.given[index] = true;
        self.places[index] = Some(place.clone());
        Ok(index)
    }

    /// Sets each secret directive whose `-file` directive is given.
    fn read_secret_files(&mut self) -> Result<(), ConfigError> {
        for (secret, file) in secrets::FROM_FILE {
            let (Some(place), Some(path)) = (&self.places[file], self.config.secret_file(secret))
            else {
                continue;
            };
            let (name, file_name) = (DIRECTIVES[secret].name, DIRECTIVES[file].name);
            if self.config.values[secret] != DIRECTIVES[secret].default_value() {
                return fail(place.clone(), format!("{file_name}: {name} is also set; remove one"));
            }
            let password = secrets::read_password(path).or_else(|error| {
                fail(place.clone(), format!("{file_name} {}: {error}", path.display()))
            })?;
            self.config.values[secret] = Value::Text(password);
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Config, ConfigError> {
        self.read_secret_files()?;
        for (index, place) in self.places.iter().enumerate() {
            let directive = &DIRECTIVES[index];
            let is_default = self.config.values[index] == directive.default_value();
            if let (Some(place), Effect::Ignored(why), false) =
                (place, directive.effect, is_default)
            {
                let notice = format!("{place}: {} has no effect: {why}", directive.name);
                self.config.notices.push(notice);
            }
        }
        self.config.notices.extend(self.config.durability_warning());
        let directory = self.config.dir().to_path_buf();
        self.config.set_directory(&absolute(&directory)?);
        Ok(self.config)
    }
}

/// Splits a line into arguments. Returns `None` if a quote is unbalanced or an argument is not
/// UTF-8.
pub(super) fn words(line: &str) -> Option<Vec<String>> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    split_words(line.as_bytes(), &mut spans, &mut bytes).ok()?;
    spans.iter().map(|span| String::from_utf8(span.of(&bytes).to_vec()).ok()).collect()
}

fn unknown(name: &str) -> String {
    let why = match name.to_ascii_lowercase().as_str() {
        "loadmodule" => "Quoris has no module API",
        "sentinel" => "shards elect their leaders with Raft",
        _ => match suggest::nearest(name) {
            Some(known) => return format!("unknown directive '{name}', did you mean '{known}'?"),
            None => return format!("unknown directive '{name}', see --help for the list of directives"),
        },
    };
    format!("{name} is not supported: {why}")
}

/// Returns the files that match the last component of `pattern`, sorted by name.
fn matching_files(pattern: &Path) -> Vec<PathBuf> {
    let directory = match pattern.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries
        .flatten()
        .filter(|entry| get::matches(&name, &entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .filter(|path| path.is_file())
        .collect();
    files.sort();
    files
}

fn absolute(path: &Path) -> Result<PathBuf, ConfigError> {
    std::path::absolute(path)
        .or_else(|error| fail(Place::File(path.into(), 0), format!("cannot resolve absolute path: {error}")))
}

pub(super) fn fail<T>(place: Place, problem: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError { place, problem: problem.into() })
}
