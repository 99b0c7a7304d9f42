//! The stream that servers of another kind follow, as a part of the shard's state.
//!
//! What is told of an entry follows from the entry and from the state before it. So from the entry on
//! that begins a feed, all replicas of the shard make the same bytes, and count them alike: whoever
//! follows one of them can go on at another, at the byte where it was. Whatever is to be in the feed
//! without being a write, such as a message or a sign of life, is therefore proposed, too.
//!
//! A follower keeps an id and an offset, and shows them when it comes back. The id is made so that any
//! node can judge by it alone:
//!
//! ```text
//! 3f9c01d2a7b4 0000001a 5e0d771 0010000000c3f
//! name         term     draw    since
//! ```
//!
//! A feed that another leader goes on with has another id, as that of Redis changes when a replica is
//! promoted. Who has read more of the last leader's share than the log holds of it has read what a power
//! cut has taken from all nodes, or what a restored backup does not have. `draw` tells terms of one
//! number apart. Offsets up to `since` say nothing: they count what a follower was sent behind its copy.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Write as _;

/// Where a feed begins to count: there have to be numbers before it for what is sent behind a copy.
const ORIGIN: u64 = 1 << 40;

/// So many leaders are remembered. Who has heard of none of them begins anew.
const TERMS_MAX: usize = 100;

/// How many hexadecimal digits the parts of an id have.
const NAME: usize = 12;
const TERM: usize = 8;
const DRAW: usize = 7;
const SINCE: usize = 13;

/// A feed, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feed {
    name: String,
    terms: Vec<Term>,
    /// Where it ends.
    pub end: u64,
    /// The database that its readers have selected.
    pub db: Option<u16>,
}

/// The share of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Term {
    number: u64,
    draw: u64,
    start: u64,
}

/// How somebody who has read so much of a feed stands to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It can go on, with this id.
    Behind(String),
    /// It has what this replica has yet to apply, or what nobody has any more.
    Ahead,
    /// It has read something else.
    Strange,
}

impl Feed {
    pub(crate) fn new(name: String, term: u64, seed: u64) -> Feed {
        let terms = vec![Term { number: term, draw: draw(seed), start: ORIGIN }];
        Feed { name, terms, end: ORIGIN, db: None }
    }

    /// An entry of this term follows, whose stamp has this seed.
    pub(crate) fn enter(&mut self, term: u64, seed: u64) {
        if self.terms.last().is_none_or(|last| last.number != term) {
            if self.terms.len() == TERMS_MAX {
                self.terms.remove(0);
            }
            self.terms.push(Term { number: term, draw: draw(seed), start: self.end });
        }
    }

    /// The Raft term of the last entry. The ID changes with it.
    pub fn term(&self) -> u64 {
        self.terms.last().map_or(0, |last| last.number)
    }

    /// The part of its IDs that all leaders share. Each new feed has another one.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The id for somebody who has read up to `since`.
    pub fn id(&self, since: u64) -> String {
        let Some(Term { number, draw, .. }) = self.terms.last() else { return String::new() };
        let name = &self.name;
        format!("{name:0>NAME$.NAME$}{number:0>TERM$x}{draw:0>DRAW$x}{since:0>SINCE$x}")
    }

    /// How somebody with this id stands to it who has read up to `offset`.
    pub fn standing(&self, id: &[u8], offset: u64) -> Standing {
        let Some((number, draw, since)) = self.read(id) else { return Standing::Strange };
        if offset < since {
            return Standing::Strange;
        }
        if number > self.term() {
            return Standing::Ahead;
        }
        let known = self.terms.iter().position(|it| it.number == number && it.draw == draw);
        let Some(at) = known else { return Standing::Strange };
        match self.terms.get(at + 1) {
            Some(next) if offset > next.start => Standing::Strange,
            Some(_) => Standing::Behind(self.id(offset)),
            None if offset > self.end => Standing::Ahead,
            None => Standing::Behind(self.id(since)),
        }
    }

