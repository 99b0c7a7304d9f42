//! Expands the text terms and the tags of a query to the terms of one segment.

use std::collections::BTreeSet;
use std::ops::Range;

use super::fuzzy::for_each_near;
use super::{MatchedWords, Selection, Statistics};
use crate::bit_set::BitSet;
use crate::definition::{Definition, Flag};
use crate::error::{Result, invalid};
use crate::query::{Matcher, Pattern, Query, TagClause, Term};
use crate::segment::terms::{
    field_bytes, sound_prefix, split_word, stemmed_word, tag_of, word_prefix,
};
use crate::segment::{Postings, Segment, Tables, Visible};
use crate::text::{Language, first_character, is_unspaced};
use crate::work::Work;

/// The most terms of a segment to which one query may expand, and of all segments of a shard.
const EXPANSIONS_MAX: usize = 200_000;
const MEMBERS_MAX: usize = 10 * EXPANSIONS_MAX;
/// Starts the name of a stem, and never that of a word.
const STEM_MARK: u8 = 0xff;
/// Starts the name of a phonetic code, which scores like a stem.
const SOUND_MARK: &[u8] = &[STEM_MARK, b'<'];
const LOOKUP_NS: usize = 400;

/// A term of a dictionary that a query term matches.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    /// The word, or [`STEM_MARK`] and the stem. The members with one name form an *expansion*.
    pub name: &'a [u8],
    pub field: usize,
    index: usize,
}

impl<'a> Member<'a> {
    pub fn is_stem(&self) -> bool {
        self.name.first() == Some(&STEM_MARK)
    }

    pub fn word(&self) -> &'a [u8] {
        &self.name[usize::from(self.is_stem())..]
    }
}

/// The [names](Member::name) of the words that a query term finds indirectly.
#[derive(Debug, Default)]
pub(super) struct DerivedNames {
    /// Empty unless the term is stemmed.
    stem: Vec<u8>,
    sound: Option<Vec<u8>>,
}

impl DerivedNames {
    pub fn of(term: &Term, language: Language) -> Self {
        let Matcher::Stemmed(word) = &term.matcher else { return DerivedNames::default() };
        DerivedNames {
            stem: [&[STEM_MARK], language.stem(word).as_bytes()].concat(),
            sound: term.sound().map(|code| [SOUND_MARK, code.as_bytes()].concat()),
        }
    }
}

pub(super) struct Terms<'a> {
    query: &'a Query,
    tables: &'a Tables,
    /// Ordered by query term and name, which is the same order in every segment. As in Redis,
    /// statistics also count the fields that the query term does not search.
    members: Vec<Member<'a>>,
    /// The start of each query term in `members`, and the end of the last.
    starts: Vec<usize>,
    /// For each tag clause and each of its patterns, the tags that start as the pattern does.
    tags: Vec<Vec<Range<usize>>>,
}

