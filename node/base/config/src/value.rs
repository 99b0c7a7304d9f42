//! Parsing and formatting of directive values. Error texts match Redis.

use quoris_resp::parse_i64;

use super::buffer_limits::BufferLimits;
use super::directive::{Directive, Effect, Kind};
use super::error::ValueError;
use super::keyspace_events::KeyspaceEvents;

/// The value of a directive. The variant is determined by the directive's [`Kind`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Bool(bool),
    /// An integer, bytes, a percentage (negative), event bits, or the index of a choice.
    Number(i64),
    Text(String),
    /// A list of arguments.
    List(Vec<String>),
    /// The limits of the three client classes.
    Limits(BufferLimits),
}

impl Directive {
    pub fn default_value(&self) -> Value {
        match self.kind {
            Kind::Bool { default } => Value::Bool(default),
            Kind::Integer { default, .. }
            | Kind::Clamped { default, .. }
            | Kind::Memory { default, .. }
            | Kind::MemoryOrPercent { default }
            | Kind::Octal { default, .. } => Value::Number(default),
            Kind::Choice { keywords, default } => Value::Number(
                parse_keyword(keywords, default).expect("a default must be one of the keywords"),
            ),
            Kind::Choices { default, .. } => Value::List(vec![default.into()]),
            Kind::Text { default, .. } | Kind::Fraction { default } => Value::Text(default.into()),
            Kind::List { default, .. } => {
                Value::List(default.iter().map(|arg| (*arg).into()).collect())
            }
            Kind::BufferLimits => Value::Limits(BufferLimits::default()),
            Kind::KeyspaceEvents => Value::Number(0),
        }
    }

    /// Parses a value. `current` is the previous value, which `client-output-buffer-limit` updates
    /// only in part.
    ///
    /// # Errors
    /// Returns the error message for an invalid value, or for a non-default value of a rejected
    /// directive.
    pub fn parse(&self, args: &[&str], current: &Value) -> Result<Value, ValueError> {
        let value = if self.kind.is_multi_arg() {
            let mut args: Vec<&str> = args.iter().flat_map(|arg| arg.split(' ')).collect();
            if args == [""] {
                args.clear();
            }
            parse_args(&self.kind, &args, current)?
        } else if args.len() == 1 {
            parse_args(&self.kind, args, current)?
        } else {
            return Err("wrong number of arguments".into());
        };
        match self.effect {
            Effect::Rejected(reason) if value != self.default_value() => Err(reason.into()),
            _ => Ok(value),
        }
    }

    /// Formats a value as `CONFIG GET` does.
    pub fn format_value(&self, value: &Value) -> String {
        match (&self.kind, value) {
            (_, Value::Bool(flag)) => if *flag { "yes" } else { "no" }.into(),
            (Kind::Choice { keywords, .. }, Value::Number(index)) => {
                keywords[*index as usize].into()
            }
            (Kind::Octal { .. }, Value::Number(number)) => format!("{number:o}"),
            (Kind::MemoryOrPercent { .. }, Value::Number(number @ ..=-1)) => {
                format!("{}%", -number)
            }
            (Kind::KeyspaceEvents, Value::Number(bits)) => {
                KeyspaceEvents::from_bits(*bits).to_string()
            }
            (_, Value::Number(number)) => number.to_string(),
            (_, Value::Text(text)) => text.clone(),
            (_, Value::List(args)) => args.join(" "),
            (_, Value::Limits(limits)) => limits.to_string(),
        }
    }
}