    /// Term, draw and beginning, if it is an id of this feed.
    fn read(&self, id: &[u8]) -> Option<(u64, u64, u64)> {
        let id = core::str::from_utf8(id).ok().filter(|id| id.is_ascii())?;
        let (name, rest) = id.split_at_checked(NAME)?;
        let (term, rest) = rest.split_at_checked(TERM)?;
        let (draw, since) = rest.split_at_checked(DRAW)?;
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let is_ours = self.id(0).starts_with(name) && since.len() == SINCE;
        is_ours.then_some((number(term)?, number(draw)?, number(since)?))
    }

    /// As it stands in a snapshot.
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("{} {} {}", self.name, self.end, self.db.map_or(-1, i32::from));
        for Term { number, draw, start } in &self.terms {
            write!(text, " {number} {draw} {start}").expect("a string takes everything");
        }
        text
    }

    /// Reads it there.
    pub(crate) fn from_text(text: &str) -> Option<Feed> {
        let (name, rest) = text.split_once(' ')?;
        let numbers: Option<Vec<i64>> = rest.split(' ').map(|word| word.parse().ok()).collect();
        let numbers = numbers?;
        let [end, db, terms @ ..] = numbers.as_slice() else { return None };
        let (terms, []) = terms.as_chunks::<3>() else { return None };
        let terms = terms.iter().map(|numbers| {
            let [number, draw, start] = numbers.map(i64::cast_unsigned);
            Term { number, draw, start }
        });
        let (name, end, db) = (name.to_string(), end.cast_unsigned(), u16::try_from(*db).ok());
        Some(Feed { name, terms: terms.collect(), end, db })
    }
}

/// As many bits of a seed as have room in an id.
fn draw(seed: u64) -> u64 {
    seed % (1 << (4 * DRAW))
}

#[cfg(test)]
mod tests {
    use super::Standing::{Ahead, Behind, Strange};
    use super::*;

    fn feed() -> Feed {
        let mut feed = Feed::new("0123456789ab".into(), 3, 77);
        feed.end += 100;
        feed
    }

    #[test]
    fn a_reader_goes_on_where_it_was() {
        let mut feed = feed();
        let id = feed.id(ORIGIN + 10);
        assert_eq!(id.len(), 40);
        let standing = |feed: &Feed, offset| feed.standing(id.as_bytes(), ORIGIN + offset);
        let same = Behind(id.clone());
        let expected = [Strange, same.clone(), same, Ahead];
        assert_eq!([9, 10, 100, 101].map(|at| standing(&feed, at)), expected);
        feed.enter(3, 1);
        feed.enter(5, 2);
        feed.end += 50;
        // What the next leader has said is not what it has read.
        let other = Behind(feed.id(ORIGIN + 100));
        assert_eq!([100, 101].map(|at| standing(&feed, at)), [other, Strange]);
        let next = feed.id(0);
        assert_ne!(next, id);
        assert_eq!(feed.standing(next.as_bytes(), ORIGIN + 150), Behind(next.clone()));
        assert_eq!(
            self::feed().standing(next.as_bytes(), ORIGIN),
            Ahead,
            "it has yet to hear of it"
        );
    }

    #[test]
    fn what_others_have_said_is_strange() {
        let feed = feed();
        let (other, again) =
            (Feed::new("ba9876543210".into(), 3, 77), Feed::new("0123456789ab".into(), 3, 78));
        for id in
            [other.id(0), again.id(0), "?".into(), "é".repeat(20), "0".repeat(40), "0".repeat(39)]
        {
            assert_eq!(feed.standing(id.as_bytes(), ORIGIN), Strange, "{id}");
        }
    }

    #[test]
    fn a_snapshot_has_all_of_it() {
        let mut feed = feed();
        feed.enter(9, u64::MAX);
        feed.db = Some(3);
        assert_eq!(Feed::from_text(&feed.to_text()), Some(feed));
        assert_eq!(Feed::from_text("a 1 2 3"), None);
        assert_eq!(Feed::from_text("a"), None);
    }
}
