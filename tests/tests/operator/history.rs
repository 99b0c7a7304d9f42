//! The history of one append-only list, and the checker for its contents.
//!
//! Every append has a unique ID, which is also the element that it adds. `RPUSH` replies with the
//! new length, so an acknowledgment reveals the element's position, and so does every read. An
//! append with an unknown outcome may appear at most once, and must stay once it has been read.
//! This is the list-append workload of Elle (Kingsbury and Alvaro, 2020) for single keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Result, bail, ensure};

/// The interval in which a read or a copy took effect.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub start: Instant,
    pub end: Instant,
}

impl Window {
    pub fn since(start: Instant) -> Window {
        Window { start, end: Instant::now() }
    }
}

#[derive(Debug)]
struct Append {
    sent_at: Instant,
    is_rejected: bool,
}

/// An element that a client has seen committed.
#[derive(Debug)]
struct Committed {
    id: usize,
    seen_at: Instant,
}

#[derive(Debug, Default)]
pub struct ListHistory {
    /// Indexed by ID.
    appends: Vec<Append>,
    /// By position in the list.
    committed: BTreeMap<usize, Committed>,
}

impl ListHistory {
    /// Records an append before it is sent, and returns its ID. Its outcome is unknown until it is
    /// acknowledged or rejected.
    pub fn begin(&mut self, sent_at: Instant) -> usize {
        self.appends.push(Append { sent_at, is_rejected: false });
        self.appends.len() - 1
    }

    /// Records a reply which promises that the append was not executed.
    pub fn reject(&mut self, id: usize) {
        self.appends[id].is_rejected = true;
    }

    /// Records that the element `id` was seen at `position`. Fails if another one was seen there.
    pub fn commit(&mut self, id: usize, position: usize, seen_at: Instant) -> Result<()> {
        let known = self.committed.entry(position).or_insert(Committed { id, seen_at });
        ensure!(known.id == id, "write {} was overwritten by write {id}", known.id);
        Ok(())
    }

    /// Checks that the list can have had these contents at some instant in `window`.
    pub fn check(&self, contents: &[usize], window: Window) -> Result<()> {
        let mut seen = BTreeSet::new();
        for id in contents {
            let Some(append) = self.appends.get(*id).filter(|it| it.sent_at <= window.end) else {
                bail!("write {id} is present before it was sent");
            };
            ensure!(!append.is_rejected, "write {id} was rejected but is present");
            ensure!(seen.insert(id), "write {id} is duplicated");
        }
        for (position, Committed { id, seen_at }) in &self.committed {
            match contents.get(*position) {
                Some(found) => ensure!(found == id, "write {id} was overwritten by write {found}"),
                None => ensure!(
                    *seen_at >= window.start,
                    "write {id} is missing, although it was committed {:?} earlier",
                    window.start - *seen_at
                ),
            }
        }
        Ok(())
    }

    /// Like [`Self::check`] for a linearizable read, whose elements later reads must return too.
    pub fn observe(&mut self, contents: &[usize], window: Window) -> Result<()> {
        self.check(contents, window)?;
        let mut elements = contents.iter().enumerate();
        elements.try_for_each(|(position, id)| self.commit(*id, position, window.end))
    }
}

#[test]
fn checker_accepts_only_possible_contents() {
    let origin = Instant::now();
    let at = |seconds| origin + std::time::Duration::from_secs(seconds);
    let window = |start, end| Window { start: at(start), end: at(end) };
    // Writes 0 and 1 are acknowledged, 2 is rejected, and 3 has an unknown outcome.
    let mut history = ListHistory::default();
    for sent_at in [10, 20, 30, 40] {
        history.begin(at(sent_at));
    }
    history.commit(0, 0, at(15)).unwrap();
    history.commit(1, 1, at(25)).unwrap();
    history.reject(2);
    let cases: [(&[usize], Window, Option<&str>); 11] = [
        (&[0], window(21, 22), None),
        (&[0, 1], window(21, 22), None),
        (&[0, 1], window(50, 51), None),
        (&[0, 1, 3], window(50, 51), None),
        (&[0], window(26, 27), Some("write 1 is missing")),
        (&[1], window(21, 22), Some("write 0 was overwritten")),
        (&[1, 0], window(50, 51), Some("write 0 was overwritten")),
        (&[0, 1, 1], window(50, 51), Some("write 1 is duplicated")),
        (&[0, 1, 2], window(50, 51), Some("write 2 was rejected")),
        (&[0, 1], window(16, 17), Some("write 1 is present before")),
        (&[0, 1, 9], window(50, 51), Some("write 9 is present before")),
    ];
    for (contents, window, expected) in cases {
        match (history.check(contents, window), expected) {
            (Ok(()), None) => {}
            (Err(error), Some(expected)) if error.to_string().contains(expected) => {}
            (result, _) => panic!("{contents:?}: expected {expected:?}, got {result:?}"),
        }
    }
    assert!(history.commit(3, 1, at(50)).is_err(), "two writes have one position");
    history.observe(&[0, 1, 3], window(50, 51)).unwrap();
    assert!(history.observe(&[0, 1], window(52, 53)).is_err(), "a write that was read is gone");
}
