//! Sums the memory of keys by their prefix, in bounded memory.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::Serialize;

use super::big_keys::printable;

/// At twice this number, the smaller half is forgotten.
const PREFIXES_KEPT: usize = 1000;
/// A longer prefix is cut off.
const PREFIX_BYTES_MAX: usize = 256;

/// The keys of one database whose names are equal up to the first colon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PrefixTotal {
    pub db: u16,
    /// Includes the colon, and is empty for names without one. Unprintable characters are escaped.
    pub prefix: String,
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Total {
    keys: u64,
    bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct PrefixTotals(BTreeMap<(u16, Vec<u8>), Total>);

impl PrefixTotals {
    pub fn add_key(&mut self, db: u16, name: &[u8], bytes: u64) {
        let len = name.iter().position(|byte| *byte == b':').map_or(0, |colon| colon + 1);
        self.add((db, name[..len.min(PREFIX_BYTES_MAX)].to_vec()), Total { keys: 1, bytes });
    }

    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(prefix, total)| self.add(prefix.clone(), *total));
    }

    fn add(&mut self, prefix: (u16, Vec<u8>), added: Total) {
        let total = self.0.entry(prefix).or_default();
        total.keys += added.keys;
        total.bytes += added.bytes;
        if self.0.len() >= 2 * PREFIXES_KEPT {
            let kept = self.by_size().take(PREFIXES_KEPT);
            self.0 = kept.map(|(prefix, total)| (prefix.clone(), *total)).collect();
        }
    }

    pub fn largest(&self, count: usize) -> Vec<PrefixTotal> {
        let describe = |((db, prefix), total): (&(u16, Vec<u8>), &Total)| PrefixTotal {
            db: *db,
            prefix: printable(prefix),
            keys: total.keys,
            bytes: total.bytes,
        };
        self.by_size().take(count).map(describe).collect()
    }

    fn by_size(&self) -> impl Iterator<Item = (&(u16, Vec<u8>), &Total)> {
        let mut totals: Vec<_> = self.0.iter().collect();
        totals.sort_by_key(|(_, total)| Reverse(total.bytes));
        totals.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_prefix_survives_many_small_ones() {
        let mut totals = PrefixTotals::default();
        for number in 0..10 * PREFIXES_KEPT {
            totals.add_key(0, format!("{number}:x").as_bytes(), 1);
            totals.add_key(0, format!("user:{number}:name").as_bytes(), 10);
            assert!(totals.0.len() < 2 * PREFIXES_KEPT);
        }
        totals.add_key(3, b"plain", 50);
        let expected = [
            PrefixTotal { db: 0, prefix: "user:".into(), keys: 10_000, bytes: 100_000 },
            PrefixTotal { db: 3, prefix: String::new(), keys: 1, bytes: 50 },
        ];
        assert_eq!(totals.largest(2), expected);
    }
}
