//! The definitions of the search indexes. Nodes validate them; the topology only orders
//! their changes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::change::ChangeError;
use crate::dictionaries::{DICTIONARIES_BYTES_MAX, Dictionary, WordChange};
use crate::shared_map::SharedMap;
use crate::text::ByteString;

/// The limit on the number of indexes.
pub(crate) const INDEXES_MAX: usize = 10_000;
/// The limit on the total size of their names, aliases, arguments and synonyms.
pub(crate) const INDEXES_BYTES_MAX: usize = 4 << 20;
/// The number of changes whose IDs are kept.
const RECENT_CHANGES_MAX: usize = 256;

/// A database, and a name in it.
type Name = (u16, ByteString);

/// One version of the cluster's indexes and dictionaries. It shares them with the other versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "IndexesSnapshot", into = "IndexesSnapshot")]
pub struct Indexes {
    version: u64,
    records: SharedMap<Name, IndexRecord>,
    /// Each alias with the name of its index.
    aliases: SharedMap<(Name, ByteString)>,
    dictionaries: SharedMap<Name, Dictionary>,
    /// The name of each index and dictionary, by its ID.
    ids: SharedMap<u64, Name>,
    /// The sum of [`IndexRecord::bytes`].
    bytes: usize,
    dictionary_bytes: usize,
    /// Oldest first.
    recent_changes: Vec<u64>,
}

/// The serialized form of [`Indexes`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IndexesSnapshot {
    version: u64,
    /// Sorted by database and name.
    records: Vec<IndexRecord>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dictionaries: Vec<Dictionary>,
    recent_changes: Vec<u64>,
}

impl From<Indexes> for IndexesSnapshot {
    fn from(indexes: Indexes) -> Self {
        IndexesSnapshot {
            version: indexes.version,
            records: indexes.records().cloned().collect(),
            dictionaries: indexes.dictionaries().cloned().collect(),
            recent_changes: indexes.recent_changes,
        }
    }
}

impl From<IndexesSnapshot> for Indexes {
    fn from(snapshot: IndexesSnapshot) -> Self {
        let IndexesSnapshot { version, records, dictionaries, recent_changes } = snapshot;
        let mut indexes = Indexes { version, recent_changes, ..Indexes::default() };
        records.into_iter().for_each(|record| indexes.insert(record));
        dictionaries.into_iter().for_each(|dictionary| indexes.insert_dictionary(dictionary));
        indexes
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexRecord {
    /// Random. An index gets a new one whenever its arguments change.
    pub id: u64,
    pub db: u16,
    pub name: ByteString,
    /// The arguments of `FT.CREATE` that follow the name.
    pub arguments: Vec<ByteString>,
    pub aliases: Vec<ByteString>,
    /// None is ever removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub synonyms: BTreeSet<Synonym>,
}

/// A word, and the name of a group that has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Synonym(pub ByteString, pub ByteString);

/// An atomic change of some indexes. It is rejected unless it is based on the current version, so a
/// delayed duplicate has no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexChange {
    /// Random. After a failure, it tells the proposer whether the change was applied.
    pub id: u64,
    pub base_version: u64,
    /// The [IDs](IndexRecord::id) of the records and dictionaries to remove.
    pub remove: Vec<u64>,
    /// The records to add, or to replace those with the same database and name.
    pub set: Vec<IndexRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub words: Option<WordChange>,
}

impl IndexRecord {
    fn alias_entries(&self) -> impl Iterator<Item = (Name, ByteString)> {
        self.aliases.iter().map(|alias| ((self.db, alias.clone()), self.name.clone()))
    }

    /// Differs between any two records that give a query different meanings.
    pub fn revision(&self) -> u64 {
        self.id.wrapping_add(self.synonyms.len() as u64)
    }

    pub fn has_alias(&self, alias: &[u8]) -> bool {
        self.aliases.iter().any(|it| it.0 == alias)
    }

    /// The size of its strings, and of their delimiters in the encoded topology.
    pub fn bytes(&self) -> usize {
        let strings = self.arguments.iter().chain(&self.aliases).chain([&self.name]);
        let synonyms = self.synonyms.iter().flat_map(|Synonym(word, group)| [word, group]);
        strings.chain(synonyms).map(|it| it.0.len() + 3).sum()
    }
}

impl Indexes {
    /// Increases by one with each change; 0 before the first.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// All indexes, by database and name.
    pub fn records(&self) -> impl Iterator<Item = &IndexRecord> {
        self.records.iter().map(|(_, record)| record)
    }

