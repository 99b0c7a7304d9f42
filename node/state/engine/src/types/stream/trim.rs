//! Stream trimming (`XTRIM`, and `XADD` with `MAXLEN` or `MINID`). Entries are stored in nodes,
//! each identified by its *master* ID, that of the first entry added to it.

use alloc::vec::Vec;

use triomphe::Arc;

use super::{Node, ReferencePolicy, Stream, StreamId};
use crate::types::LazyFreeable;

/// Which entries trimming keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// `MAXLEN`: at most this many entries.
    Length(u64),
    /// `MINID`: entries with at least this ID.
    Id(StreamId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimOptions {
    pub threshold: Threshold,
    /// Removes only whole nodes (`~`).
    pub approximate: bool,
    /// Maximum number of entries to remove, or 0 for no limit.
    pub limit: u64,
    /// How to treat entries that consumer groups reference: `KEEPREF`, `DELREF` or `ACKED`.
    pub references: ReferencePolicy,
}

/// Entries removed from a stream, for lazy freeing.
#[derive(Debug, Default)]
#[must_use = "dropping these may be slow; pass them to WriteCx::discard"]
pub struct RemovedEntries {
    len: u64,
    /// The nodes that were removed whole.
    nodes: Vec<Arc<Node>>,
    /// The removed IDs, collected only for `DELREF` and `ACKED`.
    ids: Vec<StreamId>,
}

impl RemovedEntries {
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns the removed IDs. Empty unless the policy is `DELREF` or `ACKED`.
    pub fn ids(&self) -> &[StreamId] {
        &self.ids
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl LazyFreeable for RemovedEntries {
    fn allocation_count(&self) -> usize {
        self.nodes.len()
    }
}

impl Stream {
    /// Removes the oldest entries.
    pub fn trim(&mut self, options: TrimOptions) -> RemovedEntries {
        let mut removed = RemovedEntries::default();
        removed.len = match options.references {
            ReferencePolicy::Acknowledged if self.has_groups() => {
                self.trim_acknowledged(options, &mut removed.ids)
            }
            _ => self.trim_oldest(options, &mut removed),
        };
        self.refresh_first_id(removed.len > 0);
        removed
    }

    fn trim_oldest(&mut self, options: TrimOptions, removed: &mut RemovedEntries) -> u64 {
        let mut trimmed = 0;
        while let Some((&master, node)) = self.nodes.first_key_value() {
            let live_count = node.live_count();
            let reached_max_len =
                matches!(options.threshold, Threshold::Length(max_len) if self.len <= max_len);
            if reached_max_len || options.limit > 0 && trimmed + live_count > options.limit {
                break;
            }
            let removes_node = match options.threshold {
                Threshold::Length(max_len) => self.len - live_count >= max_len,
                Threshold::Id(id) => node.last_id(master) < id,
            };
            if !removes_node {
                if !options.approximate {
                    trimmed += self.trim_within_node(master, options, &mut removed.ids);
                }
                break;
            }
            self.remove_node_references(master, options.references, &mut removed.ids);
            removed.nodes.push(self.take_node(master));
            self.len -= live_count;
            trimmed += live_count;
        }
        trimmed
    }

    /// Removes the groups' references to all entries of a node, unless they are to be kept.
    fn remove_node_references(
        &mut self,
        master: StreamId,
        references: ReferencePolicy,
        removed_ids: &mut Vec<StreamId>,
    ) {
        if references == ReferencePolicy::Keep || !self.has_groups() {
            return;
        }
        let last = self.nodes[&master].last_id(master);
        let first = removed_ids.len();
        removed_ids.extend(self.range(master, last).map(|entry| entry.id));
        removed_ids[first..].iter().for_each(|id| {
            self.acknowledge_in_all_groups(*id);
        });
    }

    /// Removes entries one by one from the node that straddles the threshold.
    fn trim_within_node(
        &mut self,
        master: StreamId,
        options: TrimOptions,
        removed_ids: &mut Vec<StreamId>,
    ) -> u64 {
        let (mut trimmed, len, first) = (0, self.len, removed_ids.len());
        self.change_node(master, |node| {
            let mut offset = node.start_offset();
            while offset < node.end_offset() {
                let (entry, next) = node.read(master, offset);
                let (id, deleted) = (entry.id, entry.is_deleted());
                let is_kept = match options.threshold {
                    Threshold::Length(max_len) => len - trimmed <= max_len,
                    Threshold::Id(bound) => id >= bound && !deleted,
                };
                if is_kept {
                    break;
                }
                if !deleted {
                    node.delete(offset);
                    trimmed += 1;
                    if options.references == ReferencePolicy::Delete {
                        removed_ids.push(id);
                    }
                }
                offset = next;
            }
        });
        self.len -= trimmed;
        removed_ids[first..].iter().for_each(|id| {
            self.acknowledge_in_all_groups(*id);
        });
        trimmed
    }

    /// Removes only entries that all groups have acknowledged, and skips the others.
    fn trim_acknowledged(&mut self, options: TrimOptions, removed_ids: &mut Vec<StreamId>) -> u64 {
        let mut trimmed = 0;
        let mut from = Some(StreamId::MIN);
        while let Some(start) = from
            && let Some((&master, node)) = self.nodes.range(start..).next()
        {
            let last = node.last_id(master);
            let candidates = self.trim_candidates(master, last, options);
            let is_unreferenced = |id: &StreamId| !self.is_referenced(*id);
            let removes_node = candidates.len() as u64 == node.live_count()
                && candidates.iter().all(is_unreferenced);
            let ids: Vec<_> = candidates.into_iter().filter(is_unreferenced).collect();
            // The limit is checked once per node, so an exact trim counts the whole node.
            let removal_count =
                if options.approximate { ids.len() as u64 } else { node.live_count() };
            let exceeds_limit = options.limit > 0 && trimmed + removal_count > options.limit;
            if exceeds_limit || options.approximate && !removes_node {
                break;
            }
            let mut stopped_within_node = false;
            for id in ids {
                stopped_within_node =
                    matches!(options.threshold, Threshold::Length(max_len) if self.len <= max_len);
                if stopped_within_node {
                    break;
                }
                self.delete_entry(id);
                removed_ids.push(id);
                trimmed += 1;
            }
            let reached_min_id = matches!(options.threshold, Threshold::Id(bound) if last >= bound);
            let reached_max_len =
                matches!(options.threshold, Threshold::Length(max_len) if self.len <= max_len);
            if stopped_within_node || reached_min_id || reached_max_len {
                break;
            }
            from = master.next();
        }
        trimmed
    }

    /// Returns the IDs in a node that the threshold would remove, ignoring references.
    fn trim_candidates(
        &self,
        master: StreamId,
        last: StreamId,
        options: TrimOptions,
    ) -> Vec<StreamId> {
        let count_max = match options.threshold {
            // Only whole nodes are removed, so a node that straddles the threshold stays.
            Threshold::Length(max_len) if options.approximate => self.len.saturating_sub(max_len),
            // For an exact `MAXLEN`, the caller checks the length before each removal.
            _ => u64::MAX,
        };
        let ids = self.range(master, last).map(|entry| entry.id);
        let below = ids.take_while(|id| match options.threshold {
            Threshold::Length(_) => true,
            Threshold::Id(bound) => *id < bound,
        });
        below.take(usize::try_from(count_max).unwrap_or(usize::MAX)).collect()
    }
}
