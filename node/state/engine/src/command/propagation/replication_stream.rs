//! The identity and offset of the replication stream, which are part of the replicated state.
//!
//! The commands propagated for an entry depend only on the entry and the preceding state. From the
//! entry that starts a stream, all replicas of the shard therefore produce the same bytes at the
//! same offsets, and a Redis replica can do a partial resync from any of them. Anything else in the
//! stream, such as Pub/Sub messages and heartbeats, must also go through the log.
//!
//! A Redis replica presents its replication ID and offset when it reconnects. The ID is structured
//! so that any node can validate it without other state:
//!
//! ```text
//! 3f9c01d2a7b4 0000001a 5e0d771 0010000000c3f
//! name         term     nonce   since
//! ```
//!
//! `name` identifies the stream and `term` is the Raft term. The ID changes with every leader, as
//! it does in Redis when a replica is promoted. If a Redis replica's offset lies beyond the end of
//! its term, it has read data that was lost in a power failure of all nodes or is missing from a
//! restored backup. `nonce` distinguishes terms with the same number. Offsets below `since` are not
//! valid for a partial resync, because they count the extra bytes sent after a full resync.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Write as _;

use quoris_types::Term;

/// The initial offset. Lower offsets are reserved for the bytes sent after a full resync.
const INITIAL_OFFSET: u64 = 1 << 40;

/// Number of terms remembered. A Redis replica from an older term needs a full resync.
const TERMS_MAX: usize = 100;

/// Width of each ID component in hexadecimal digits.
const NAME: usize = 12;
const TERM: usize = 8;
const NONCE: usize = 7;
const SINCE: usize = 13;

/// The identity, term history and offset of a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationStream {
    name: String,
    terms: Vec<TermStart>,
    /// The current replication offset.
    pub end_offset: u64,
    /// The database last selected in the stream.
    pub db: Option<u16>,
}

/// The part of the stream written during one Raft term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TermStart {
    number: Term,
    nonce: u64,
    /// The replication offset at which the term began.
    start_offset: u64,
}

/// Whether a Redis replica's ID and offset allow a partial resync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResyncStatus {
    /// A partial resync is possible, with this replication ID.
    Resumable(String),
    /// The Redis replica has data that this node has not applied yet, or that was lost.
    Ahead,
    /// The Redis replica followed a different history and needs a full resync.
    Diverged,
}

impl ReplicationStream {
    pub(crate) fn new(name: String, term: Term, seed: u64) -> ReplicationStream {
        let terms =
            vec![TermStart { number: term, nonce: nonce(seed), start_offset: INITIAL_OFFSET }];
        ReplicationStream { name, terms, end_offset: INITIAL_OFFSET, db: None }
    }

    /// Starts a new term if `term` differs from the last. `seed` is the log entry's random seed.
    pub(crate) fn enter_term(&mut self, term: Term, seed: u64) {
        if self.terms.last().is_none_or(|last| last.number != term) {
            if self.terms.len() == TERMS_MAX {
                self.terms.remove(0);
            }
            self.terms.push(TermStart {
                number: term,
                nonce: nonce(seed),
                start_offset: self.end_offset,
            });
        }
    }

    /// The Raft term of the last entry. The ID changes with it.
    pub fn term(&self) -> Term {
        self.terms.last().map_or(Term(0), |last| last.number)
    }

    /// Returns the part of the ID that all terms share. It is unique to each stream.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the replication ID for a Redis replica that has read up to `since`.
    pub fn id(&self, since: u64) -> String {
        let Some(TermStart { number, nonce, .. }) = self.terms.last() else { return String::new() };
        let (name, number) = (&self.name, number.0);
        format!("{name:0>NAME$.NAME$}{number:0>TERM$x}{nonce:0>NONCE$x}{since:0>SINCE$x}")
    }

    /// Checks the replication ID and offset that a Redis replica presents.
    pub fn resync_status(&self, id: &[u8], offset: u64) -> ResyncStatus {
        let Some((number, nonce, since)) = self.parse_id(id) else { return ResyncStatus::Diverged };
        if offset < since {
            return ResyncStatus::Diverged;
        }
        if number > self.term().0 {
            return ResyncStatus::Ahead;
        }
        let position =
            self.terms.iter().position(|term| term.number == Term(number) && term.nonce == nonce);
        let Some(index) = position else { return ResyncStatus::Diverged };
        match self.terms.get(index + 1) {
            Some(next) if offset > next.start_offset => ResyncStatus::Diverged,
            Some(_) => ResyncStatus::Resumable(self.id(offset)),
            None if offset > self.end_offset => ResyncStatus::Ahead,
            None => ResyncStatus::Resumable(self.id(since)),
        }
    }

