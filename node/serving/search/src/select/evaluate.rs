//! Computes the documents of a segment that match a query.
//!
//! Each node is evaluated *within* a set of candidates. An intersection narrows that set with its
//! cheap children first, so that the expensive ones test only what remains.

use std::ops::Range;

use super::geo::{Circle, DISTANCE_NS};
use super::positions::{for_each_document, satisfy};
use super::shapes::add_related;
use super::vectors::VectorSearch;
use super::{SegmentMatches, Selection};
use crate::bit_set::BitSet;
use crate::definition::Flag;
use crate::error::Result;
use crate::index::Index;
use crate::query::{Group, Node, Proximity};
use crate::segment::terms::missing_term;
use crate::segment::{Column, Postings, ordered};
use crate::work::Work;

pub(super) struct Evaluator<'a, 'm> {
    pub index: &'a Index,
    pub selection: &'a Selection,
    /// For each vector clause.
    pub vectors: &'m [VectorSearch<'a>],
    /// Receives the groups and the distances.
    pub matches: &'m mut SegmentMatches<'a>,
}

impl<'a> Evaluator<'a, '_> {
    /// Returns the documents of `within` that match.
    pub fn evaluate(
        &mut self,
        node: &Node,
        within: &BitSet,
        work: &mut Work<'_>,
    ) -> Result<BitSet> {
        let mut documents = BitSet::default();
        work.spend(within.cost_ns())?;
        if !within.is_empty() {
            self.add(node, within, &mut documents, work)?;
        }
        Ok(documents)
    }

    /// Adds the documents of `within` that match to `out`.
    fn add(
        &mut self,
        node: &Node,
        within: &BitSet,
        out: &mut BitSet,
        work: &mut Work<'_>,
    ) -> Result {
        let (segment, terms) = (self.matches.segment, &self.matches.terms);
        let mut add_postings = |postings: Postings<'_>, work: &mut Work<'_>| {
            work.spend(postings.cost_ns()).map(|()| postings.add_to(within, out))
        };
        match node {
            Node::Nothing => {}
            Node::All => out.add(within),
            Node::Term(term) => {
                terms.postings(*term).try_for_each(|it| add_postings(it.1, work))?
            }
            Node::Tags(clause) => {
                for alternative in 0..self.selection.query.tags[*clause].patterns.len() {
                    terms.for_each_tag(*clause, alternative, work, &mut add_postings)?;
                }
            }
            Node::Missing { field } => {
                let tags = &segment.tables.tags;
                let term = tags.terms.find(&missing_term(*field));
                term.map_or(Ok(()), |term| add_postings(tags.postings(term), work))?;
            }
            Node::Numeric { field, min, max } => {
                if let Some(column) = self.column(*field) {
                    add_range(
                        column,
                        column.between(ordered(*min), ordered(*max)),
                        within,
                        out,
                        work,
                    )?;
                }
            }
            Node::Geo { field, center, radius_m } => {
                if let Some(column) = self.column(*field) {
                    add_circle(
                        column,
                        &Circle { center: *center, radius_m: *radius_m },
                        within,
                        out,
                        work,
                    )?;
                }
            }
            Node::Shape(clause) => {
                let clause = &self.selection.query.shapes[*clause];
                add_related((self.index, segment), clause, within, out, work)?;
            }
            Node::VectorRange { vector, radius } => {
                let found = self.vectors[*vector].in_range(segment, within, *radius, work)?;
                found.iter().for_each(|(id, _)| out.insert(*id));
                if self.selection.query.vectors[*vector].alias.is_some() {
                    self.matches.distances[*vector] = found;
                }
            }
            Node::And(group) => self.intersect(group, within, out, work)?,
            Node::Or(children) => {
                children.iter().try_for_each(|child| self.add(child, within, out, work))?
            }
            Node::Not(child) => {
                let mut rest = within.clone();
                rest.subtract(&self.evaluate(child, within, work)?);
                out.add(&rest);
            }
            Node::Optional(child) => {
                self.evaluate(child, within, work)?;
                out.add(within);
            }
            Node::Weighted(_, child) => self.add(child, within, out, work)?,
        }
        Ok(())
    }

    fn column(&self, field: usize) -> Option<&'a Column<u64>> {
        let column = self.matches.segment.tables.columns[field].numbers.as_deref();
        column.filter(|_| !self.index.definition().fields[field].has(Flag::NoIndex))
    }

    fn intersect(
        &mut self,
        group: &Group,
        within: &BitSet,
        out: &mut BitSet,
        work: &mut Work<'_>,
    ) -> Result {
        let mut children: Vec<_> = group.children.iter().collect();
        children.sort_by_cached_key(|child| cost(child));
        let mut documents = self.evaluate(children[0], within, work)?;
        for child in &children[1..] {
            documents = self.evaluate(child, &documents, work)?;
        }
        if group.proximity != Proximity::default() {
            let candidates = std::mem::take(&mut documents);
            for_each_document(
                &self.matches.terms,
                &group.children,
                &candidates,
                work,
                &mut |id, lists, work| {
                    if satisfy(lists, group.proximity, work)? {
                        documents.insert(id);
                    }
                    Ok(())
                },
            )?;
        }
        out.add(&documents);
        let has_score = |child: &Node| !child.terms().is_empty() || !child.tags().is_empty();
        if self.selection.scores_terms()
            && group.children.iter().any(has_score)
            && !documents.is_empty()
        {
            work.hold(documents.heap_bytes())?;
            self.matches.groups[group.number] = documents;
        }
        Ok(())
    }
}

