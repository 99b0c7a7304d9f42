//! The `ACL LOG` of denied commands and failed authentications.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Identical denials within this interval are merged into one record.
pub const MERGE_WINDOW_MS: u64 = 60_000;
/// Number of recent records that are searched for a match.
const MERGE_CANDIDATES: usize = 10;

/// The cause of a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Command,
    Key,
    Channel,
    Auth,
}

impl Reason {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Auth => "auth",
        }
    }
}

/// Where the denied command was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    TopLevel,
    Multi,
    Lua,
}

impl Context {
    pub const fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Lua => "lua",
        }
    }
}

/// One denial, or several identical ones.
#[derive(Clone, Debug)]
pub struct Record {
    pub id: u64,
    pub count: u64,
    pub reason: Reason,
    pub context: Context,
    /// The command, key or channel.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The last client, as `CLIENT LIST` describes it.
    pub client: String,
    pub created_ms: u64,
    pub updated_ms: u64,
}

/// Recent denials, newest first.
#[derive(Default)]
pub struct Log {
    records: RefCell<VecDeque<Record>>,
    next_id: Cell<u64>,
}

impl Log {
    /// Adds a denial, assigning its ID, and keeps at most `limit` records.
    pub(crate) fn add(&self, record: Record, limit: usize) {
        let mut records = self.records.borrow_mut();
        let is_mergeable = |existing: &Record| {
            let (left, right) = (existing, &record);
            (left.reason, left.context, &left.object, &left.user)
                == (right.reason, right.context, &right.object, &right.user)
                && right.updated_ms.abs_diff(left.updated_ms) <= MERGE_WINDOW_MS
        };
        let mergeable = records.iter().take(MERGE_CANDIDATES).position(is_mergeable);
        if let Some(mut existing) = mergeable.and_then(|index| records.remove(index)) {
            existing.count += 1;
            (existing.client, existing.updated_ms) = (record.client, record.updated_ms);
            records.push_front(existing);
        } else if limit > 0 {
            let id = self.next_id.get();
            self.next_id.set(id + 1);
            records.push_front(Record { id, ..record });
        }
        records.truncate(limit);
    }

    /// Returns up to `limit` of the newest records.
    pub fn latest(&self, limit: usize) -> Vec<Record> {
        self.records.borrow().iter().take(limit).cloned().collect()
    }

    pub fn reset(&self) {
        self.records.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(object: &str, at_ms: u64) -> Record {
        Record {
            id: 0,
            count: 1,
            reason: Reason::Key,
            context: Context::TopLevel,
            object: object.into(),
            user: b"al".to_vec(),
            client: at_ms.to_string(),
            created_ms: at_ms,
            updated_ms: at_ms,
        }
    }

    #[test]
    fn identical_denials_merge_within_a_minute() {
        let log = Log::default();
        for (object, at_ms) in [("a", 0), ("b", 1), ("a", 2), ("a", 70_000)] {
            log.add(record(object, at_ms), 9);
        }
        let actual: Vec<_> = log
            .latest(9)
            .into_iter()
            .map(|entry| (entry.id, entry.object, entry.count, entry.client, entry.created_ms))
            .collect();
        let expected = [(2, b"a", 1, "70000", 70_000), (0, b"a", 2, "2", 0), (1, b"b", 1, "1", 1)];
        assert_eq!(
            actual,
            expected.map(|(id, object, count, client, at)| {
                (id, object.to_vec(), count, client.to_owned(), at)
            })
        );
    }

    #[test]
    fn only_the_newest_are_kept() {
        let log = Log::default();
        for at_ms in 0..5 {
            log.add(record(&at_ms.to_string(), at_ms), 2);
        }
        let ids = |log: &Log| log.latest(9).iter().map(|entry| entry.id).collect::<Vec<_>>();
        assert_eq!(ids(&log), [4, 3]);
        log.add(record("x", 9), 0);
        assert!(ids(&log).is_empty());
    }
}
