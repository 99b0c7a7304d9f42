//! The form of the terms in the dictionaries of a segment.
//!
//! ```text
//! word     word │ 0xFF │ language │ field
//! stem     stem │ 0xFF │ word │ 0xFF │ language     leads to a word that differs from its stem
//! sound    0xFE │ code │ 0xFF │ word │ 0xFF │ language     among the stems
//! tag      field │ tag
//! missing  field + 0x8000                           among the tags
//! ```
//!
//! A field is its position in the schema, as a big-endian `u16`. UTF-8 never contains 0xFF, so all
//! terms of a word are adjacent, and follow those of the longer words that start with it.

pub(crate) const WORD_END: u8 = 0xff;
const SOUND_MARK: u8 = 0xfe;
const MISSING_FLAG: usize = 0x8000;

pub(crate) fn field_bytes(field: usize) -> [u8; 2] {
    (field as u16).to_be_bytes()
}

pub(crate) fn missing_term(field: usize) -> [u8; 2] {
    field_bytes(MISSING_FLAG | field)
}

/// The start of all terms of a word, or of all entries of a stem.
pub(crate) fn word_prefix(word: &[u8]) -> Vec<u8> {
    [word, &[WORD_END]].concat()
}

/// The start of all entries of a [phonetic code](crate::phonetic).
pub(crate) fn sound_prefix(code: &[u8]) -> Vec<u8> {
    [&[SOUND_MARK], code, &[WORD_END]].concat()
}

/// Splits the term of a word into that word and its field.
#[inline]
pub(crate) fn split_word(term: &[u8]) -> (&[u8], usize) {
    let (word, [_, _, high, low]) = term.split_last_chunk().expect("a term has its suffix");
    (word, u16::from_be_bytes([*high, *low]).into())
}

/// The start of the terms to which the entry of a stem or a sound leads.
pub(crate) fn stemmed_word(entry: &[u8]) -> &[u8] {
    &entry[memchr::memchr(WORD_END, entry).expect("a stem has its end") + 1..]
}

pub(crate) fn tag_of(term: &[u8]) -> &[u8] {
    &term[size_of::<u16>()..]
}