impl<'a> Terms<'a> {
    /// `total` counts the members in all segments.
    pub fn expand(
        definition: &Definition,
        segment: &'a Segment,
        selection: &'a Selection,
        total: &mut usize,
        work: &mut Work<'_>,
    ) -> Result<Self> {
        let (query, tables) = (&selection.query, &*segment.tables);
        let (mut members, mut starts) = (Vec::new(), vec![0]);
        for (term, names) in query.terms.iter().zip(&selection.derived_names) {
            let start = members.len();
            let mut add = |index, source, work: &mut Work<'_>| {
                let (word, field) = split_word(tables.words.terms.get(index));
                let is_used = selection.needs_statistics()
                    || selection.is_highlighted
                    || term.fields.binary_search(&field).is_ok();
                let declared = &definition.fields[field];
                let name = match source {
                    Source::Stem | Source::SameStem if declared.has(Flag::NoStem) => None,
                    Source::Itself | Source::Stem => Some(word),
                    Source::SameStem => Some(&names.stem[..]),
                    Source::SameSound => declared.phonetic.and(names.sound.as_deref()),
                };
                if let Some(name) = name.filter(|_| is_used) {
                    members.push(Member { name, field, index });
                    *total += 1;
                }
                if members.len() > EXPANSIONS_MAX || *total > MEMBERS_MAX {
                    return Err(invalid!("The query expands to more than {EXPANSIONS_MAX} terms"));
                }
                work.spend(100)
            };
            expand(tables, &term.matcher, names, work, &mut add)?;
            members[start..].sort_by_key(|member| (member.name, member.field));
            starts.push(members.len());
        }
        let mut tags = Vec::new();
        for TagClause { field, patterns } in &query.tags {
            work.spend(LOOKUP_NS * patterns.len())?;
            let mut seen = BTreeSet::new();
            let range = |pattern: &Pattern| {
                let (terms, start) =
                    (&tables.tags.terms, [&field_bytes(*field), pattern.prefix()].concat());
                if pattern.is_literal() {
                    // A repeated tag counts once.
                    terms
                        .find(&start)
                        .filter(|index| seen.insert(*index))
                        .map_or(0..0, |index| index..index + 1)
                } else {
                    terms.with_prefix(&start)
                }
            };
            tags.push(patterns.iter().map(range).collect());
        }
        Ok(Terms { query, tables, members, starts, tags })
    }

    /// The expansions of a query term, in all fields.
    pub fn expansions(&self, term: usize) -> impl Iterator<Item = &[Member<'a>]> {
        self.members[self.starts[term]..self.starts[term + 1]]
            .chunk_by(|left, right| left.name == right.name)
    }

    /// The `members` that are in the fields which a query term searches, with their postings.
    pub fn searched<'m>(
        &'m self,
        term: usize,
        members: &'m [Member<'a>],
    ) -> impl Iterator<Item = (&'m Member<'a>, Postings<'a>)> {
        let fields = &self.query.terms[term].fields;
        let members = members.iter().filter(|member| fields.binary_search(&member.field).is_ok());
        members.map(|member| (member, self.tables.words.postings(member.index)))
    }

    /// The postings of everything that a query term matches.
    pub fn postings(&self, term: usize) -> impl Iterator<Item = (&Member<'a>, Postings<'a>)> {
        self.searched(term, &self.members[self.starts[term]..self.starts[term + 1]])
    }

    /// The words of the query terms that are not negated.
    pub fn words(&self, work: &mut Work<'_>) -> Result<MatchedWords> {
        const WORD_BYTES: usize = 128;
        let mut words = MatchedWords::new();
        for term in self.query.root.terms() {
            // A single unspaced character is found as the start of a pair.
            let len = match &self.query.terms[term].matcher {
                Matcher::Pattern(it) if first_character(it.prefix()).is_some_and(is_unspaced) => {
                    it.prefix().len()
                }
                _ => usize::MAX,
            };
            for member in &self.members[self.starts[term]..self.starts[term + 1]] {
                let word = split_word(self.tables.words.terms.get(member.index)).0;
                work.reserve(WORD_BYTES + word.len())?;
                work.spend(LOOKUP_NS)?;
                words.entry(word.to_vec()).or_default().push((member.field, len));
            }
        }
        Ok(words)
    }

    /// Visits the postings of the tags that match one pattern of a clause.
    pub fn for_each_tag(
        &self,
        clause: usize,
        alternative: usize,
        work: &mut Work<'_>,
        mut visit: impl FnMut(Postings<'a>, &mut Work<'_>) -> Result,
    ) -> Result {
        let (range, tags) = (self.tags[clause][alternative].clone(), &self.tables.tags);
        let pattern = &self.query.tags[clause].patterns[alternative];
        work.spend(10 + range.len())?;
        if pattern.is_literal() {
            return range.into_iter().try_for_each(|index| visit(tags.postings(index), work));
        }
        for index in tags.terms.containing(range, &pattern.infix()) {
            let tag = tag_of(tags.terms.get(index));
            work.spend(40 + pattern.complexity() * tag.len())?;
            if pattern.matches(tag) {
                visit(tags.postings(index), work)?;
            }
        }
        Ok(())
    }

    /// Adds the visible documents of the segment to `statistics`.
    pub fn count(
        &self,
        visible: &Visible<'_>,
        statistics: &mut Statistics,
        work: &mut Work<'_>,
    ) -> Result {
        statistics.add_documents(visible);
        let mut union = Union {
            visible,
            is_complete: visible.len == self.tables.len(),
            first: None,
            all: None,
        };
        for term in 0..self.query.terms.len() {
            for expansion in self.expansions(term) {
                for member in expansion {
                    union.add(self.tables.words.postings(member.index), work)?;
                }
                statistics.add(term, expansion[0].name, union.take_count(work)?);
            }
        }
        for clause in self.query.scored_tags() {
            for alternative in 0..self.tags[clause].len() {
                self.for_each_tag(clause, alternative, work, |postings, work| {
                    union.add(postings, work)
                })?;
                let (clause, name) = self.tag_name(clause, alternative);
                statistics.add(clause, &name, union.take_count(work)?);
            }
        }
        Ok(())
    }

    /// How [`Statistics`] refer to an alternative of a tag clause.
    pub fn tag_name(&self, clause: usize, alternative: usize) -> (usize, [u8; 4]) {
        (self.query.terms.len() + clause, (alternative as u32).to_be_bytes())
    }
}