    pub fn in_database(&self, db: u16) -> impl Iterator<Item = &IndexRecord> {
        in_scope(&self.records, Some(db))
    }

    /// The IDs of what a flush of one database, or of all, removes.
    pub fn ids_in_scope(&self, db: Option<u16>) -> impl Iterator<Item = u64> {
        let dictionaries = in_scope(&self.dictionaries, db).map(|dictionary| dictionary.id);
        in_scope(&self.records, db).map(|record| record.id).chain(dictionaries)
    }

    /// By database and name.
    pub fn dictionaries(&self) -> impl Iterator<Item = &Dictionary> {
        in_scope(&self.dictionaries, None)
    }

    pub fn dictionary(&self, db: u16, name: &[u8]) -> Option<&Dictionary> {
        lookup(&self.dictionaries, db, name)
    }

    /// Iterates over the records that are new or changed in comparison with `other`, at a cost that
    /// depends on their number. If a snapshot was loaded in between, these are all records.
    pub fn records_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a IndexRecord> {
        self.records.unshared(&other.records).map(|(_, record)| record)
    }

    /// Looks up an index by its name, or else by an alias.
    pub fn find(&self, db: u16, name: &[u8]) -> Option<&IndexRecord> {
        lookup(&self.records, db, name).or_else(|| {
            let mut aliases = self.aliases.seek(|(alias, _)| borrowed(alias) < (db, name));
            let ((alias, target), ()) = aliases.next()?;
            lookup(&self.records, db, &target.0).filter(|_| borrowed(alias) == (db, name))
        })
    }

    pub fn contains(&self, id: u64) -> bool {
        self.ids.seek(|other| *other < id).next().is_some_and(|(found, _)| *found == id)
    }

    /// Whether the change with this [ID](IndexChange::id) is among the most recent ones.
    pub fn includes_change(&self, id: u64) -> bool {
        self.recent_changes.contains(&id)
    }

    /// Replaces the record with the same database and name.
    fn insert(&mut self, record: IndexRecord) {
        let name = (record.db, record.name.clone());
        self.remove(&name);
        record.alias_entries().for_each(|alias| self.aliases.insert(alias, ()));
        self.ids.insert(record.id, name.clone());
        self.bytes += record.bytes();
        self.records.insert(name, record);
    }

    fn remove(&mut self, name: &Name) {
        if let Some((_, record)) = self.records.remove(name).as_deref() {
            record.alias_entries().for_each(|alias| _ = self.aliases.remove(&alias));
            self.ids.remove(&record.id);
            self.bytes -= record.bytes();
        }
    }

    /// An empty dictionary is not kept.
    fn insert_dictionary(&mut self, dictionary: Dictionary) {
        let name = (dictionary.db, dictionary.name.clone());
        self.remove_dictionary(&name);
        if dictionary.word_count() > 0 {
            self.ids.insert(dictionary.id, name.clone());
            self.dictionary_bytes += dictionary.bytes;
            self.dictionaries.insert(name, dictionary);
        }
    }

    fn remove_dictionary(&mut self, name: &Name) {
        if let Some((_, dictionary)) = self.dictionaries.remove(name).as_deref() {
            self.ids.remove(&dictionary.id);
            self.dictionary_bytes -= dictionary.bytes;
        }
    }

    /// Returns the next version, or `None` if the change has already been applied.
    pub(crate) fn changed(&self, change: IndexChange) -> Result<Option<Self>, ChangeError> {
        if self.includes_change(change.id) {
            return Ok(None);
        }
        if change.base_version != self.version {
            return Err(ChangeError::IndexConflict);
        }
        let mut next = self.clone();
        for id in &change.remove {
            match next.ids.remove(id).as_deref() {
                Some((_, name)) if next.find(name.0, &name.1.0).is_some_and(|it| it.id == *id) => {
                    next.remove(name)
                }
                Some((_, name)) => next.remove_dictionary(name),
                None => {}
            }
        }
        if let Some(WordChange { db, dictionary: name, is_removal, words }) = change.words {
            let existing = next.dictionary(db, &name.0).cloned();
            let mut dictionary = existing.unwrap_or_else(|| Dictionary::new(change.id, db, name));
            dictionary.change(words, is_removal);
            next.insert_dictionary(dictionary);
            if next.dictionary_bytes > DICTIONARIES_BYTES_MAX {
                return Err(ChangeError::DictionariesTooLarge);
            }
        }
        change.set.into_iter().for_each(|record| next.insert(record));
        if next.count() > INDEXES_MAX || next.bytes > INDEXES_BYTES_MAX {
            return Err(ChangeError::TooManyIndexes);
        }
        next.version += 1;
        next.recent_changes.push(change.id);
        next.recent_changes.drain(..next.recent_changes.len().saturating_sub(RECENT_CHANGES_MAX));
        Ok(Some(next))
    }

