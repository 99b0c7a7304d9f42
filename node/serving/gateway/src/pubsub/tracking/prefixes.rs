//! The prefix table for broadcast mode (`CLIENT TRACKING … BCAST`).

use std::collections::{BTreeMap, BTreeSet};

/// Modified keys, each with the ID of its last writer if that is a client of this node.
pub(super) type ModifiedKeys = BTreeMap<Box<[u8]>, Option<u64>>;

/// Clients by prefix.
#[derive(Default)]
pub(super) struct Prefixes {
    by_prefix: BTreeMap<Vec<u8>, Prefix>,
}

#[derive(Default)]
struct Prefix {
    clients: BTreeSet<u64>,
    modified: ModifiedKeys,
}

impl Prefixes {
    pub(super) fn len(&self) -> usize {
        self.by_prefix.len()
    }

    pub(super) fn add(&mut self, prefix: &[u8], client: u64) {
        self.by_prefix.entry(prefix.to_vec()).or_default().clients.insert(client);
    }

    pub(super) fn remove(&mut self, prefix: &[u8], client: u64) {
        let Some(entry) = self.by_prefix.get_mut(prefix) else { return };
        entry.clients.remove(&client);
        if entry.clients.is_empty() {
            self.by_prefix.remove(prefix);
        }
    }

    /// Records a modified key under every prefix that it matches.
    pub(super) fn record_write(&mut self, key: &[u8], writer: Option<u64>) {
        for (_, entry) in self.by_prefix.iter_mut().filter(|(prefix, _)| key.starts_with(prefix)) {
            entry.modified.insert(key.into(), writer);
        }
    }

    /// Takes the recorded keys of each prefix, together with its clients.
    pub(super) fn take_modified(&mut self) -> Vec<(Vec<u64>, ModifiedKeys)> {
        let modified = self.by_prefix.values_mut().filter(|entry| !entry.modified.is_empty());
        let parts = modified.map(|entry| {
            (entry.clients.iter().copied().collect(), std::mem::take(&mut entry.modified))
        });
        parts.collect()
    }

    /// Discards the recorded keys, because everything is being invalidated.
    pub(super) fn clear_modified(&mut self) {
        self.by_prefix.values_mut().for_each(|entry| entry.modified.clear());
    }
}