/// Counts the visible documents that are in any of some postings.
struct Union<'a> {
    visible: &'a Visible<'a>,
    /// Whether all documents of the segment are visible.
    is_complete: bool,
    /// Most unions have one member, and need no set.
    first: Option<Postings<'a>>,
    all: Option<BitSet>,
}

impl<'a> Union<'a> {
    fn add(&mut self, postings: Postings<'a>, work: &mut Work<'_>) -> Result {
        if let Some(previous) = self.first.replace(postings) {
            work.spend(previous.cost_ns())?;
            previous.add_to(&self.visible.documents, self.all.get_or_insert_default());
        }
        Ok(())
    }

    fn take_count(&mut self, work: &mut Work<'_>) -> Result<u64> {
        let Some(postings) = self.first.take() else { return Ok(0) };
        let documents = &self.visible.documents;
        let (count, cost_ns) = match self.all.take() {
            Some(mut all) => {
                postings.add_to(documents, &mut all);
                (all.len(), postings.cost_ns() + 3 * all.cost_ns())
            }
            None if self.is_complete => (postings.len, 0),
            None => (postings.count(documents), postings.cost_ns()),
        };
        work.spend(100 + cost_ns).map(|()| count as u64)
    }
}

/// Why a word belongs to a query term.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Itself,
    /// It is the stem of the query term.
    Stem,
    SameStem,
    SameSound,
}

/// Calls `add` with the index of each matching term of the dictionary.
fn expand(
    tables: &Tables,
    matcher: &Matcher,
    names: &DerivedNames,
    work: &mut Work<'_>,
    add: &mut dyn FnMut(usize, Source, &mut Work<'_>) -> Result,
) -> Result {
    let terms = &tables.words.terms;
    let mut add_prefixed = |prefix: &[u8], source, work: &mut Work<'_>| {
        work.spend(LOOKUP_NS)?;
        terms.with_prefix(prefix).try_for_each(|index| add(index, source, work))
    };
    match matcher {
        Matcher::Exact(word) => add_prefixed(&word_prefix(word.as_bytes()), Source::Itself, work),
        Matcher::Stemmed(word) => {
            let (word, stem) = (word_prefix(word.as_bytes()), word_prefix(&names.stem[1..]));
            add_prefixed(&word, Source::Itself, work)?;
            if stem != word {
                add_prefixed(&stem, Source::Stem, work)?;
            }
            let mut add_entries = |prefix: &[u8], source| {
                let mut entries =
                    tables.stems.with_prefix(prefix).map(|entry| tables.stems.get(entry));
                entries.try_for_each(|entry| add_prefixed(stemmed_word(entry), source, work))
            };
            add_entries(&stem, Source::SameStem)?;
            let Some(name) = &names.sound else { return Ok(()) };
            add_entries(&sound_prefix(&name[SOUND_MARK.len()..]), Source::SameSound)
        }
        Matcher::Pattern(pattern) => {
            let range = terms.with_prefix(pattern.prefix());
            work.spend(LOOKUP_NS + range.len())?;
            for index in terms.containing(range, &pattern.infix()) {
                let word = split_word(terms.get(index)).0;
                work.spend(40 + pattern.complexity() * word.len())?;
                if pattern.matches(word) {
                    add(index, Source::Itself, work)?;
                }
            }
            Ok(())
        }
        Matcher::Fuzzy(word, distance) => {
            for_each_near(terms, word, *distance, work, &mut |index, work| {
                add(index, Source::Itself, work)
            })
        }
    }
}