    pub(crate) fn is_initial(&self) -> bool {
        self.version == 0
    }
}

fn borrowed((db, name): &Name) -> (u16, &[u8]) {
    (*db, &name.0)
}

fn lookup<'a, V>(map: &'a SharedMap<Name, V>, db: u16, name: &[u8]) -> Option<&'a V> {
    let (found, value) = map.seek(|other| borrowed(other) < (db, name)).next()?;
    (borrowed(found) == (db, name)).then_some(value)
}

/// Iterates over the values of one database, or of all.
fn in_scope<V>(map: &SharedMap<Name, V>, db: Option<u16>) -> impl Iterator<Item = &V> {
    map.seek(move |name| Some(name.0) < db)
        .take_while(move |(name, _)| db.is_none_or(|db| name.0 == db))
        .map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn record(id: u64, db: u16, name: &str, aliases: &[&str]) -> IndexRecord {
        let text = |text: &&str| ByteString(text.as_bytes().to_vec());
        let aliases = aliases.iter().map(text).collect();
        IndexRecord {
            id,
            db,
            name: text(&name),
            arguments: Vec::new(),
            aliases,
            synonyms: BTreeSet::new(),
        }
    }

    #[test]
    fn delayed_duplicate_does_not_restore_an_index() {
        let create = IndexChange { id: 1, set: vec![record(1, 0, "a", &[])], ..Default::default() };
        let mut indexes = Indexes::default().changed(create.clone()).unwrap().unwrap();
        for id in 2..2 + RECENT_CHANGES_MAX as u64 {
            assert_eq!(indexes.changed(create.clone()), Ok(None));
            let drop =
                IndexChange { id, base_version: id - 1, remove: vec![1], ..Default::default() };
            indexes = indexes.changed(drop).unwrap().unwrap();
        }
        assert_eq!(indexes.changed(create), Err(ChangeError::IndexConflict));
        assert_eq!(indexes.count(), 0);
    }

    #[test]
    fn names_and_aliases_belong_to_a_database() {
        let set = vec![record(1, 2, "b", &["x"]), record(2, 0, "b", &[]), record(3, 2, "a", &[])];
        let change = IndexChange { set, ..Default::default() };
        let indexes = Indexes::default().changed(change).unwrap().unwrap();
        let find = |db, name: &str| indexes.find(db, name.as_bytes()).map(|it| it.id);
        let found = [find(0, "b"), find(2, "b"), find(2, "x"), find(0, "x"), find(1, "b")];
        assert_eq!(found, [Some(2), Some(1), Some(1), None, None]);
        assert_eq!(indexes.in_database(2).count(), 2);
    }

    #[test]
    fn replaced_and_removed_records_leave_nothing_behind() {
        let set = vec![record(1, 0, "a", &["x", "y"]), record(2, 0, "b", &["z"])];
        let first = Indexes::default().changed(IndexChange { set, ..Default::default() });
        let (first, replacement) = (first.unwrap().unwrap(), record(3, 0, "a", &["z"]));
        let (remove, set) = (vec![2], vec![replacement.clone()]);
        let change = IndexChange { id: 1, base_version: 1, remove, set, words: None };
        let second = first.changed(change).unwrap().unwrap();
        assert_eq!(second, Indexes::from(IndexesSnapshot::from(second.clone())));
        assert_eq!((second.find(0, b"x"), second.find(0, b"z")), (None, Some(&replacement)));
        assert!(first.records_not_in(&second).map(|record| record.id).eq([1, 2]));
    }
}
