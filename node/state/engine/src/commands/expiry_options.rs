//! The `EX`, `PX`, `EXAT` and `PXAT` options of `SET`, `GETEX` and related commands.

use crate::command::options::{Keyword, OptionParser, integer};
use crate::command::spec::{self, Arg, one_of, token, unix_time};
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::Expiry;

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
    #[inline]
    pub fn from_option(option: &Keyword) -> Option<TimeUnit> {
        match &**option {
            b"ex" => Some(TimeUnit::Seconds),
            b"px" => Some(TimeUnit::Milliseconds),
            b"exat" => Some(TimeUnit::UnixSeconds),
            b"pxat" => Some(TimeUnit::UnixMilliseconds),
            _ => None,
        }
    }

    /// Whether the time counts from the Unix epoch.
    pub const fn is_absolute(self) -> bool {
        matches!(self, Self::UnixSeconds | Self::UnixMilliseconds)
    }

    /// Converts Unix milliseconds to this unit. `rounding_ms` is added before dividing by 1000.
    pub fn express(self, at_ms: u64, now_ms: u64, rounding_ms: u64) -> u64 {
        let ms = if self.is_absolute() { at_ms } else { at_ms - now_ms };
        if matches!(self, Self::Seconds | Self::UnixSeconds) {
            (ms + rounding_ms) / 1000
        } else {
            ms
        }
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

/// The TTL option of a string command. Its time is validated after all options have been parsed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum TtlOption<'a> {
    #[default]
    Absent,
    Keep,
    Persist,
    Expire(TimeUnit, &'a [u8]),
}

impl<'a> TtlOption<'a> {
    /// Parses `EX`, `PX`, `EXAT` or `PXAT`. Any other option is a syntax error.
    #[inline]
    pub fn parse_time(option: &Keyword, parser: &mut OptionParser<'a>) -> Result<Self> {
        Ok(Self::Expire(TimeUnit::from_option(option).ok_or(SYNTAX)?, parser.value()?))
    }

    /// Records an option, which may repeat the previous one but not conflict with it.
    #[inline]
    pub fn set(&mut self, new: Self) -> Result {
        match (core::mem::replace(self, new), new) {
            (Self::Absent, _) | (Self::Keep, Self::Keep) | (Self::Persist, Self::Persist) => Ok(()),
            (Self::Expire(old_unit, _), Self::Expire(unit, _)) if old_unit == unit => Ok(()),
            _ => Err(SYNTAX),
        }
    }

    /// Returns the requested change. Fails like [`parse_positive_expire_time`].
    #[inline]
    pub fn expiry(self, default: Expiry, now_ms: u64, command_name: &str) -> Result<Expiry> {
        match self {
            Self::Absent => Ok(default),
            Self::Keep => Ok(Expiry::Keep),
            Self::Persist => Ok(Expiry::Clear),
            Self::Expire(unit, text) => {
                parse_positive_expire_time(text, unit, now_ms, command_name).map(Expiry::At)
            }
        }
    }
}
