//! The dictionaries of `FT.SPELLCHECK`. They are versioned together with the [indexes](crate::Indexes).

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::shared_map::SharedMap;
use crate::text::ByteString;

/// The limit on the total size of all dictionaries.
pub(crate) const DICTIONARIES_BYTES_MAX: usize = 2 << 20;
/// The encoded size of a dictionary and of a word, without their text.
const DICTIONARY_OVERHEAD_BYTES: usize = 64;
const WORD_OVERHEAD_BYTES: usize = 3;

/// A set of words. It exists only while it has any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "DictionaryRecord", into = "DictionaryRecord")]
pub struct Dictionary {
    /// The ID of the change that created it.
    pub(crate) id: u64,
    pub db: u16,
    pub name: ByteString,
    words: SharedMap<ByteString>,
    pub(crate) bytes: usize,
}

/// The serialized form of a [`Dictionary`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DictionaryRecord {
    id: u64,
    db: u16,
    name: ByteString,
    words: Vec<ByteString>,
}

/// Adds words to a dictionary, or removes them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WordChange {
    pub db: u16,
    pub dictionary: ByteString,
    pub is_removal: bool,
    pub words: Vec<ByteString>,
}

impl Dictionary {
    pub(crate) fn new(id: u64, db: u16, name: ByteString) -> Self {
        let bytes = DICTIONARY_OVERHEAD_BYTES + name.0.len();
        Dictionary { id, db, name, words: SharedMap::default(), bytes }
    }

    pub fn word_count(&self) -> usize {
        self.words.len()
    }

    /// In ascending order.
    pub fn words(&self) -> impl Iterator<Item = &[u8]> {
        self.words.iter().map(|(word, ())| &word.0[..])
    }

    pub fn contains(&self, word: &[u8]) -> bool {
        self.words.seek(|other| *other.0 < *word).next().is_some_and(|(found, ())| found.0 == word)
    }

    pub(crate) fn change(&mut self, words: Vec<ByteString>, is_removal: bool) {
        for word in words {
            let bytes = WORD_OVERHEAD_BYTES + word.0.len();
            if self.words.remove(&word).is_some() {
                self.bytes -= bytes;
            }
            if !is_removal {
                self.words.insert(word, ());
                self.bytes += bytes;
            }
        }
    }
}

impl From<Dictionary> for DictionaryRecord {
    fn from(Dictionary { id, db, name, words, .. }: Dictionary) -> Self {
        DictionaryRecord {
            id,
            db,
            name,
            words: words.iter().map(|(word, ())| word.clone()).collect(),
        }
    }
}

impl From<DictionaryRecord> for Dictionary {
    fn from(DictionaryRecord { id, db, name, words }: DictionaryRecord) -> Self {
        let mut dictionary = Dictionary::new(id, db, name);
        dictionary.change(words, /* is_removal */ false);
        dictionary
    }
}
