//! Wildcard patterns, including prefixes, suffixes and infixes.

use crate::text::without_accents;

/// Stands for any sequence of characters.
const ANY: u16 = 256;
/// Stands for one character.
const ONE: u16 = 257;

/// A sequence of bytes and wildcards.
#[derive(Debug)]
pub(crate) struct Pattern {
    /// The bytes before the first wildcard.
    prefix: Vec<u8>,
    rest: Vec<u16>,
}

impl Pattern {
    /// A text with optional wildcards at its ends.
    pub fn affix(has_head: bool, text: Vec<u8>, has_tail: bool) -> Self {
        let (prefix, mut rest) = if has_head {
            (Vec::new(), [ANY].into_iter().chain(text.into_iter().map(u16::from)).collect())
        } else {
            (text, Vec::new())
        };
        rest.extend(has_tail.then_some(ANY));
        Pattern { prefix, rest }
    }

    /// Parses `*`, `?` and backslash escapes.
    pub fn wildcard(text: &[u8]) -> Self {
        let (mut pattern, mut bytes) =
            (Pattern::affix(false, Vec::new(), false), text.iter().copied());
        while let Some(byte) = bytes.next() {
            let piece = match byte {
                b'*' => ANY,
                b'?' => ONE,
                b'\\' => bytes.next().unwrap_or(byte).into(),
                _ => byte.into(),
            };
            match u8::try_from(piece) {
                Ok(byte) if pattern.rest.is_empty() => pattern.prefix.push(byte),
                _ => pattern.rest.push(piece),
            }
        }
        pattern
    }

    /// The inverse of [`Pattern::wildcard`].
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for piece in
            self.prefix.iter().map(|byte| u16::from(*byte)).chain(self.rest.iter().copied())
        {
            match u8::try_from(piece) {
                Ok(byte @ (b'*' | b'?' | b'\\')) => text.extend([b'\\', byte]),
                Ok(byte) => text.push(byte),
                Err(_) => text.push(if piece == ANY { b'*' } else { b'?' }),
            }
        }
        text
    }

    /// `None` if it has no accents.
    pub fn without_accents(&self) -> Option<Self> {
        Some(Pattern::wildcard(without_accents(str::from_utf8(&self.to_text()).ok()?)?.as_bytes()))
    }

    /// The bytes with which all matches start.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The longest run of bytes after a wildcard, which all matches contain.
    pub fn infix(&self) -> Vec<u8> {
        let longest = self.rest.split(|piece| *piece >= ANY).max_by_key(|run| run.len());
        longest.unwrap_or_default().iter().map(|byte| *byte as u8).collect()
    }

    /// Whether the prefix is the only match.
    pub fn is_literal(&self) -> bool {
        self.rest.is_empty()
    }

    /// The length from the first wildcard on. Matching takes up to this many steps for each byte.
    pub fn complexity(&self) -> usize {
        self.rest.len()
    }

    pub fn matches(&self, text: &[u8]) -> bool {
        let Some(text) = text.strip_prefix(&self.prefix[..]) else { return false };
        let after_character =
            |at: usize| at + 1 + text[at + 1..].iter().take_while(|it| **it & 0xc0 == 0x80).count();
        // Only the last `*` ever needs to take more characters.
        let (mut piece, mut at, mut retry) = (0, 0, None);
        while at < text.len() {
            (piece, at) = match (self.rest.get(piece), retry) {
                (Some(&ANY), _) if piece + 1 == self.rest.len() => return true,
                (Some(&ANY), _) => *retry.insert((piece + 1, at)),
                (Some(&ONE), _) => (piece + 1, after_character(at)),
                (Some(byte), _) if *byte == u16::from(text[at]) => (piece + 1, at + 1),
                (_, Some((piece, at))) => *retry.insert((piece, after_character(at))),
                (_, None) => return false,
            };
        }
        self.rest[piece..].iter().all(|piece| *piece == ANY)
    }
}
