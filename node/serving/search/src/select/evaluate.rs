//! Computes the set of documents that match a query.
//!
//! Each node is evaluated *within* a set of candidates. An intersection narrows that set with its
//! cheap children first, so that the expensive ones test only what remains.

use quoris_engine::types::geohash::{Point, Shape, cover};
use roaring::RoaringBitmap;

use super::terms::{Hit, Terms};
use super::{Selection, tags};
use crate::definition::{FieldKind, Flag};
use crate::error::Result;
use crate::index::{DocumentId, Index, filter};
use crate::query::{Group, Nearest, Node, Proximity, Query, TagClause};
use crate::vector::{Probe, Vectors};
use crate::work::Work;

pub(super) struct Evaluator<'a> {
    index: &'a Index,
    query: &'a Query,
    terms: &'a Terms,
    keeps_groups: bool,
    /// The matches of each group, if they are needed for scores.
    pub groups: Vec<RoaringBitmap>,
    /// The matches of each vector clause that has an alias, in ascending order.
    pub distances: Vec<Vec<(DocumentId, f64)>>,
}

impl<'a> Evaluator<'a> {
    pub fn new(index: &'a Index, selection: &'a Selection, terms: &'a Terms) -> Self {
        let query = &selection.query;
        Evaluator {
            index,
            query,
            terms,
            keeps_groups: selection.scores_terms(),
            groups: vec![RoaringBitmap::new(); query.groups],
            distances: vec![Vec::new(); query.vectors.len()],
        }
    }

    /// Returns the documents of `within` that match.
    pub fn evaluate(
        &mut self,
        node: &Node,
        within: &RoaringBitmap,
        work: &mut Work<'_>,
    ) -> Result<RoaringBitmap> {
        work.spend_on(within)?;
        let mut ids = RoaringBitmap::new();
        match node {
            Node::Nothing => {}
            Node::All => ids.clone_from(within),
            Node::Term(term) => {
                let searched = &self.query.terms[*term].fields;
                let members = self.terms.of(*term).flat_map(|expansion| &expansion.members);
                for (field, id) in members.filter(|it| searched.binary_search(&it.0).is_ok()) {
                    self.index.dictionary(*field).postings(*id).add_to(&mut ids, within, work)?;
                }
            }
            Node::Tags(clause) => {
                let TagClause { field, patterns } = &self.query.tags[*clause];
                let dictionary = self.index.dictionary(*field);
                for pattern in patterns {
                    tags::add_matches(dictionary, pattern, &mut ids, within, work)?;
                }
            }
            Node::Numeric { field, min, max } => {
                ids = self.numbers(
                    *field,
                    &[(*min, *max)],
                    |it| (*min..=*max).contains(&it),
                    within,
                    work,
                )?;
            }
            Node::Geo { field, center, radius_m } => {
                let shape = Shape::Circle { radius_m: *radius_m };
                let spans: Vec<_> =
                    cover(&shape, *center).iter().map(|it| (it.from, it.to)).collect();
                // Near a pole the cells can miss part of the circle. Both strategies must agree.
                let is_inside = |score| {
                    spans.iter().any(|(from, to)| (*from..=*to).contains(&score))
                        && shape.distance_within_m(*center, Point::from_score(score)).is_some()
                };
                ids = self.numbers(*field, &spans, is_inside, within, work)?;
            }
            Node::VectorRange { vector, radius } => {
                ids = self.in_range(*vector, *radius, within, work)?
            }
            Node::Missing { field } => ids = self.index.missing(*field) & within,
            Node::And(group) => ids = self.intersect(group, within, work)?,
            Node::Or(children) => {
                for child in children {
                    ids |= self.evaluate(child, within, work)?;
                }
            }
            Node::Not(child) => ids = within - self.evaluate(child, within, work)?,
            Node::Optional(child) => {
                self.evaluate(child, within, work)?;
                ids.clone_from(within);
            }
            Node::Weighted(_, child) => ids = self.evaluate(child, within, work)?,
        }
        Ok(ids)
    }

    /// Finds the documents with a number that passes `test`. All such numbers are in `spans`. Once
    /// these turn out to be larger than the set of candidates, the candidates are tested instead.
    fn numbers(
        &self,
        field: usize,
        spans: &[(f64, f64)],
        test: impl Fn(f64) -> bool,
        within: &RoaringBitmap,
        work: &mut Work<'_>,
    ) -> Result<RoaringBitmap> {
        let (index, declared) = (self.index, &self.index.definition().fields[field]);
        let Some(id_max) = within.max().filter(|_| !declared.has(Flag::NoIndex)) else {
            return Ok(RoaringBitmap::new());
        };
        let test_ns = if matches!(declared.kind, FieldKind::Geo) { 150 } else { 2 };
        let budget = within.len() as usize * (30 + test_ns) / (8 + test_ns);
        let mut numbers =
            spans.iter().flat_map(|(min, max)| index.numbers_between(field, *min, *max));
        // The IDs come in no order, for which plain bits are faster.
        let mut bits = vec![0_u8; id_max as usize / 8 + 1];
        for (number, id) in numbers.by_ref().take(budget) {
            work.spend(8 + test_ns)?;
            if id <= id_max && test(number) {
                bits[id as usize / 8] |= 1 << (id % 8);
            }
        }
        if numbers.next().is_none() {
            return Ok(RoaringBitmap::from_lsb0_bytes(0, &bits) & within);
        }
        filter(within, work, |id, work| {
            let mut numbers = index.numbers(id, field);
            work.spend(test_ns * numbers.len())?;
            Ok(numbers.any(&test))
        })
    }

