//! Text analysis: words, case folding, stop words and stems.
//!
//! A word is a run of letters, digits and underscores, or a run of symbols outside ASCII, such as
//! emoji. Spaces and punctuation of any script separate words. A backslash makes the next character
//! part of a word. Documents and queries share these rules through [`word_len`]. Chinese, Japanese and
//! Korean words are indexed in [`pieces`].
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/escaping/>.

use std::borrow::Cow;
use std::ops::Range;

use frostem::{Algorithm, Stemmer};
use quoris_resp::excerpt;
use quoris_types::version;
use unicase::UniCase;
use unicode_normalization::UnicodeNormalization as _;
use unicode_properties::{GeneralCategory, GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::error::{Result, invalid};

/// In ascending order.
pub(crate) const STOP_WORDS: &[&str] = &[
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Longer words are their own stems, which bounds the time of a stemmer.
const STEMMED_BYTES_MAX: usize = 128;

/// Only marks where a word may be broken, so words match without it.
const SOFT_HYPHEN: char = '\u{ad}';

/// The languages without a stemmer of their own, each with the one that it borrows.
const OTHER_LANGUAGES: &[(&str, Option<Algorithm>)] =
    &[("malay", Some(Algorithm::Indonesian)), ("tagalog", None), ("chinese", None)];

/// A position among the stemmers, followed by [`OTHER_LANGUAGES`]. It is valid only within a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Language(pub u8);

impl Language {
    pub fn english() -> Self {
        Language::parse(b"english").expect("the stemmer is enabled")
    }

    pub fn parse(name: &[u8]) -> Result<Self> {
        let name = excerpt(name).to_ascii_lowercase();
        let count = Algorithm::all().len() + OTHER_LANGUAGES.len();
        let language = (0..count as u8).map(Language).find(|language| language.name() == name);
        language.ok_or_else(|| invalid!("Invalid language"))
    }

    fn name_and_stemmer(self) -> (&'static str, Option<Algorithm>) {
        let (algorithms, position) = (Algorithm::all(), usize::from(self.0));
        match algorithms.get(position) {
            Some(algorithm) => (algorithm.name(), Some(*algorithm)),
            None => OTHER_LANGUAGES[position - algorithms.len()],
        }
    }

    pub fn name(self) -> &'static str {
        self.name_and_stemmer().0
    }

    /// The cluster version from which every node knows the language.
    pub fn min_version(self) -> u32 {
        let has_own_stemmer = usize::from(self.0) < Algorithm::all().len();
        if has_own_stemmer { version::SEARCH } else { version::EXTENDED_SEARCH }
    }

    pub fn stem(self, word: &str) -> Cow<'_, str> {
        match self.name_and_stemmer().1 {
            Some(algorithm) if word.len() <= STEMMED_BYTES_MAX => {
                Stemmer::new(algorithm).stem(word)
            }
            _ => Cow::Borrowed(word),
        }
    }
}

/// The role of a character in the division of a text into words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Separator,
    Letter,
    Symbol,
    /// Continues a word, but does not start one: an accent, or a joiner.
    Mark,
    /// A backslash with the character after it.
    Escaped,
}

fn class_of(character: char) -> Class {
    match character {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => Class::Letter,
        // The variation selectors only choose how a symbol is drawn.
        ..='\x7f' | '\u{fe0e}' | '\u{fe0f}' => Class::Separator,
        SOFT_HYPHEN | '\u{200c}' | '\u{200d}' => Class::Mark,
        _ => match (character.general_category_group(), character.general_category()) {
            (GeneralCategoryGroup::Mark, _) => Class::Mark,
            (GeneralCategoryGroup::Punctuation | GeneralCategoryGroup::Separator, _)
            | (
                _,
                GeneralCategory::Control
                | GeneralCategory::Format
                | GeneralCategory::ModifierSymbol,
            ) => Class::Separator,
            (GeneralCategoryGroup::Symbol, _) => Class::Symbol,
            _ => Class::Letter,
        },
    }
}

/// Returns the character at the start of `text`, unless that is not UTF-8.
pub(crate) fn first_character(text: &[u8]) -> Option<char> {
    match text {
        [byte @ ..0x80, ..] => Some(char::from(*byte)),
        _ => text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next(),
    }
}

/// The length of the first character of `text`, or of a byte that is not UTF-8.
pub(crate) fn character_len(text: &[u8]) -> usize {
    first_character(text).map_or(1, char::len_utf8)
}

/// Returns the length of the word at the start of `text`, with its backslashes; 0 if there is none.
/// Bytes that are not UTF-8 count as letters.
pub(crate) fn word_len(text: &[u8]) -> usize {
    let (mut len, mut word_class) = (0, None);
    loop {
        let (class, bytes) = match &text[len..] {
            [] => return len,
            [b'\\', escaped @ ..] if !escaped.is_empty() => {
                (Class::Escaped, 1 + character_len(escaped))
            }
            rest => first_character(rest)
                .map_or((Class::Letter, 1), |first| (class_of(first), first.len_utf8())),
        };
        let belongs = match class {
            Class::Separator => false,
            Class::Letter | Class::Symbol => *word_class.get_or_insert(class) == class,
            Class::Mark => len > 0,
            Class::Escaped => true,
        };
        if !belongs {
            return len;
        }
        len += bytes;
    }
}

