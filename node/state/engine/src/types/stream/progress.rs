//! A consumer group's `entries-read` counter and lag.
//!
//! The counter can be incremented only while no entry between the group's position and the end of
//! the stream has been deleted. Otherwise it can be derived for only a few IDs, and stays unknown
//! until the group reaches one of them.

use super::{Group, Stream, StreamId};

impl Stream {
    /// Returns whether an entry with an ID of at least `from` may have been deleted (not trimmed).
    fn has_gaps_from(&self, from: StreamId) -> bool {
        !self.is_empty() && self.max_deleted_id != StreamId::MIN && from <= self.max_deleted_id
    }

    /// Returns the number of entries ever added up to and including `id`, if it can be determined.
    pub fn entries_up_to(&self, id: StreamId) -> Option<i64> {
        let added = self.entries_added as i64;
        if added == 0 {
            return Some(0);
        }
        if self.is_empty() && id <= self.last_id {
            return Some(added);
        }
        if id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(added);
        }
        let has_no_gaps =
            self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id;
        let removed = added.wrapping_sub(self.len as i64);
        match id.cmp(&self.first_id) {
            core::cmp::Ordering::Less if has_no_gaps => Some(removed),
            core::cmp::Ordering::Equal if has_no_gaps => Some(removed.wrapping_add(1)),
            _ => None,
        }
    }

    /// Returns the number of entries that a group has not read yet, if it can be determined.
    pub fn lag_of(&self, group: &Group) -> Option<i64> {
        if self.entries_added == 0 || self.is_empty() {
            return Some(0);
        }
        if group.last_id < self.first_id && self.max_deleted_id < self.first_id {
            // All removed entries precede the remaining ones.
            return Some(self.len as i64);
        }
        let counted = group.entries_read.filter(|_| !self.has_gaps_from(group.last_id));
        let entries_read = counted.or_else(|| self.entries_up_to(group.last_id))?;
        Some((self.entries_added as i64).wrapping_sub(entries_read))
    }

    /// Records `id` as the group's last delivered entry, and updates its `entries-read`.
    pub fn advance_group(&mut self, group_name: &[u8], id: StreamId) {
        let Some(group) = self.group(group_name) else { return };
        if id <= group.last_id {
            return;
        }
        let can_increment = group.last_id >= self.first_id && !self.has_gaps_from(group.last_id);
        let entries_read = match group.entries_read {
            Some(entries_read) if can_increment => Some(entries_read.wrapping_add(1)),
            _ if self.entries_added > 0 => self.entries_up_to(id),
            unchanged => unchanged,
        };
        if let Some(group) = self.group_mut(group_name) {
            // Snapshots write -1 for an unknown counter.
            group.entries_read = entries_read.filter(|entries_read| *entries_read != -1);
            group.last_id = id;
        }
    }
}
