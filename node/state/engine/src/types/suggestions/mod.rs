//! Suggestion dictionaries: weighted texts that complete a prefix.
//!
//! The suggestions are ordered by a key that starts with the text in lower case, so that all
//! completions of a prefix are adjacent. If the text differs from that, a [`SEPARATOR`] and the text
//! follow. Each subtree knows its highest weight and its range of lengths, which lets a [`search`]
//! skip most of them.

mod search;
#[cfg(test)]
mod tests;

use alloc::string::String;
use core::cmp::max_by;
use core::ops::Bound;

use triomphe::Arc;

pub use self::search::Query;
use super::cow_map::{CowMap, Summary};
use super::size::with_allocation_slack;

/// The most characters in the text of a suggestion, as in Redis.
const TEXT_CHARS_MAX: usize = u8::MAX as usize;
/// Does not occur in UTF-8, and sorts after every byte that does.
const SEPARATOR: u8 = 0xff;
/// Approximate bytes that a suggestion occupies in addition to its key and its payload.
const OVERHEAD_BYTES: usize = 72;

type Bytes = Arc<[u8]>;

#[derive(Clone, Debug, Default)]
pub struct Suggestions {
    entries: CowMap<Bytes, Entry, Extremes>,
    /// The total length of all keys and payloads.
    byte_len: usize,
}

#[derive(Clone, Debug)]
struct Entry {
    weight: f32,
    char_count: u8,
    payload: Option<Bytes>,
}

/// The bounds of the weights and lengths in a subtree.
#[derive(Clone, Copy, Debug)]
struct Extremes {
    weight_max: f32,
    char_count_min: u8,
    char_count_max: u8,
}

impl Summary<Entry> for Extremes {
    fn of(&Entry { weight, char_count, .. }: &Entry) -> Self {
        Extremes { weight_max: weight, char_count_min: char_count, char_count_max: char_count }
    }

    fn merge(self, other: Self) -> Self {
        Extremes {
            weight_max: max_by(self.weight_max, other.weight_max, f32::total_cmp),
            char_count_min: self.char_count_min.min(other.char_count_min),
            char_count_max: self.char_count_max.max(other.char_count_max),
        }
    }
}

/// A text that a dictionary can hold.
#[derive(Debug)]
pub struct Text {
    key: Bytes,
    char_count: u8,
}

impl Text {
    /// Returns `None` if the text is empty or too long.
    pub fn new(text: &[u8]) -> Option<Text> {
        let folded = fold(text, TEXT_CHARS_MAX).filter(|folded| !folded.is_empty())?;
        let char_count = folded.chars().count() as u8;
        let mut key = folded.into_bytes();
        if key != text {
            key.push(SEPARATOR);
            key.extend_from_slice(text);
        }
        Some(Text { key: Bytes::from(&key[..]), char_count })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Suggestion<'a> {
    pub text: &'a [u8],
    pub weight: f32,
    /// Empty if there is none.
    pub payload: &'a [u8],
}

impl Entry {
    fn payload(&self) -> &[u8] {
        self.payload.as_deref().unwrap_or_default()
    }

    fn view<'a>(&'a self, key: &'a [u8]) -> Suggestion<'a> {
        let text = memchr::memchr(SEPARATOR, key).map_or(key, |index| &key[index + 1..]);
        Suggestion { text, weight: self.weight, payload: self.payload() }
    }
}

impl Suggestions {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// At least the total length of all texts and payloads.
    pub fn byte_len(&self) -> usize {
        self.byte_len
    }

    /// An estimate that depends only on the contents.
    pub fn memory_bytes(&self) -> usize {
        with_allocation_slack(self.byte_len) + self.len() * OVERHEAD_BYTES
    }

    pub fn weight(&self, text: &Text) -> Option<f32> {
        self.entries.get(&text.key).map(|entry| entry.weight)
    }

    /// Adds or changes a suggestion, and returns whether it is new. An empty payload keeps the
    /// previous one. The weight must not be NaN.
    pub fn insert(&mut self, Text { key, char_count }: Text, weight: f32, payload: &[u8]) -> bool {
        debug_assert!(!weight.is_nan());
        let payload = match payload {
            [] => self.entries.get(&key).and_then(|entry| entry.payload.clone()),
            _ => Some(Bytes::from(payload)),
        };
        let entry = Entry { weight, char_count, payload };
        let key_bytes = key.len();
        self.byte_len += key_bytes + entry.payload().len();
        let Some(previous) = self.entries.insert(key, entry) else { return true };
        self.byte_len -= key_bytes + previous.payload().len();
        false
    }

    /// Removes a suggestion, and returns whether it existed.
    pub fn remove(&mut self, text: &Text) -> bool {
        let Some(entry) = self.entries.remove(&text.key) else { return false };
        self.byte_len -= text.key.len() + entry.payload().len();
        true
    }

    /// Iterates from `start`, or over all suggestions, in an order that depends only on the texts.
    pub fn iter(&self, start: Option<&Text>) -> impl Iterator<Item = Suggestion<'_>> {
        let start = start.map_or(Bound::Unbounded, |text| Bound::Included(&text.key));
        self.entries.range((start, Bound::Unbounded)).map(|(key, entry)| entry.view(key))
    }

    /// Moves the storage to new allocations.
    pub fn reallocate(&mut self) {
        let mut entries = CowMap::default();
        for (key, entry) in self.entries.iter() {
            let payload = entry.payload.as_deref().map(Bytes::from);
            entries.insert(Bytes::from(&key[..]), Entry { payload, ..*entry });
        }
        self.entries = entries;
    }
}

/// Converts a text to lower case, character by character. Invalid UTF-8 becomes U+FFFD. Returns
/// `None` if it has more than `chars_max` characters.
fn fold(text: &[u8], chars_max: usize) -> Option<String> {
    if text.len() > chars_max * char::MAX.len_utf8() {
        return None;
    }
    let folded: String = String::from_utf8_lossy(text).chars().map(fold_char).collect();
    (folded.chars().count() <= chars_max).then_some(folded)
}

/// The result orders a dictionary, so it must not depend on the compiler's version of Unicode. The
/// ranges are those of Latin, Greek, Cyrillic, Armenian and Georgian that no longer gain letters.
fn fold_char(letter: char) -> char {
    match letter {
        'ς' => 'σ',
        ..='\u{556}' | '\u{1c90}'..='\u{1fff}' | 'Ａ'..='Ｚ' => {
            letter.to_lowercase().next().unwrap_or(letter)
        }
        _ => letter,
    }
}
