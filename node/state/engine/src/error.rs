//! Error replies shared by the data commands.
//!
//! Clients match on these texts, so they are identical to Redis's wherever Redis has the same
//! error, and each is declared once.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;

pub type Result<T = (), E = CommandError> = core::result::Result<T, E>;

/// An error reply. A handler that returns one must not have changed any state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(Cow<'static, str>);

impl CommandError {
    /// Creates an error from a static message that starts with the error code.
    pub const fn fixed(text: &'static str) -> Self {
        CommandError(Cow::Borrowed(text))
    }

    /// Creates an error from a formatted message that starts with the error code.
    pub fn text(text: String) -> Self {
        CommandError(Cow::Owned(text))
    }

    /// `ERR wrong number of arguments …`; `name` is the lower-case full name (`config|get`).
    pub fn arity(name: &str) -> Self {
        Self::text(format!("ERR wrong number of arguments for '{name}' command"))
    }

    /// `ERR unknown subcommand …`; `container` is the lower-case name of the command.
    pub fn unknown_subcommand(container: &str, arg: &[u8]) -> Self {
        let arg = truncate_arg(arg);
        let container = container.to_ascii_uppercase();
        Self::text(format!("ERR unknown subcommand '{arg}'. Try {container} HELP."))
    }

    /// The error for arguments that match no subcommand's syntax; `container` is the upper-case
    /// name of the command.
    pub fn subcommand_syntax(container: &str, arg: &[u8]) -> Self {
        let arg = truncate_arg(arg);
        Self::text(format!(
            "ERR unknown subcommand or wrong number of arguments for '{arg}'. Try {container} HELP."
        ))
    }

    /// `ERR invalid expire time …`.
    pub fn invalid_expire(name: &str) -> Self {
        Self::text(format!("ERR invalid expire time in '{name}' command"))
    }

    /// Returns the message, including the error code.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the error code (`ERR`, `WRONGTYPE`, …), as counted by `INFO errorstats`.
    pub fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }
}

/// Truncates an argument for an error message as Redis does: at 128 bytes or the first NUL.
pub(crate) fn truncate_arg(arg: &[u8]) -> Cow<'_, str> {
    let end = arg.iter().take(128).position(|byte| *byte == 0);
    String::from_utf8_lossy(&arg[..end.unwrap_or(arg.len().min(128))])
}

macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        $($(#[$doc])* pub const $name: CommandError = CommandError::fixed($text);)*
    };
}

errors! {
    /// The key holds a different type than the command expects.
    WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value";
    /// The options do not fit the command's grammar.
    SYNTAX = "ERR syntax error";
    /// An argument or a stored value is not a 64-bit integer.
    NOT_INTEGER = "ERR value is not an integer or out of range";
    /// An integer argument does not fit in 32 bits.
    NOT_INT32 = "ERR value is out of range, value must between -2147483648 and 2147483647";
    /// An argument is not an integer of the range that the command accepts.
    OUT_OF_RANGE = "ERR value is out of range";
    MUST_BE_POSITIVE = "ERR value is out of range, must be positive";
    /// An argument or a stored value is not a double.
    NOT_FLOAT = "ERR value is not a valid float";
    /// The command needs an existing key.
    NO_SUCH_KEY = "ERR no such key";
    INDEX_OUT_OF_RANGE = "ERR index out of range";
    OVERFLOW = "ERR increment or decrement would overflow";
    NAN_OR_INFINITY = "ERR increment would produce NaN or Infinity";
    /// A string would grow beyond `proto-max-bulk-len`.
    STRING_TOO_LONG = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    /// A negative offset where none is allowed.
    OFFSET_OUT_OF_RANGE = "ERR offset is out of range";
    SAME_OBJECT = "ERR source and destination objects are the same";
    /// A database number that does not exist.
    DB_OUT_OF_RANGE = "ERR DB index is out of range";
    /// A timeout in seconds is not a number.
    TIMEOUT_NOT_FLOAT = "ERR timeout is not a float or out of range";
    /// A timeout in milliseconds is not an integer.
    TIMEOUT_NOT_INTEGER = "ERR timeout is not an integer or out of range";
    TIMEOUT_NEGATIVE = "ERR timeout is negative";
    /// A timeout overflows when added to the current time.
    TIMEOUT_OUT_OF_RANGE = "ERR timeout is out of range";
    /// `maxmemory` is reached and nothing can be evicted.
    OUT_OF_MEMORY = "OOM command not allowed when used memory > 'maxmemory'.";
    /// The reply to a read does not fit in the available memory.
    REPLY_TOO_LARGE = "OOM the reply exceeds the memory available to this node";
    SLOT_MIGRATING = "TRYAGAIN The slot is moving to another shard";
    RULE_CHANGING = "TRYAGAIN The colocation rule of a key is being changed";
    /// `MOVE`, `COPY` or `SWAPDB` in a cluster with several shards.
    CROSS_RULE = "CROSSSLOT The databases have different colocation rules";
    INVALID_SLOT = "ERR Invalid or out of range slot";
    INVALID_CURSOR = "ERR invalid cursor";
}
