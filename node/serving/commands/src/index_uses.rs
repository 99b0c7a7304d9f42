//! When the temporary search indexes of a shard were last used. `handlers::search::temporary` drops them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use quoris_types::Term;
use tokio::time::Instant;

/// The report of a shard on which an index has ended.
pub(crate) const HAS_ENDED: u64 = u64::MAX;

/// The last use of each temporary index on the shard that this node leads, by its ID.
#[derive(Default)]
pub(crate) struct Uses(RefCell<BTreeMap<u64, Use>>);

#[derive(Clone, Copy)]
struct Use {
    /// A new leader does not know the earlier uses, so its term counts as a write.
    term: Term,
    writes: u64,
    /// When the above were first seen.
    written_at: Instant,
    searched_at: Instant,
    /// Whether the last report has found no write within the limit, and there has been no use since.
    is_due: bool,
    has_ended: bool,
}

impl Uses {
    /// `writes` is the number that the index has had.
    pub(crate) fn observe(&self, id: u64, term: Term, writes: u64) {
        let (now, mut uses) = (Instant::now(), self.0.borrow_mut());
        let (written_at, searched_at) = (now, now);
        let new = Use { term, writes, written_at, searched_at, is_due: false, has_ended: false };
        let last = uses.entry(id).or_insert(new);
        if (last.term, last.writes) != (term, writes) {
            *last = Use { has_ended: last.has_ended, ..new };
        }
    }

    /// Returns the milliseconds for which an index has been idle, or [`HAS_ENDED`].
    pub(crate) fn report(&self, id: u64, limit: Duration) -> u64 {
        self.0.borrow_mut().get_mut(&id).map_or(0, |last| {
            last.is_due = last.written_at.elapsed() >= limit;
            let idle_ms = last.written_at.max(last.searched_at).elapsed().as_millis() as u64;
            if last.has_ended { HAS_ENDED } else { idle_ms }
        })
    }

    /// Returns whether the documents may be deleted.
    pub(crate) fn end_if_due(&self, id: u64) -> bool {
        self.0.borrow_mut().get_mut(&id).is_some_and(|last| {
            last.has_ended |= last.is_due;
            last.is_due
        })
    }

    /// Notes a search, unless the index has ended.
    pub(crate) fn admit_search(&self, id: u64) -> bool {
        let mut uses = self.0.borrow_mut();
        let last = uses.get_mut(&id).filter(|last| !last.has_ended);
        last.map(|last| (last.searched_at, last.is_due) = (Instant::now(), false)).is_some()
    }

    pub(crate) fn retain(&self, exists: impl Fn(u64) -> bool) {
        self.0.borrow_mut().retain(|id, _| exists(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the uses of index 1, which has just been found idle.
    fn idle() -> Uses {
        let uses = Uses::default();
        uses.observe(1, Term::default(), 0);
        assert_ne!(uses.report(1, Duration::ZERO), HAS_ENDED);
        uses
    }

    #[test]
    fn a_use_after_the_report_saves_the_index() {
        let (searched, written) = (idle(), idle());
        assert!(searched.admit_search(1));
        written.observe(1, Term::default(), 1);
        assert!(!searched.end_if_due(1) && !written.end_if_due(1));
    }

    #[test]
    fn an_ended_index_refuses_searches_and_keeps_later_writes() {
        let uses = idle();
        assert!(uses.end_if_due(1));
        uses.observe(1, Term::default(), 1);
        assert_eq!(uses.report(1, Duration::MAX), HAS_ENDED);
        assert!(!uses.end_if_due(1) && !uses.admit_search(1));
    }
}
