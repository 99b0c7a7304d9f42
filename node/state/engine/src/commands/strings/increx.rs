//! `INCREX`: atomically increments a number within bounds and sets its TTL.
//!
//! The semantics are those of Redis 8.8 and Valkey 9.2.

use core::cmp::Ordering;

use quoris_resp::Writer;

use super::counters::{stored_decimal, stored_integer};
use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::options::bounded;
use crate::command::spec::{
    Flags, Group, KeyAccess, Spec, double, integer, key, one_of, string, token,
};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::decimal::Decimal;
use crate::commands::expiry_options::{EXPIRATION_OR_PERSIST, TtlOption};
use crate::commands::keys::change_expiry;
use crate::error::{CommandError, Result, SYNTAX};
use crate::keyspace::Entry;

pub(super) const COMMANDS: &[Command] = &[INCREX];

/// `INCREX key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND lowerbound] [UBOUND
/// upperbound] [EX s | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]`
const INCREX: Command = Command {
    spec: Spec::new(
        "increx",
        Group::String,
        "8.8.0",
        "Increments a number within bounds and optionally changes its TTL.",
    )
    .args(&[
        key("key").access(KeyAccess::UPDATE),
        one_of("increment", &[double("float").after("BYFLOAT"), integer("integer").after("BYINT")])
            .optional(),
        token("saturate", "SATURATE").optional(),
        string("lowerbound").after("LBOUND").optional(),
        string("upperbound").after("UBOUND").optional(),
        EXPIRATION_OR_PERSIST,
        token("enx", "ENX").optional(),
    ])
    .redis_difference(
        "Uses exact decimal arithmetic, like `INCRBYFLOAT`. Values are limited to the range \
         of a double.",
    )
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Values, increx),
};

const INCREMENT_NOT_INTEGER: CommandError =
    CommandError::fixed("ERR Increment is not an integer or out of range");
const INCREMENT_NOT_FLOAT: CommandError = CommandError::fixed("ERR Increment is not a valid float");
const INCREMENT_INFINITE: CommandError =
    CommandError::fixed("ERR BYFLOAT increment cannot be Infinity");
const LOWER_NOT_INTEGER: CommandError =
    CommandError::fixed("ERR LBOUND is not an integer or out of range");
const LOWER_NOT_FLOAT: CommandError = CommandError::fixed("ERR LBOUND is not a valid float");
const UPPER_NOT_INTEGER: CommandError =
    CommandError::fixed("ERR UBOUND is not an integer or out of range");
const UPPER_NOT_FLOAT: CommandError = CommandError::fixed("ERR UBOUND is not a valid float");
const INVERTED_BOUNDS: CommandError =
    CommandError::fixed("ERR LBOUND can't be greater than UBOUND");
const ENX_NEEDS_EXPIRY: CommandError = CommandError::fixed("ERR ENX flag requires an expiration");
const VALUE_INFINITE: CommandError = CommandError::fixed("ERR value cannot be Infinity");
const APPLIED_OVERFLOW: CommandError = CommandError::fixed("ERR applied increment would overflow");
const APPLIED_INFINITE: CommandError =
    CommandError::fixed("ERR applied increment would be Infinity");

/// The parsed options. Each may be given once.
#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturate: bool,
    ttl: TtlOption<'a>,
    /// `ENX`: set the TTL only if the key has none.
    enx: bool,
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(Decimal),
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>) -> Result<Options<'a>> {
        let mut options = Options::default();
        let mut parser = args.options(2);
        while let Some(option) = parser.next_keyword() {
            match &*option {
                b"saturate" if !options.saturate => options.saturate = true,
                b"enx" if !options.enx => options.enx = true,
                b"byint" if options.increment.is_none() => {
                    let by = bounded(parser.value()?, .., INCREMENT_NOT_INTEGER)?;
                    options.increment = Some(Increment::Integer(by));
                }
                b"byfloat" if options.increment.is_none() => {
                    let by = Decimal::parse(parser.value()?).ok_or(INCREMENT_NOT_FLOAT)?;
                    if by.is_infinite() {
                        return Err(INCREMENT_INFINITE);
                    }
                    options.increment = Some(Increment::Float(by));
                }
                b"lbound" if options.lower.is_none() => options.lower = Some(parser.value()?),
                b"ubound" if options.upper.is_none() => options.upper = Some(parser.value()?),
                _ if options.ttl != TtlOption::Absent => return Err(SYNTAX),
                b"persist" => options.ttl = TtlOption::Persist,
                _ => options.ttl = TtlOption::parse_time(&option, &mut parser)?,
            }
        }
        if options.enx && options.ttl == TtlOption::Persist { Err(SYNTAX) } else { Ok(options) }
    }
}

