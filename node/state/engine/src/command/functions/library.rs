//! A function library: its shebang line and the functions that it registers.
//!
//! Source: <https://redis.io/docs/latest/develop/programmability/functions-intro/>.

use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;

use super::LibraryLoader;
use crate::command::Args;
use crate::command::options::Keyword;
use crate::command::scripting::{RegisteredFunction, Script, ScriptFlags, ScriptKind, Sha};
use crate::error::{CommandError, Result};

const NO_METADATA: CommandError = CommandError::fixed("ERR Missing library metadata");
const BAD_METADATA: CommandError = CommandError::fixed("ERR Invalid library metadata");
const NO_NAME: CommandError = CommandError::fixed("ERR Library name was not given");
const NAME_TWICE: CommandError =
    CommandError::fixed("ERR Invalid metadata value, name argument was given multiple times");
const BAD_NAME: CommandError = CommandError::fixed(
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
);
const NO_FUNCTIONS: CommandError = CommandError::fixed("ERR No functions registered");

/// A library that is loaded.
#[derive(Clone, Debug)]
pub(crate) struct Library {
    /// Letters, digits and underscores.
    pub name: String,
    /// The source code as the client sent it.
    pub source: Rc<[u8]>,
    /// In registration order.
    pub functions: Vec<Function>,
}

#[derive(Clone, Debug)]
pub(crate) struct Function {
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub script: Rc<Script>,
}

/// Library source with a parsed shebang line: `#!lua name=library`.
pub(crate) struct LibraryHeader<'a> {
    name: String,
    source: &'a [u8],
    /// Offset of the end of the shebang line.
    body_offset: usize,
}

impl<'a> LibraryHeader<'a> {
    /// Parses the shebang line.
    ///
    /// # Errors
    /// Returns Redis's error for missing or invalid metadata.
    pub(crate) fn parse(source: &'a [u8]) -> Result<Self> {
        if !source.starts_with(b"#!") {
            return Err(NO_METADATA);
        }
        let body_offset = memchr::memchr(b'\n', source).ok_or(BAD_METADATA)?;
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        quoris_resp::split_words(&source[..body_offset], &mut spans, &mut bytes)
            .map_err(|_| BAD_METADATA)?;
        let tokens = Args::new(&bytes, &spans);
        let mut name = None;
        for token in tokens.from(1) {
            match token.split_at_checked(5) {
                Some((key, value)) if &*Keyword::new(key) == b"name=" => {
                    if name.replace(value).is_some() {
                        return Err(NAME_TWICE);
                    }
                }
                _ => {
                    let token = quoris_resp::excerpt(token);
                    let text = format!("ERR Invalid metadata value given: {token}");
                    return Err(CommandError::text(text));
                }
            }
        }
        let name = name.ok_or(NO_NAME)?;
        check_name(name)?;
        check_engine(&tokens[0][2..])?;
        let name = String::from_utf8_lossy(name).into_owned();
        Ok(LibraryHeader { name, source, body_offset })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Creates the library with the functions that `loader` reports for it.
    ///
    /// # Errors
    /// Fails if compilation or registration fails, or if no function is registered.
    pub(crate) fn load(self, loader: &mut dyn LibraryLoader) -> Result<Library> {
        let source: Rc<[u8]> = self.source.into();
        let sha = Sha::digest(&source);
        let script = |kind, flags| {
            let (source, body_offset) = (Rc::clone(&source), self.body_offset);
            Rc::new(Script { sha, source, body_offset, flags, kind })
        };
        let registered = loader.load(&script(ScriptKind::Library, ScriptFlags::NONE))?;
        if registered.is_empty() {
            return Err(NO_FUNCTIONS);
        }
        let functions =
            registered.into_iter().map(|RegisteredFunction { name, description, flags }| {
                let kind = ScriptKind::Function(name.as_str().into());
                Function { name, description, script: script(kind, flags) }
            });
        Ok(Library { functions: functions.collect(), name: self.name, source })
    }
}

fn check_name(name: &[u8]) -> Result {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if name.is_empty() || !name.iter().all(is_valid) { Err(BAD_NAME) } else { Ok(()) }
}

fn check_engine(name: &[u8]) -> Result {
    if &*Keyword::new(name) == b"lua" {
        return Ok(());
    }
    let name = quoris_resp::excerpt(name);
    Err(CommandError::text(format!("ERR Engine '{name}' not found")))
}

/// The error for a function name that another library already uses.
pub(super) fn function_exists(name: &str) -> CommandError {
    CommandError::text(format!("ERR Function {name} already exists"))
}
