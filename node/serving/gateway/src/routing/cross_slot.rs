//! Detects requests of standalone clients whose keys have different slots, and counts them by the
//! colocation rule that would allow them.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quoris_engine::{CommandError, Slot};
use quoris_topology::health::CrossSlotCount;
use quoris_types::colocation::{Colocation, PREFIX_BYTES_MAX, Scope};

/// The limit on the prefixes that are counted. Further requests count for their database.
const PREFIXES_MAX: usize = 64;

/// The slots and the common prefix of the keys of one command or transaction.
pub(crate) struct KeySet<'a> {
    colocation: &'a Colocation,
    /// The slot and the database of the first key.
    first: Option<(Slot, u16)>,
    is_cross_slot: bool,
    common_prefix: &'a [u8],
}

impl<'a> KeySet<'a> {
    pub(crate) fn new(colocation: &'a Colocation) -> Self {
        KeySet { colocation, first: None, is_cross_slot: false, common_prefix: &[] }
    }

    /// Returns the key's slot.
    pub(crate) fn add(&mut self, db: u16, key: &'a [u8]) -> Slot {
        let slot = self.colocation.slot_of(db, key);
        let Some((first_slot, _)) = self.first else {
            self.first = Some((slot, db));
            self.common_prefix = &key[..key.len().min(PREFIX_BYTES_MAX)];
            return slot;
        };
        self.is_cross_slot |= slot != first_slot;
        let len = self.common_prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
        self.common_prefix = &self.common_prefix[..len];
        slot
    }

    /// The slot of the first key.
    pub(crate) fn slot(&self) -> Option<Slot> {
        self.first.map(|(slot, _)| slot)
    }

    pub(crate) fn is_cross_slot(&self) -> bool {
        self.is_cross_slot
    }

    /// The common prefix up to its first colon, which by convention ends the namespace of a key.
    fn namespace(&self) -> Option<Scope> {
        let end = self.common_prefix.iter().position(|byte| *byte == b':')?;
        let prefix = &self.common_prefix[..=end];
        // It becomes part of a suggested shell command.
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b":._-".contains(byte);
        let prefix = Some(prefix).filter(|it| it.iter().all(is_plain) && !it.starts_with(b"-"))?;
        let scope = Scope::Prefix(str::from_utf8(prefix).ok()?.parse().ok()?);
        self.colocation.rules.iter().all(|rule| !rule.scope.overlaps(&scope)).then_some(scope)
    }
}

/// The cross-slot requests since the node started or `CONFIG RESETSTAT`.
#[derive(Default)]
pub struct CrossSlotStats(RefCell<BTreeMap<(u16, Scope), Count>>);

/// The number of requests, and the name of the latest command.
type Count = (u64, &'static str);

impl CrossSlotStats {
    /// Counts a request of a client in database `db`, and returns the rule that would allow it.
    pub(crate) fn record(&self, keys: &KeySet<'_>, db: u16, command: &'static str) -> Scope {
        self.add(keys, db, command, 1)
    }

    /// Like [`CrossSlotStats::record`], for several `requests`.
    pub(crate) fn add(
        &self,
        keys: &KeySet<'_>,
        db: u16,
        command: &'static str,
        requests: u64,
    ) -> Scope {
        let (mut counts, db) = (self.0.borrow_mut(), keys.first.map_or(db, |(_, db)| db));
        let has_room =
            |it: &Scope| counts.len() < PREFIXES_MAX || counts.contains_key(&(db, it.clone()));
        let scope = keys.namespace().filter(has_room).unwrap_or(Scope::Database(db));
        let count = counts.entry((db, scope.clone())).or_default();
        *count = (count.0 + requests, command);
        scope
    }

    /// Returns the counts, except those that a rule of `colocation` now covers.
    pub fn counts(&self, colocation: &Colocation) -> Vec<CrossSlotCount> {
        let counts = self.0.borrow();
        let uncovered = counts.iter().filter(|((db, scope), _)| {
            colocation.database_slot(*db).is_none()
                && colocation.rules.iter().all(|rule| !rule.scope.overlaps(scope))
        });
        uncovered
            .map(|((db, scope), &(requests, command))| CrossSlotCount {
                db: *db,
                scope: scope.clone(),
                requests,
                command: command.into(),
            })
            .collect()
    }

    pub fn reset(&self) {
        self.0.take();
    }
}

/// Appends the command that adds the rule for `scope`.
pub(crate) fn with_rule(error: &CommandError, scope: &Scope) -> CommandError {
    let error = error.as_str().trim_end_matches('.');
    CommandError::text(format!("{error}; to colocate them, run: cluster-cli colocate --{scope}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_rule_is_the_common_namespace_or_the_database() {
        let colocation: Colocation = "rule 1 prefix job:a".parse().expect("the record is valid");
        for (keys, expected) in [
            (&["bull:q:wait", "bull:q:meta"], "prefix bull:"),
            (&["user:1", "users"], "db 3"),
            (&["$(a):1", "$(a):2"], "db 3"),
            (&["job:a", "job:b"], "db 3"),
        ] {
            let mut set = KeySet::new(&colocation);
            keys.iter().for_each(|key| _ = set.add(3, key.as_bytes()));
            assert!(set.is_cross_slot());
            assert_eq!(CrossSlotStats::default().record(&set, 0, "del").to_string(), expected);
        }
    }

    #[test]
    fn the_number_of_prefixes_is_bounded() {
        let (colocation, stats) = (Colocation::default(), CrossSlotStats::default());
        for number in 0..1000 {
            let (key, mut set) = (format!("{number}:a"), KeySet::new(&colocation));
            set.add(0, key.as_bytes());
            stats.record(&set, 0, "del");
        }
        let counts = stats.counts(&colocation);
        assert_eq!(counts.len(), PREFIXES_MAX + 1);
        assert_eq!(counts.iter().map(|count| count.requests).sum::<u64>(), 1000);
    }
}
