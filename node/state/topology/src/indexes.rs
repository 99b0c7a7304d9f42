//! The definitions of the search indexes. Nodes validate them; the topology only orders
//! their changes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::change::ChangeError;
use crate::text::ByteString;

/// The limit on the number of indexes.
pub(crate) const INDEXES_MAX: usize = 10_000;
/// The limit on the total size of their names, aliases, arguments and synonyms.
pub(crate) const INDEXES_BYTES_MAX: usize = 4 << 20;
/// The number of changes whose IDs are kept.
const RECENT_CHANGES_MAX: usize = 256;

/// One version of the cluster's indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Indexes {
    version: u64,
    /// Sorted by database and name.
    records: Vec<IndexRecord>,
    /// Oldest first.
    recent_changes: Vec<u64>,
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
    /// The [IDs](IndexRecord::id) of the records to remove.
    pub remove: Vec<u64>,
    /// The records to add, or to replace those with the same database and name.
    pub set: Vec<IndexRecord>,
}

impl IndexRecord {
    fn key(&self) -> (u16, &[u8]) {
        (self.db, &self.name.0)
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

    /// All indexes, by database and name.
    pub fn records(&self) -> &[IndexRecord] {
        &self.records
    }

    pub fn in_database(&self, db: u16) -> &[IndexRecord] {
        let start = self.records.partition_point(|it| it.db < db);
        &self.records[start..self.records.partition_point(|it| it.db <= db)]
    }

    /// The indexes of one database, or of all.
    pub fn in_scope(&self, db: Option<u16>) -> &[IndexRecord] {
        db.map_or(&self.records, |db| self.in_database(db))
    }

    /// Looks up an index by its name, or else by an alias.
    pub fn find(&self, db: u16, name: &[u8]) -> Option<&IndexRecord> {
        match self.position_of((db, name)) {
            Ok(position) => Some(&self.records[position]),
            Err(_) => self.in_database(db).iter().find(|record| record.has_alias(name)),
        }
    }

    /// Whether the change with this [ID](IndexChange::id) is among the most recent ones.
    pub fn includes_change(&self, id: u64) -> bool {
        self.recent_changes.contains(&id)
    }

    fn position_of(&self, key: (u16, &[u8])) -> Result<usize, usize> {
        self.records.binary_search_by(|record| record.key().cmp(&key))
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
        next.records.retain(|record| !change.remove.contains(&record.id));
        for record in change.set {
            match next.position_of(record.key()) {
                Ok(position) => next.records[position] = record,
                Err(position) => next.records.insert(position, record),
            }
        }
        let bytes: usize = next.records.iter().map(IndexRecord::bytes).sum();
        if next.records.len() > INDEXES_MAX || bytes > INDEXES_BYTES_MAX {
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

    pub(crate) fn is_sorted(&self) -> bool {
        self.records.is_sorted_by(|previous, next| previous.key() < next.key())
    }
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
            let drop = IndexChange { id, base_version: id - 1, remove: vec![1], set: vec![] };
            indexes = indexes.changed(drop).unwrap().unwrap();
        }
        assert_eq!(indexes.changed(create), Err(ChangeError::IndexConflict));
        assert_eq!(indexes.records(), []);
    }

    #[test]
    fn names_and_aliases_belong_to_a_database() {
        let set = vec![record(1, 2, "b", &["x"]), record(2, 0, "b", &[]), record(3, 2, "a", &[])];
        let change = IndexChange { set, ..Default::default() };
        let indexes = Indexes::default().changed(change).unwrap().unwrap();
        let find = |db, name: &str| indexes.find(db, name.as_bytes()).map(|it| it.id);
        let found = [find(0, "b"), find(2, "b"), find(2, "x"), find(0, "x"), find(1, "b")];
        assert_eq!(found, [Some(2), Some(1), Some(1), None, None]);
        assert_eq!(indexes.in_database(2).len(), 2);
    }
}
