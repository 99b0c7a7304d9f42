//! A cursor over the text of a query.

use quoris_resp::excerpt;

use crate::error::{Error, Result, invalid};
use crate::text::{character_len, first_character, fold_word, unescape, word_len};

/// Punctuation that only separates words.
const IGNORED: &[u8] = b"!#&+,./<>?^`";

#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
    /// In dialect 1, a single quote only separates words, except in `w'…'`.
    has_single_quotes: bool,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8], dialect: u8) -> Self {
        Scanner { text, at: 0, has_single_quotes: dialect > 1 }
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// Consumes `token` if it follows immediately.
    pub fn eat(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token.as_bytes());
        self.at += if found { token.len() } else { 0 };
        found
    }

    pub fn skip_space(&mut self) {
        self.at += self.rest().iter().take_while(|byte| **byte <= b' ').count();
    }

    /// Skips everything that has no meaning between clauses, and returns the next byte.
    pub fn skip_separators(&mut self) -> Option<u8> {
        loop {
            match self.peek()? {
                b'=' if self.rest().starts_with(b"=>") => return Some(b'='),
                b'\'' if self.clone().quoted().is_some() => return Some(b'\''),
                b'\\' if self.rest().len() > 1 => return Some(b'\\'),
                ..=b' ' | 0x7f | b'=' | b'\'' | b'\\' => self.at += 1,
                byte if IGNORED.contains(&byte) => self.at += 1,
                0x80.. if !self.is_at_word() => self.at += character_len(self.rest()),
                byte => return Some(byte),
            }
        }
    }

    /// Consumes `token` after any white space.
    pub fn accept(&mut self, token: &str) -> bool {
        self.skip_space();
        self.eat(token)
    }

    pub fn expect(&mut self, token: &str) -> Result {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Consumes a whole word after any white space if it is `keyword`, in any case.
    pub fn accept_keyword(&mut self, keyword: &str) -> bool {
        self.skip_space();
        let mut ahead = *self;
        let found = ahead.raw(is_name_byte).eq_ignore_ascii_case(keyword.as_bytes());
        if found {
            *self = ahead;
        }
        found
    }

    /// Consumes escaped bytes and those that pass `test`, and returns them with their backslashes.
    pub fn raw(&mut self, test: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        loop {
            match self.rest() {
                [b'\\', _, ..] => self.at += 2,
                [byte, ..] if test(*byte) => self.at += 1,
                _ => return &self.text[start..self.at],
            }
        }
    }

    /// Consumes the name of a field, a parameter or an attribute, which must not be empty.
    pub fn name(&mut self) -> Result<Vec<u8>> {
        match self.raw(is_name_byte) {
            [] => Err(self.syntax_error()),
            name => Ok(unescape(name).into_owned()),
        }
    }

    pub fn is_at_word(&self) -> bool {
        // An escaped character has up to five bytes.
        word_len(&self.rest()[..self.rest().len().min(5)]) > 0
    }

    /// Consumes a word of text, and returns it folded.
    pub fn word(&mut self) -> Result<String> {
        let word = &self.rest()[..word_len(self.rest())];
        if word.is_empty() {
            return Err(self.syntax_error());
        }
        self.at += word.len();
        Ok(fold_word(&unescape(word)))
    }

    /// After a word, advances to the next if both are parts of a compound such as `ABC-123` or
    /// `l’avion`. A hyphen in that place does not negate.
    pub fn continues_compound(&mut self) -> bool {
        let mut ahead = *self;
        if !ahead.is_at_word() {
            match first_character(ahead.rest()) {
                Some(joiner @ ('-' | '\u{80}'..)) if !joiner.is_whitespace() => {
                    ahead.at += joiner.len_utf8();
                }
                _ => return false,
            }
        }
        let found = ahead.is_at_word() && ahead.clone().wildcard().is_none();
        if found {
            *self = ahead;
        }
        found
    }

    /// Consumes a string in single or double quotes, and returns its content with its backslashes.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let quote =
            self.peek().filter(|byte| *byte == b'"' || *byte == b'\'' && self.has_single_quotes)?;
        let mut ahead = Scanner { at: self.at + 1, ..*self };
        let content = ahead.raw(|byte| byte != quote);
        ahead.peek()?;
        self.at = ahead.at + 1;
        Some(content)
    }

    /// Consumes `w'…'`, and returns its content.
    pub fn wildcard(&mut self) -> Option<&'a [u8]> {
        let mut ahead = Scanner { has_single_quotes: true, ..*self };
        let content = ahead.eat("w").then(|| ahead.quoted())??;
        self.at = ahead.at;
        Some(content)
    }

    pub fn syntax_error(&self) -> Error {
        self.error("Syntax error")
    }

    /// Describes a problem at the current position.
    pub fn error(&self, problem: &str) -> Error {
        let mut ahead = *self;
        ahead.eat("@");
        invalid!("{problem} at offset {} near {}", self.at, excerpt(ahead.raw(is_name_byte)))
    }
}

/// Whether a byte belongs to a name without being escaped.
pub(super) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}