    /// Parses an ID of this stream into its term, nonce and `since` offset.
    fn parse_id(&self, id: &[u8]) -> Option<(u64, u64, u64)> {
        let id = core::str::from_utf8(id).ok().filter(|id| id.is_ascii())?;
        let (name, rest) = id.split_at_checked(NAME)?;
        let (term, rest) = rest.split_at_checked(TERM)?;
        let (nonce, since) = rest.split_at_checked(NONCE)?;
        let parse_hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let is_same_stream = self.id(0).starts_with(name) && since.len() == SINCE;
        is_same_stream.then_some((parse_hex(term)?, parse_hex(nonce)?, parse_hex(since)?))
    }

    /// Serializes the state for a snapshot.
    pub(crate) fn to_text(&self) -> String {
        let mut text =
            format!("{} {} {}", self.name, self.end_offset, self.db.map_or(-1, i32::from));
        for TermStart { number, nonce, start_offset: start } in &self.terms {
            write!(text, " {number} {nonce} {start}").expect("writing to a String cannot fail");
        }
        text
    }

    /// Parses the output of [`ReplicationStream::to_text`].
    pub(crate) fn from_text(text: &str) -> Option<ReplicationStream> {
        let (name, rest) = text.split_once(' ')?;
        let numbers: Option<Vec<i64>> = rest.split(' ').map(|token| token.parse().ok()).collect();
        let numbers = numbers?;
        let [end_offset, db, terms @ ..] = numbers.as_slice() else { return None };
        let (terms, []) = terms.as_chunks::<3>() else { return None };
        let terms = terms.iter().map(|numbers| {
            let [number, nonce, start] = numbers.map(i64::cast_unsigned);
            TermStart { number: Term(number), nonce, start_offset: start }
        });
        let (name, end_offset, db) =
            (name.to_string(), end_offset.cast_unsigned(), u16::try_from(*db).ok());
        Some(ReplicationStream { name, terms: terms.collect(), end_offset, db })
    }
}

/// Truncates a seed to the width of the nonce.
fn nonce(seed: u64) -> u64 {
    seed % (1 << (4 * NONCE))
}

#[cfg(test)]
mod tests {
    use super::ResyncStatus::{Ahead, Diverged, Resumable};
    use super::*;

    fn sample_stream() -> ReplicationStream {
        let mut stream = ReplicationStream::new("0123456789ab".into(), Term(3), 77);
        stream.end_offset += 100;
        stream
    }

    #[test]
    fn replica_resumes_at_its_offset() {
        let mut stream = sample_stream();
        let id = stream.id(INITIAL_OFFSET + 10);
        assert_eq!(id.len(), 40);
        let status_at = |stream: &ReplicationStream, offset| {
            stream.resync_status(id.as_bytes(), INITIAL_OFFSET + offset)
        };
        let resumable = Resumable(id.clone());
        let expected = [Diverged, resumable.clone(), resumable, Ahead];
        assert_eq!([9, 10, 100, 101].map(|at| status_at(&stream, at)), expected);
        stream.enter_term(Term(3), 1);
        stream.enter_term(Term(5), 2);
        stream.end_offset += 50;
        // Offsets past the end of the old term belong to a different history.
        let resumed_with_new_id = Resumable(stream.id(INITIAL_OFFSET + 100));
        assert_eq!([100, 101].map(|at| status_at(&stream, at)), [resumed_with_new_id, Diverged]);
        let next = stream.id(0);
        assert_ne!(next, id);
        assert_eq!(
            stream.resync_status(next.as_bytes(), INITIAL_OFFSET + 150),
            Resumable(next.clone())
        );
        assert_eq!(
            self::sample_stream().resync_status(next.as_bytes(), INITIAL_OFFSET),
            Ahead,
            "this node has not applied the new term yet"
        );
    }

    #[test]
    fn foreign_ids_need_full_resync() {
        let stream = sample_stream();
        let (other_name, other_nonce) = (
            ReplicationStream::new("ba9876543210".into(), Term(3), 77),
            ReplicationStream::new("0123456789ab".into(), Term(3), 78),
        );
        for id in [
            other_name.id(0),
            other_nonce.id(0),
            "?".into(),
            "é".repeat(20),
            "0".repeat(40),
            "0".repeat(39),
        ] {
            assert_eq!(stream.resync_status(id.as_bytes(), INITIAL_OFFSET), Diverged, "{id}");
        }
    }

    #[test]
    fn text_format_round_trips() {
        let mut stream = sample_stream();
        stream.enter_term(Term(9), u64::MAX);
        stream.db = Some(3);
        assert_eq!(ReplicationStream::from_text(&stream.to_text()), Some(stream));
        assert_eq!(ReplicationStream::from_text("a 1 2 3"), None);
        assert_eq!(ReplicationStream::from_text("a"), None);
    }
}
