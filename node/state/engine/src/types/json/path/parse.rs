//! The parser of JSONPath.
//!
//! ```text
//! path       $ segment…
//! segment    . child | .. child | bracket
//! child      name | * | bracket
//! bracket    [ * ] | [ string, … ] | [ integer, … ] | [ start:end:step ] | [ ? filter ]
//! filter     condition, joined by && and then by ||
//! condition  ( filter ) | term | term operator term
//! term       @ segment… | $ segment… | number | string | true | false | null
//! ```

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::{Filter, Operator, Segment, Selector, Term};
use crate::types::json::{JsonError, Node, quote};

type Result<T> = core::result::Result<T, JsonError>;

/// The maximum nesting of filters and parentheses.
const NESTING_MAX: usize = 16;
/// An error quotes at most this many characters on each side of its position.
const EXCERPT_CHARS: usize = 200;

const EXPECTED_CHILD: &str = "<string>, '*'";
const EXPECTED_SELECTOR: &str = "'<string>[,<string>,...]', '<number>', ['start:end:steps'], '*'";

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("=~", Operator::Matches),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

/// Parses a path that starts with `$`.
pub(super) fn segments(text: &str) -> Result<Vec<Segment>> {
    let mut parser = Parser { text, rest: &text[1..], nesting: 0 };
    let segments = parser.segments()?;
    if parser.rest.trim_end().is_empty() { Ok(segments) } else { Err(parser.error("'.', '['")) }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    nesting: usize,
}

impl<'a> Parser<'a> {
    /// Describes the position as Redis does.
    fn error(&self, expected: &str) -> JsonError {
        let position = self.text.len() - self.rest.len();
        let before = &self.text[..position];
        let before = &before[before.ceil_char_boundary(position.saturating_sub(EXCERPT_CHARS))..];
        let marked = match &self.rest[..self.rest.floor_char_boundary(EXCERPT_CHARS)] {
            "" => format!("{before} <<<<----"),
            after => format!("{before} ---->>>> {after}"),
        };
        JsonError::Syntax(format!(
            "Error occurred on position {position}, \"{marked}\", expected one of the following: \
             {expected}."
        ))
    }

    /// Skips `token` and the spaces before it, if it is next.
    fn accept(&mut self, token: &str) -> bool {
        self.rest.trim_start().strip_prefix(token).inspect(|rest| self.rest = rest).is_some()
    }

    fn require(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.error(&format!("'{token}'"))) }
    }

    fn take_while(&mut self, is_included: impl Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) =
            self.rest.split_at(self.rest.find(|it| !is_included(it)).unwrap_or(self.rest.len()));
        taken
    }

    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn segments(&mut self) -> Result<Vec<Segment>> {
        let mut segments = Vec::new();
        loop {
            let is_recursive = self.accept("..");
            let has_dot = is_recursive || self.accept(".");
            let selector = if self.accept("[") {
                let selector = self.selector()?;
                self.require("]")?;
                selector
            } else if !has_dot {
                return Ok(segments);
            } else if self.accept("*") {
                Selector::All
            } else {
                let delimiters = if self.nesting > 0 { ".[]()*'\",=!<>&|" } else { ".[]()*'\"," };
                match self.take_while(|it| !it.is_whitespace() && !delimiters.contains(it)) {
                    "" => return Err(self.error(EXPECTED_CHILD)),
                    name => Selector::Names(vec![quote(name)]),
                }
            };
            segments.push(Segment { is_recursive, selector });
        }
    }

    /// Parses the inside of a bracket.
    fn selector(&mut self) -> Result<Selector> {
        if self.accept("*") {
            return Ok(Selector::All);
        } else if self.accept("?") {
            return self.filter().map(Selector::Filter);
        } else if self.rest.trim_start().starts_with(['"', '\'']) {
            return self.list(",", Self::string).map(Selector::Names);
        }
        let checkpoint = self.rest;
        let start = self.integer().unwrap_or(0);
        if !self.accept(":") {
            self.rest = checkpoint;
            let index =
                |parser: &mut Self| parser.integer().ok_or_else(|| parser.error(EXPECTED_SELECTOR));
            return self.list(",", index).map(Selector::Indexes);
        }
        let end = self.integer().unwrap_or(i64::MAX);
        match self.accept(":").then(|| self.integer()).flatten().unwrap_or(1) {
            step @ 1.. => Ok(Selector::Slice { start, end, step: step as usize }),
            _ => Err(self.error("a positive step")),
        }
    }

    /// Parses an integer if one is next. It saturates, because it is only compared with lengths.
    fn integer(&mut self) -> Option<i64> {
        let checkpoint = self.rest;
        let sign = if self.accept("-") { -1 } else { 1 };
        self.rest = self.rest.trim_start();
        let digits = self.take_while(|it| it.is_ascii_digit());
        if digits.is_empty() {
            self.rest = checkpoint;
            return None;
        }
        Some(sign * digits.parse().unwrap_or(i64::MAX))
    }

    /// Parses a string in single or double quotes, and returns its canonical text. A backslash
    /// escapes only itself and a quote, so that a regular expression can be written as it is.
    fn string(&mut self) -> Result<String> {
        let Some(delimiter) = ["\"", "'"].into_iter().find(|it| self.accept(it)) else {
            return Err(self.error("<string>"));
        };
        let mut string = String::new();
        loop {
            string.push_str(self.take_while(|it| it != '\\' && !delimiter.starts_with(it)));
            let (literal, len) = match self.rest.as_bytes() {
                [] => return Err(self.error(&format!("'{delimiter}'"))),
                [b'\\', escaped @ (b'\\' | b'"' | b'\''), ..] => (*escaped, 2),
                [b'\\', ..] => (b'\\', 1),
                _ => return self.require(delimiter).map(|()| quote(&string)),
            };
            string.push(literal.into());
            self.rest = &self.rest[len..];
        }
    }

    fn filter(&mut self) -> Result<Filter> {
        if self.nesting == NESTING_MAX {
            return Err(JsonError::TooComplex);
        }
        self.nesting += 1;
        let any = self.list("||", |parser| parser.list("&&", Self::condition).map(Filter::All))?;
        self.nesting -= 1;
        Ok(Filter::Any(any))
    }

    fn condition(&mut self) -> Result<Filter> {
        if self.accept("(") {
            let filter = self.filter()?;
            return self.require(")").map(|()| filter);
        }
        let left = self.term()?;
        Ok(match OPERATORS.into_iter().find(|(token, _)| self.accept(token)) {
            Some((_, operator)) => Filter::Compare(left, operator, self.term()?),
            None => Filter::Exists(left),
        })
    }

    fn term(&mut self) -> Result<Term> {
        self.rest = self.rest.trim_start();
        if self.accept("@") {
            self.segments().map(Term::Relative)
        } else if self.accept("$") {
            self.segments().map(Term::Absolute)
        } else if self.rest.starts_with(['"', '\'']) {
            self.string().map(|text| Term::Literal(Node::from_text(&text)))
        } else {
            let word = self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
            let literal = Node::parse(word.as_bytes()).map(Term::Literal);
            literal.map_err(|_| self.error("'@', '$', <number>, <string>, 'true', 'false', 'null'"))
        }
    }
}