fn parse_args(kind: &Kind, args: &[&str], current: &Value) -> Result<Value, ValueError> {
    let arg = args.first().copied().unwrap_or_default();
    match *kind {
        Kind::Bool { .. } => match parse_keyword(&["no", "yes"], arg) {
            Ok(index) => Ok(Value::Bool(index == 1)),
            Err(_) => Err("argument must be 'yes' or 'no'".into()),
        },
        Kind::Integer { min, max, .. } => {
            in_range(parse_integer(arg)?, min, max).map(Value::Number)
        }
        Kind::Clamped { min, max, .. } => {
            let number = in_range(parse_integer(arg)?, 0, i64::from(i32::MAX))?;
            Ok(Value::Number(number.clamp(min, max)))
        }
        Kind::Fraction { .. } => {
            let number = arg.parse::<f64>().ok().filter(|it| *it > 0.0 && *it < 1.0);
            Ok(Value::Text(number.ok_or("argument must be between 0 and 1 exclusive")?.to_string()))
        }
        Kind::Memory { min, max, .. } => {
            let bytes = parse_memory(arg).ok_or("argument must be a memory value")?;
            in_range(bytes, min, max).map(Value::Number)
        }
        Kind::MemoryOrPercent { .. } => parse_memory_or_percent(arg).map(Value::Number),
        Kind::Octal { max, .. } => parse_octal(arg, max).map(Value::Number),
        Kind::Choice { keywords, .. } => Ok(Value::Number(parse_keyword(keywords, arg)?)),
        Kind::Text { check, .. } => {
            check(arg)?;
            Ok(Value::Text(arg.into()))
        }
        Kind::KeyspaceEvents => Ok(Value::Number(arg.parse::<KeyspaceEvents>()?.bits())),
        Kind::Choices { keywords, .. } => {
            if args.is_empty() {
                parse_keyword(keywords, "")?;
            }
            let indexes: Result<Vec<i64>, ValueError> =
                args.iter().map(|arg| parse_keyword(keywords, arg)).collect();
            let mut indexes = indexes?;
            indexes.sort_unstable();
            indexes.dedup();
            Ok(Value::List(indexes.iter().map(|&index| keywords[index as usize].into()).collect()))
        }
        Kind::List { check, .. } => check(args).map(Value::List),
        Kind::BufferLimits => {
            let Value::Limits(limits) = current else {
                unreachable!("the current value matches the directive's kind")
            };
            limits.with_updates(args).map(Value::Limits)
        }
    }
}

fn parse_integer(arg: &str) -> Result<i64, ValueError> {
    parse_i64(arg.as_bytes()).ok_or_else(|| "argument couldn't be parsed into an integer".into())
}

fn in_range(number: i64, min: i64, max: i64) -> Result<i64, ValueError> {
    if (min..=max).contains(&number) { Ok(number) } else { Err(ValueError::Range { min, max }) }
}

/// Parses a size with an optional unit. Returns `None` if it is malformed or overflows an `i64`.
pub fn parse_memory(arg: &str) -> Option<i64> {
    let digits = arg.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = arg.split_at(digits);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<i64>().ok()?.checked_mul(factor)
}

/// Formats a size with the largest unit that divides it, as `CONFIG REWRITE` does.
pub(super) fn print_memory(bytes: i64) -> String {
    let units = [(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb")];
    match units.iter().find(|(size, _)| bytes > 0 && bytes % size == 0) {
        Some((size, unit)) => format!("{}{unit}", bytes / size),
        None => bytes.to_string(),
    }
}

fn parse_memory_or_percent(arg: &str) -> Result<i64, ValueError> {
    if let Some(bytes) = parse_memory(arg) {
        return Ok(bytes);
    }
    match arg.strip_suffix('%').and_then(|percent| parse_i64(percent.as_bytes())) {
        Some(percent @ 0..=100) => Ok(-percent),
        Some(101..) => Err("percentage argument must be less or equal to 100".into()),
        _ => Err("argument must be a memory or percent value".into()),
    }
}

fn parse_octal(arg: &str, max: i64) -> Result<i64, ValueError> {
    let number = i64::from_str_radix(arg, 8)
        .map_err(|_| "argument couldn't be parsed as an octal number")?;
    if (0..=max).contains(&number) { Ok(number) } else { Err(ValueError::OctalRange { max }) }
}

fn parse_keyword(keywords: &'static [&str], arg: &str) -> Result<i64, ValueError> {
    match keywords.iter().position(|known| known.eq_ignore_ascii_case(arg)) {
        Some(index) => Ok(index as i64),
        None => Err(ValueError::Keyword(keywords)),
    }
}
