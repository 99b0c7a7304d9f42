//! The errors of scripts and their texts.

use quoris_engine::scripting::{LoadError, Script, ScriptKind};

use crate::invoke::Failure;
use crate::meter::{AbortReason, Meter};
use crate::number;
use crate::replies::{is_from_command, until_nul};
use crate::stack::{Field, Value};

#[derive(derive_more::From)]
pub(crate) enum ScriptError {
    /// An error table that the script raised.
    Raised {
        message: String,
        /// The source name and line.
        location: Option<(String, i32)>,
        /// Whether a command produced the error, so that it has already been counted.
        is_from_command: bool,
    },
    /// A message of Lua itself: a syntax error, or a failure of the error handler.
    Lua(String),
    #[from]
    Aborted(AbortReason),
    /// The tables in the result are nested too deeply.
    TooDeep,
    /// The script has completed, but its result exceeds the memory limit.
    TooLarge,
}

impl From<Failure<'_>> for ScriptError {
    fn from(failure: Failure<'_>) -> Self {
        match failure {
            Failure::Aborted(reason) => ScriptError::Aborted(reason),
            Failure::Raised(Value::Table(error)) => {
                let line = error.field(Field::Line, Value::as_number).map(|line| line as i32);
                ScriptError::Raised {
                    message: error.field(Field::Err, message_of),
                    location: error.string(Field::Source).map(c_string).zip(line),
                    is_from_command: is_from_command(&error),
                }
            }
            Failure::Raised(other) => ScriptError::Lua(message_of(&other)),
        }
    }
}

fn message_of(value: &Value<'_>) -> String {
    match value {
        Value::String(text) => c_string(text),
        Value::Number(number) => number::format_lua(*number),
        _ => "ERR unknown error".into(),
    }
}

/// Applications pass documents in errors, so valid text is not shortened.
fn c_string(text: &[u8]) -> String {
    let text = until_nul(text);
    str::from_utf8(text).map_or_else(|_| quoris_resp::excerpt(text).into_owned(), str::to_owned)
}

impl ScriptError {
    /// Returns the error reply of a script or function that `meter` has metered.
    pub(crate) fn into_reply(self, script: &Script, meter: &Meter) -> String {
        let name = script.display_name();
        let with_location = |message: &str, location| match location {
            Some((source, line)) => format!("{message} script: {name}, on {source}:{line}."),
            None => format!("{message} script: {name}"),
        };
        match self {
            ScriptError::Raised { message, location: None, .. } => message,
            ScriptError::Raised { message, location, .. } => with_location(&message, location),
            ScriptError::Lua(message) => format!("ERR Error running script {name}, {message}"),
            ScriptError::TooDeep => "ERR reached lua stack limit".into(),
            ScriptError::Aborted(AbortReason::Killed) => {
                with_location(&killed_message(script), meter.abort_location())
            }
            ScriptError::Aborted(AbortReason::Steps) => format!(
                "ERR The script ran for more than {} instructions and was ended script: {name}",
                meter.limits().steps
            ),
            ScriptError::Aborted(AbortReason::Memory) | ScriptError::TooLarge => format!(
                "ERR The script needs more memory than a script may have and was ended \
                 script: {name}"
            ),
        }
    }

    /// Returns the reason why `script` failed to compile.
    pub(crate) fn into_compile_error(self, script: &Script) -> LoadError {
        match self {
            ScriptError::Aborted(AbortReason::Memory) => LoadError::CompilerMemory,
            other => other.into_load_error(script),
        }
    }

    /// Returns the reason why a library failed to register its functions.
    pub(crate) fn into_load_error(self, library: &Script) -> LoadError {
        match self {
            ScriptError::Raised { message, .. } | ScriptError::Lua(message) => {
                LoadError::Raised(message)
            }
            ScriptError::Aborted(AbortReason::Killed) => LoadError::Raised(killed_message(library)),
            ScriptError::Aborted(AbortReason::Steps) => LoadError::Timeout,
            ScriptError::Aborted(AbortReason::Memory)
            | ScriptError::TooDeep
            | ScriptError::TooLarge => LoadError::LibraryMemory,
        }
    }
}

fn killed_message(script: &Script) -> String {
    let command = if script.kind == ScriptKind::Eval { "SCRIPT" } else { "FUNCTION" };
    format!("ERR Script killed by user with {command} KILL...")
}