/// Removes the backslashes that escape a byte.
pub(crate) fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return Cow::Borrowed(text);
    }
    let mut bytes = text.iter().copied();
    let next =
        || bytes.next().map(|byte| if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    std::iter::from_fn(next).collect()
}

/// Applies `fold` to the parts of `text` that are UTF-8.
fn fold_with(text: &[u8], fold: impl Fn(&str) -> String) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        folded.extend_from_slice(fold(chunk.valid()).as_bytes());
        folded.extend_from_slice(chunk.invalid());
    }
    folded
}

/// Applies Unicode's full case folding, by which `Straße` equals `STRASSE`. It maps each character
/// by itself, so a prefix folds to a prefix.
pub(crate) fn fold(text: &[u8]) -> Vec<u8> {
    fold_with(text, |text| UniCase::unicode(text).to_folded_case())
}

/// Like [`fold`], but does not expand a letter to several. Tags are identifiers, among which `weiß`
/// and `weiss` differ.
pub(crate) fn fold_tag(tag: &[u8]) -> Vec<u8> {
    let fold_letter = |letter: char| {
        let folded = UniCase::unicode(letter.encode_utf8(&mut [0; 4])).to_folded_case();
        if folded.chars().count() == 1 { folded } else { letter.to_lowercase().collect() }
    };
    fold_with(tag, |tag| tag.chars().map(fold_letter).collect())
}

/// Folds a word, and replaces invalid UTF-8.
pub(crate) fn fold_word(word: &[u8]) -> String {
    let mut folded = String::from_utf8(fold(word))
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
    if !word.is_ascii() {
        folded.retain(|character| character != SOFT_HYPHEN);
    }
    folded
}

/// Removes the accents and strokes of Latin, Greek and Cyrillic letters from a folded text. Returns
/// `None` if it has none.
pub(crate) fn without_accents(text: &str) -> Option<String> {
    if text.is_ascii() {
        return None;
    }
    let letters = text.nfd().filter(|character| !('\u{300}'..='\u{36f}').contains(character));
    let mut plain = String::with_capacity(text.len());
    for letter in letters.nfc() {
        match letter {
            'æ' => plain.push_str("ae"),
            'œ' => plain.push_str("oe"),
            'đ' => plain.push('d'),
            'ħ' => plain.push('h'),
            'ı' => plain.push('i'),
            'ł' => plain.push('l'),
            'ø' => plain.push('o'),
            _ => plain.push(letter),
        }
    }
    (plain != text).then_some(plain)
}

/// Whether a character is Han, kana or Hangul, in which spaces do not mark all ends of words.
pub(crate) fn is_unspaced(character: char) -> bool {
    matches!(
        u32::from(character),
        0x1100..=0x11ff | 0x3005..=0x3007 | 0x3041..=0x30ff | 0x3131..=0x318e | 0x31f0..=0x31ff
            | 0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xac00..=0xd7ff | 0xf900..=0xfaff
            | 0xff66..=0xffdc | 0x2_0000..=0x3_ffff
    )
}

/// Divides a word into what is indexed. Each [unspaced](is_unspaced) character starts a piece, which
/// includes the next one if that is unspaced too. Any part of such a run is thus a phrase of pairs,
/// or the start of a piece. The text between the runs is not divided.
pub(crate) fn pieces(word: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let unspaced_len =
        |at: usize| first_character(&word[at..]).filter(|it| is_unspaced(*it)).map(char::len_utf8);
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at;
        if let Some(len) = unspaced_len(at) {
            at += len;
            return Some(start..at + unspaced_len(at).unwrap_or(0));
        }
        while at < word.len() && unspaced_len(at).is_none() {
            at += character_len(&word[at..]);
        }
        (start < at).then_some(start..at)
    })
}

/// Calls `visit` with each folded [piece](pieces) of the words of a text, and with its bytes there. It
/// gets the piece in `buffer`, and may change it.
#[inline]
pub(crate) fn for_each_word<E>(
    text: &[u8],
    buffer: &mut Vec<u8>,
    mut visit: impl FnMut(&mut Vec<u8>, Range<usize>) -> Result<(), E>,
) -> Result<(), E> {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let is_separator = |byte: &u8| byte.is_ascii() && *byte != b'\\' && !is_letter(byte);
    let mut at = 0;
    while let Some(skipped) = text[at..].iter().position(|byte| !is_separator(byte)) {
        at += skipped;
        let rest = &text[at..];
        let mut len = rest.iter().take_while(|byte| is_letter(byte)).count();
        // Most words are ASCII, and need neither decoding nor an allocation.
        if rest.get(len).is_none_or(is_separator) {
            buffer.clear();
            buffer.extend(rest[..len].iter().map(u8::to_ascii_lowercase));
            visit(buffer, at..at + len)?;
        } else {
            len = word_len(rest);
            for Range { start, end } in pieces(&rest[..len]) {
                *buffer = fold_word(&unescape(&rest[start..end])).into_bytes();
                if !buffer.is_empty() {
                    visit(buffer, at + start..at + end)?;
                }
            }
        }
        at += len.max(character_len(rest));
    }
    Ok(())
}

/// Iterates over the folded words of a text, which are not divided into pieces.
pub(crate) fn words(mut text: &[u8]) -> impl Iterator<Item = String> {
    let next = move || {
        let len = word_len(text);
        let word = text.split_off(..len.max(character_len(text)))?;
        Some(fold_word(&unescape(&word[..len])))
    };
    std::iter::from_fn(next).filter(|word| !word.is_empty())
}
