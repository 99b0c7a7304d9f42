//! Groups of words that find each other. Queries expand them, so they do not affect an index.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Result;
use crate::text::{fold_word, without_accents};
use crate::value::check_name;

#[derive(Clone, Debug, Default)]
pub struct Synonyms {
    /// The groups of each word, by whether its accents have been removed.
    groups: BTreeMap<(bool, Vec<u8>), BTreeSet<Vec<u8>>>,
    /// The words of each group.
    words: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
}

impl Synonyms {
    /// Returns the form in which a word is stored.
    ///
    /// # Errors
    /// Fails if the word or the name of its group is too long.
    pub fn normalize(group: &[u8], word: &[u8]) -> Result<Vec<u8>> {
        check_name(group).and(check_name(word))?;
        Ok(fold_word(word).into_bytes())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Iterates over the words of each group that has a word.
    pub(crate) fn of(&self, word: &str, ignores_accents: bool) -> impl Iterator<Item = &[u8]> {
        let plain = ignores_accents.then(|| without_accents(word)).flatten();
        let groups = self.groups.get(&(ignores_accents, plain.as_deref().unwrap_or(word).into()));
        groups.into_iter().flatten().flat_map(|group| &self.words[group]).map(Vec::as_slice)
    }
}

/// Collects pairs of a [normalized](Synonyms::normalize) word and a group.
impl<'a> FromIterator<(&'a [u8], &'a [u8])> for Synonyms {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], &'a [u8])>>(pairs: I) -> Self {
        let mut synonyms = Synonyms::default();
        for (word, group) in pairs {
            let plain = str::from_utf8(word)
                .ok()
                .and_then(without_accents)
                .map_or_else(|| word.to_vec(), Vec::from);
            for key in [(false, word.to_vec()), (true, plain)] {
                synonyms.groups.entry(key).or_default().insert(group.to_vec());
            }
            synonyms.words.entry(group.to_vec()).or_default().insert(word.to_vec());
        }
        synonyms
    }
}