/// The increment and the bounds of the result.
enum BoundedIncrement {
    Integer { by: i64, lower: i64, upper: i64 },
    Float { by: Decimal, lower: Decimal, upper: Decimal },
}

impl BoundedIncrement {
    fn from_options(options: &Options<'_>) -> Result<BoundedIncrement> {
        let (lower, upper) = (options.lower, options.upper);
        if let Some(Increment::Float(by)) = options.increment {
            let bound = |text: Option<&[u8]>, default: f64, error: CommandError| match text {
                Some(text) => Decimal::parse(text).ok_or(error),
                None => Ok(Decimal::Approximate(default)),
            };
            let lower = bound(lower, f64::MIN, LOWER_NOT_FLOAT)?;
            let upper = bound(upper, f64::MAX, UPPER_NOT_FLOAT)?;
            let is_inverted = lower.compare(upper) == Ordering::Greater;
            return if is_inverted {
                Err(INVERTED_BOUNDS)
            } else {
                Ok(BoundedIncrement::Float { by, lower, upper })
            };
        }
        let by = match options.increment {
            Some(Increment::Integer(by)) => by,
            _ => 1,
        };
        let lower = lower.map_or(Ok(i64::MIN), |text| bounded(text, .., LOWER_NOT_INTEGER))?;
        let upper = upper.map_or(Ok(i64::MAX), |text| bounded(text, .., UPPER_NOT_INTEGER))?;
        if lower > upper {
            Err(INVERTED_BOUNDS)
        } else {
            Ok(BoundedIncrement::Integer { by, lower, upper })
        }
    }
}

fn increx(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let options = Options::parse(&args)?;
    let increment = BoundedIncrement::from_options(&options)?;
    if options.enx && options.ttl == TtlOption::Absent {
        return Err(ENX_NEEDS_EXPIRY);
    }
    let mut expiry = options.ttl.expiry(Expiry::Keep, cx.entry_time_ms(), "increx")?;
    let key = cx.key(&args, 1);
    let old_expiry = cx.entry(&key).and_then(Entry::expire_at_ms);
    if options.enx && old_expiry.is_some() {
        expiry = Expiry::Keep;
    }
    match increment {
        BoundedIncrement::Integer { by, lower, upper } => {
            let old = stored_integer(cx.string(&key)?)?;
            let sum = i128::from(old) + i128::from(by);
            let clamped = sum.clamp(lower.into(), upper.into());
            reply.array(2);
            if clamped != sum && !options.saturate {
                reply.integer(old);
                reply.integer(0);
                return Ok(());
            }
            let applied_increment =
                i64::try_from(clamped - i128::from(old)).map_err(|_| APPLIED_OVERFLOW)?;
            // The bounds are `i64` values, so the clamped sum fits.
            let new = clamped as i64;
            cx.put_integer(&key, new, Expiry::Keep);
            cx.record_change(&key, EventClass::String, "incrby");
            reply.integer(new);
            reply.integer(applied_increment);
        }
        BoundedIncrement::Float { by, lower, upper } => {
            let old = stored_decimal(cx.string(&key)?)?;
            if old.is_infinite() {
                return Err(VALUE_INFINITE);
            }
            let sum = old.add(by);
            let clamped = match sum {
                Some(sum) if sum.compare(lower) == Ordering::Less => lower,
                Some(sum) if sum.compare(upper) == Ordering::Greater => upper,
                Some(sum) => sum,
                // On overflow, use the bound in the direction of the increment.
                None if by.compare(Decimal::ZERO) == Ordering::Less => lower,
                None => upper,
            };
            reply.array(2);
            if sum != Some(clamped) && !options.saturate {
                write_float(reply, &old.format());
                write_float(reply, "0");
                return Ok(());
            }
            let applied_increment = clamped.subtract(old).ok_or(APPLIED_INFINITE)?;
            let new = clamped.format();
            cx.put_bytes(&key, new.as_bytes(), Expiry::Keep);
            cx.record_change(&key, EventClass::String, "incrbyfloat");
            write_float(reply, &new);
            write_float(reply, &applied_increment.format());
        }
    }
    if let Some(event) = change_expiry(cx, &key, expiry) {
        cx.notify(EventClass::Generic, event, &key);
    }
    Ok(())
}

/// Writes a preformatted number as a double, which avoids losing digits in an `f64`.
fn write_float(reply: &mut Writer<'_>, text: &str) {
    if reply.is_resp3() {
        reply.raw(&[b",", text.as_bytes(), b"\r\n"].concat());
    } else {
        reply.bulk(text.as_bytes());
    }
}
