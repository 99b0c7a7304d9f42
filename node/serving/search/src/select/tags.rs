//! Matches the tag clauses of a query, and finds the alternatives that a document satisfies.

use roaring::RoaringBitmap;

use crate::error::Result;
use crate::index::{Dictionary, DocumentId, Index, TermId};
use crate::query::{Pattern, TagClause};
use crate::work::Work;

/// Adds the documents of `within` that have a tag which matches `pattern` to `ids`.
pub(super) fn add_matches(
    dictionary: &Dictionary,
    pattern: &Pattern,
    ids: &mut RoaringBitmap,
    within: &RoaringBitmap,
    work: &mut Work<'_>,
) -> Result {
    work.spend(300)?;
    if pattern.is_literal() {
        let term = dictionary.find(pattern.prefix());
        return term.map_or(Ok(()), |term| dictionary.postings(term).add_to(ids, within, work));
    }
    for (tag, term) in dictionary.with_prefix(pattern.prefix()) {
        work.spend(20 + pattern.complexity() * tag.len())?;
        if pattern.matches(tag) {
            dictionary.postings(term).add_to(ids, within, work)?;
        }
    }
    Ok(())
}

/// The alternatives of a clause, each of which is known by its position among the patterns.
pub(super) struct Alternatives<'a> {
    index: &'a Index,
    field: usize,
    /// The alternatives without wildcards that the index has, in ascending order of their terms.
    literals: Vec<(TermId, usize)>,
    wildcards: Vec<(&'a Pattern, usize)>,
}

impl<'a> Alternatives<'a> {
    pub fn new(index: &'a Index, clause: &'a TagClause, work: &mut Work<'_>) -> Result<Self> {
        let (mut literals, mut wildcards) = (Vec::new(), Vec::new());
        for (position, pattern) in clause.patterns.iter().enumerate() {
            work.spend(300)?;
            if !pattern.is_literal() {
                wildcards.push((pattern, position));
            } else if let Some(term) = index.dictionary(clause.field).find(pattern.prefix()) {
                literals.push((term, position));
            }
        }
        literals.sort_unstable();
        literals.dedup_by_key(|(term, _)| *term);
        Ok(Alternatives { index, field: clause.field, literals, wildcards })
    }

    /// Replaces `found` by the alternatives that a document satisfies, in ascending order.
    pub fn find(&self, id: DocumentId, found: &mut Vec<usize>, work: &mut Work<'_>) -> Result {
        found.clear();
        let terms = self.index.terms(id, self.field);
        work.spend(20 + 10 * terms.len())?;
        for term in terms {
            if let Ok(at) = self.literals.binary_search_by_key(term, |(literal, _)| *literal) {
                found.push(self.literals[at].1);
            }
        }
        let dictionary = self.index.dictionary(self.field);
        for (pattern, position) in &self.wildcards {
            for tag in terms.iter().map(|term| dictionary.key(*term)) {
                work.spend(20 + pattern.complexity() * tag.len())?;
                if pattern.matches(tag) {
                    found.push(*position);
                    break;
                }
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(())
    }
}
