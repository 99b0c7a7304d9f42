//! The vector clauses of a query.
//!
//! Codes give a lower bound for each candidate. The exact distance is computed only where that bound
//! leaves a chance.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use quoris_engine::DocumentRef;

use super::SegmentMatches;
use crate::bit_set::BitSet;
use crate::error::Result;
use crate::index::Index;
use crate::query::VectorClause;
use crate::segment::{DocumentId, Segment, from_ordered, ordered};
use crate::vector::{Target, VectorId, Vectors};
use crate::work::Work;

pub(super) struct VectorSearch<'a> {
    index: &'a Index,
    clause: &'a VectorClause,
    vectors: &'a Vectors,
    target: Target,
}

/// A document with its distance. The order is that of the results.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Neighbor<'a> {
    /// In the form of [`ordered`].
    distance: u64,
    key: &'a [u8],
    segment: usize,
    id: DocumentId,
}

impl<'a> VectorSearch<'a> {
    pub fn new(index: &'a Index, clause: &'a VectorClause, work: &mut Work<'_>) -> Result<Self> {
        work.spend(500 + 2 * clause.vector.len())?;
        let vectors = index.vectors(clause.field);
        Ok(VectorSearch { index, clause, vectors, target: vectors.target(&clause.vector) })
    }

    /// The distance to the nearest vector of a live document that has one.
    fn distance(&self, segment: &Segment, id: DocumentId, work: &mut Work<'_>) -> Result<f64> {
        let mut nearest = f64::INFINITY;
        for vector in segment.vectors(self.clause.field).of(id) {
            let vector = match self.vectors.copy(vector) {
                Some(copy) => Cow::Borrowed(copy),
                None => self.stored(segment, id, work)?,
            };
            nearest = nearest.min(self.target.distance(&vector, work)?);
        }
        Ok(nearest)
    }

    fn stored<'s>(
        &self,
        segment: &'s Segment,
        id: DocumentId,
        work: &mut Work<'_>,
    ) -> Result<Cow<'s, [u8]>> {
        let name = &self.index.definition().fields[self.clause.field].source.identifier;
        let DocumentRef::Hash(fields) = self.index.document(segment, id, work)? else {
            unreachable!("the vectors of JSON documents are copied")
        };
        Ok(fields.get(name).expect("the document has the vector that was indexed").to_cow())
    }

    /// Returns the documents of `within` that have a vector within `radius`, in ascending order.
    pub fn in_range(
        &self,
        segment: &Segment,
        within: &BitSet,
        radius: f64,
        work: &mut Work<'_>,
    ) -> Result<Vec<(DocumentId, f64)>> {
        let (column, radius) = (segment.vectors(self.clause.field), self.target.rounded(radius));
        let cells = within.iter().flat_map(|id| column.of(id).map(move |vector| (id, vector)));
        work.expect(50 * within.len())?;
        let (owners, vectors): (Vec<_>, Vec<_>) = cells.unzip();
        let bounds = self.vectors.lower_bounds(&vectors, &self.target, work)?;
        let near = owners.into_iter().zip(bounds).filter(|(_, bound)| *bound <= radius);
        let mut near: Vec<_> = near.map(|(id, _)| id).collect();
        near.dedup();
        let mut found = Vec::new();
        for id in near {
            let distance = self.distance(segment, id, work)?;
            found.extend((distance <= radius).then_some((id, distance)));
        }
        Ok(found)
    }

    /// Reduces the matches to the `count` nearest, and records their distances as those of the vector
    /// clause with this position. Ties break by key.
    pub fn keep_nearest(
        &self,
        position: usize,
        count: usize,
        matches: &mut [SegmentMatches<'a>],
        work: &mut Work<'_>,
    ) -> Result {
        let eligible = self.eligible(matches, work)?;
        let proposed = self.vectors.candidates(
            &self.target,
            count,
            self.clause.ef_runtime,
            &eligible,
            work,
        )?;
        let nearest = proposed.map(|ids| self.nearest(&ids, count, matches, work)).transpose()?;
        // The vectors that a graph proposes can belong to too few documents.
        let mut nearest = match nearest.filter(|nearest| nearest.len() == count) {
            Some(nearest) => nearest,
            None => self.nearest(&eligible.iter().collect::<Vec<_>>(), count, matches, work)?,
        };
        nearest.sort_unstable_by_key(|neighbor| neighbor.id);
        matches.iter_mut().for_each(|matches| matches.documents = BitSet::default());
        for Neighbor { distance, segment, id, .. } in nearest {
            matches[segment].documents.insert(id);
            matches[segment].distances[position].push((id, from_ordered(distance)));
        }
        Ok(())
    }

    /// The vectors of the matches.
    fn eligible(
        &self,
        matches: &[SegmentMatches<'_>],
        work: &mut Work<'_>,
    ) -> Result<Cow<'a, BitSet>> {
        let count: usize = matches.iter().map(|matches| matches.documents.len()).sum();
        if count == self.index.document_count() {
            return Ok(Cow::Borrowed(self.vectors.used()));
        }
        work.spend(5 * count)?;
        let vectors = matches.iter().flat_map(|SegmentMatches { segment, documents, .. }| {
            let column = segment.vectors(self.clause.field);
            documents.iter().flat_map(|id| column.of(id))
        });
        Ok(Cow::Owned(vectors.collect()))
    }

    fn nearest(
        &self,
        candidates: &[VectorId],
        count: usize,
        matches: &[SegmentMatches<'a>],
        work: &mut Work<'_>,
    ) -> Result<Vec<Neighbor<'a>>> {
        work.expect(50 * candidates.len())?;
        let bounds = self.vectors.lower_bounds(candidates, &self.target, work)?;
        let candidates =
            bounds.into_iter().zip(candidates).map(|(bound, id)| Reverse((ordered(bound), *id)));
        let mut candidates: BinaryHeap<_> = candidates.collect();
        let (mut nearest, mut seen) = (BinaryHeap::<Neighbor<'_>>::new(), BTreeSet::new());
        while let Some(Reverse((bound, vector))) = candidates.pop()
            && (nearest.len() < count || nearest.peek().is_some_and(|last| bound <= last.distance))
        {
            work.spend(200 + 100 * matches.len())?;
            let (position, id) = self.owner(vector, matches);
            if seen.insert((position, id)) {
                let segment = matches[position].segment;
                let distance = ordered(self.distance(segment, id, work)?);
                nearest.push(Neighbor { distance, key: segment.key(id), segment: position, id });
            }
            if nearest.len() > count {
                nearest.pop();
            }
        }
        Ok(nearest.into_vec())
    }

    /// Finds the match that has an eligible vector. Removed documents can have had the same ID.
    fn owner(&self, vector: VectorId, matches: &[SegmentMatches<'_>]) -> (usize, DocumentId) {
        let owner = matches.iter().enumerate().find_map(|(position, matches)| {
            let column = matches.segment.vectors(self.clause.field);
            let mut owners = column.documents(column.between(vector, vector));
            Some((position, owners.find(|id| matches.documents.contains(*id))?))
        });
        owner.expect("an eligible vector belongs to a match")
    }
}