    fn intersect(
        &mut self,
        group: &Group,
        within: &RoaringBitmap,
        work: &mut Work<'_>,
    ) -> Result<RoaringBitmap> {
        let mut children: Vec<_> = group.children.iter().collect();
        children.sort_by_cached_key(|child| cost(child));
        let mut ids = self.evaluate(children[0], within, work)?;
        for child in &children[1..] {
            ids = self.evaluate(child, &ids, work)?;
        }
        if group.proximity != Proximity::default() {
            let (mut positions, mut hits) = (Positions::new(&group.children), Vec::new());
            ids = filter(&ids, work, |id, work| {
                self.terms.find_hits(self.index, id, &mut hits, work)?;
                positions.load(&hits, work)?;
                positions.satisfy(group.proximity, work)
            })?;
        }
        let has_score = |child: &Node| !child.terms().is_empty() || !child.tags().is_empty();
        if self.keeps_groups && group.children.iter().any(has_score) {
            work.reserve(ids.serialized_size())?;
            self.groups[group.number].clone_from(&ids);
        }
        Ok(ids)
    }

    fn probe(&self, vector: usize) -> (&'a Vectors, Probe) {
        let clause = &self.query.vectors[vector];
        let vectors = self.index.vectors(clause.field);
        (vectors, vectors.probe(&clause.vector))
    }

    fn in_range(
        &mut self,
        vector: usize,
        radius: f64,
        within: &RoaringBitmap,
        work: &mut Work<'_>,
    ) -> Result<RoaringBitmap> {
        let (vectors, probe) = self.probe(vector);
        let (radius, has_alias) =
            (probe.rounded(radius), self.query.vectors[vector].alias.is_some());
        filter(within, work, |id, work| {
            let distance = vectors.distance(id, &probe, work)?.filter(|it| *it <= radius);
            self.distances[vector].extend(distance.filter(|_| has_alias).map(|it| (id, it)));
            Ok(distance.is_some())
        })
    }

    /// Applies the `KNN` clause to the documents that have passed all filters.
    pub fn nearest(
        &mut self,
        nearest: Nearest,
        candidates: &RoaringBitmap,
        work: &mut Work<'_>,
    ) -> Result<RoaringBitmap> {
        let (vectors, probe) = self.probe(nearest.vector);
        let key_of = |id| &*self.index.document(id).key;
        let clause = &self.query.vectors[nearest.vector];
        let candidates = vectors.narrow(clause, nearest.count, candidates, work)?;
        let mut found = vectors.nearest(&probe, nearest.count, &candidates, key_of, work)?;
        found.sort_unstable_by_key(|(id, _)| *id);
        let ids = found.iter().map(|(id, _)| *id).collect();
        self.distances[nearest.vector] = found;
        Ok(ids)
    }
}

/// Ranks the children of an intersection. It must not depend on the data, because the order decides
/// for which documents a distance is known.
fn cost(node: &Node) -> u8 {
    match node {
        Node::Nothing | Node::Term(_) | Node::Tags(_) | Node::Missing { .. } => 0,
        Node::All | Node::Numeric { .. } => 1,
        Node::Geo { .. } => 2,
        Node::VectorRange { .. } => 3,
        Node::And(Group { children, .. }) | Node::Or(children) => {
            children.iter().map(cost).max().unwrap_or(0)
        }
        Node::Not(child) | Node::Weighted(_, child) => cost(child),
        Node::Optional(_) => 4,
    }
}

/// The positions at which each of several nodes occurs in one document.
pub(super) struct Positions {
    /// The node of each query term, in ascending order.
    nodes: Vec<(usize, usize)>,
    /// Each in ascending order.
    lists: Vec<Vec<usize>>,
}

impl Positions {
    pub fn new(nodes: &[Node]) -> Self {
        let terms = |(position, node): (usize, &Node)| {
            node.terms().into_iter().map(move |it| (it, position))
        };
        Positions {
            nodes: nodes.iter().enumerate().flat_map(terms).collect(),
            lists: vec![Vec::new(); nodes.len()],
        }
    }

    pub fn load(&mut self, hits: &[Hit], work: &mut Work<'_>) -> Result {
        work.spend(10 * self.lists.len())?;
        self.lists.iter_mut().for_each(Vec::clear);
        for hit in hits {
            work.spend(10)?;
            if let Ok(found) = self.nodes.binary_search_by_key(&hit.term, |it| it.0) {
                self.lists[self.nodes[found].1].push(hit.position);
            }
        }
        Ok(())
    }

    /// The lists of the nodes that occur. Other nodes, such as filters, have no position.
    pub fn lists(&self) -> impl Iterator<Item = &[usize]> {
        self.lists.iter().filter(|list| !list.is_empty()).map(Vec::as_slice)
    }

    fn satisfy(&self, proximity: Proximity, work: &mut Work<'_>) -> Result<bool> {
        let count = self.lists().count();
        let span_max = proximity.slop.unwrap_or(usize::MAX).saturating_add(count.saturating_sub(1));
        let from =
            |list: &[usize], min: usize| list.get(list.partition_point(|it| *it < min)).copied();
        for start in self.lists().take(if proximity.is_in_order { 1 } else { count }).flatten() {
            work.spend(5 * self.lists.len())?;
            let is_near = |position: usize| position - start <= span_max;
            let is_satisfied = if proximity.is_in_order {
                let mut rest = self.lists().skip(1);
                rest.try_fold(*start, |previous, list| from(list, previous + 1))
                    .is_some_and(is_near)
            } else {
                self.lists().all(|list| from(list, *start).is_some_and(is_near))
            };
            if is_satisfied {
                return Ok(true);
            }
        }
        Ok(count == 0)
    }
}
