//! The `EX`, `PX`, `EXAT` and `PXAT` options of `SET`, `GETEX` and related commands.

use crate::commands::options::{integer, is};
use crate::error::{CommandError, Result};
use crate::spec::{self, Arg, one_of, token, unix_time};

const EX: Arg = spec::integer("seconds").after("EX");
const PX: Arg = spec::integer("milliseconds").after("PX");
const EXAT: Arg = unix_time("unix-time-seconds").after("EXAT");
const PXAT: Arg = unix_time("unix-time-milliseconds").after("PXAT");

/// `[EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`, for commands that set a value.
pub const EXPIRATION_OR_KEEPTTL: Arg =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("keepttl", "KEEPTTL")]).optional();

/// `[EX s | PX ms | EXAT s | PXAT ms | PERSIST]`, for commands that get a value.
pub const EXPIRATION_OR_PERSIST: Arg =
    one_of("expiration", &[EX, PX, EXAT, PXAT, token("persist", "PERSIST")]).optional();

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// `EX`: seconds from now.
    Seconds,
    /// `PX`: milliseconds from now.
    Milliseconds,
    /// `EXAT`: seconds since the Unix epoch.
    UnixSeconds,
    /// `PXAT`: milliseconds since the Unix epoch.
    UnixMilliseconds,
}

impl TimeUnit {
    /// Parses an option name, ignoring case.
    pub fn from_option(arg: &[u8]) -> Option<TimeUnit> {
        const ALL: [(&str, TimeUnit); 4] = [
            ("ex", TimeUnit::Seconds),
            ("px", TimeUnit::Milliseconds),
            ("exat", TimeUnit::UnixSeconds),
            ("pxat", TimeUnit::UnixMilliseconds),
        ];
        ALL.iter().find(|(command_name, _)| is(arg, command_name)).map(|(_, unit)| *unit)
    }

    /// Whether the time counts from the Unix epoch.
    pub const fn is_absolute(self) -> bool {
        matches!(self, Self::UnixSeconds | Self::UnixMilliseconds)
    }

    /// Converts `value` to Unix milliseconds. Returns `None` on overflow.
    pub fn to_unix_ms(self, value: i64, now_ms: u64) -> Option<i64> {
        let ms = match self {
            Self::Seconds | Self::UnixSeconds => value.checked_mul(1000)?,
            Self::Milliseconds | Self::UnixMilliseconds => value,
        };
        if self.is_absolute() { Some(ms) } else { ms.checked_add(now_ms as i64) }
    }
}

/// Parses an expiration time into Unix milliseconds. The value must be positive, as all commands
/// outside the `EXPIRE` family require.
///
/// # Errors
/// `ERR value is not an integer …` or `ERR invalid expire time in '<command_name>' command`.
pub fn parse_positive_expire_time(
    text: &[u8],
    unit: TimeUnit,
    now_ms: u64,
    command_name: &str,
) -> Result<u64> {
    let value = integer(text)?;
    let at_ms = unit.to_unix_ms(value, now_ms).filter(|_| value > 0);
    at_ms.map(|time_ms| time_ms as u64).ok_or_else(|| CommandError::invalid_expire(command_name))
}