/// Adds the documents of `within` that have one of some ordinals. It reads those or the candidates,
/// whichever are fewer.
fn add_range(
    column: &Column<u64>,
    ordinals: Range<usize>,
    within: &BitSet,
    out: &mut BitSet,
    work: &mut Work<'_>,
) -> Result {
    let in_range = column.documents(ordinals.clone());
    let is_narrow = in_range.len() <= within.words().len();
    let candidates = if is_narrow { usize::MAX } else { within.len() };
    work.spend(300 + 3 * in_range.len().min(candidates))?;
    // Whether a document passes is hard to predict, so it does not decide a branch.
    if in_range.len() <= candidates {
        in_range.for_each(|id| out.insert_if(id, within.contains(id)));
    } else {
        for id in within.iter() {
            column
                .ordinals(id)
                .for_each(|it| out.insert_if(id, it.wrapping_sub(ordinals.start) < ordinals.len()));
        }
    }
    Ok(())
}

fn add_circle(
    column: &Column<u64>,
    circle: &Circle,
    within: &BitSet,
    out: &mut BitSet,
    work: &mut Work<'_>,
) -> Result {
    // The locations near the edge of a large circle are about this many.
    if within.len() <= 4 * column.values.len().isqrt() {
        for id in within.iter() {
            for value in column.of(id) {
                work.spend(DISTANCE_NS)?;
                out.insert_if(id, circle.contains(value));
            }
        }
        return Ok(());
    }
    let mut ranges = Vec::new();
    circle.select(&column.values, 0..column.values.len(), &mut ranges, work)?;
    for documents in ranges.into_iter().map(|ordinals| column.documents(ordinals)) {
        work.spend(3 * documents.len())?;
        documents.for_each(|id| out.insert_if(id, within.contains(id)));
    }
    Ok(())
}

/// Ranks the children of an intersection. It must not depend on the data, because the order decides
/// for which documents a distance is known.
fn cost(node: &Node) -> u8 {
    match node {
        Node::Nothing | Node::Term(_) | Node::Tags(_) | Node::Missing { .. } => 0,
        Node::All | Node::Numeric { .. } => 1,
        Node::Geo { .. } => 2,
        Node::Shape(_) | Node::VectorRange { .. } => 3,
        Node::And(Group { children, .. }) | Node::Or(children) => {
            children.iter().map(cost).max().unwrap_or(0)
        }
        Node::Not(child) | Node::Weighted(_, child) => cost(child),
        Node::Optional(_) => 4,
    }
}
