//! Finds the documents whose shapes are related to that of a query.
//!
//! A segment has only their bounding boxes. A shape whose box overlaps the query's is read from its
//! document again; all others are disjoint.

use crate::bit_set::BitSet;
use crate::error::Result;
use crate::index::Index;
use crate::query::ShapeClause;
use crate::segment::{Envelope, Segment};
use crate::shape::{PARSE_NS, Relation, Shape};
use crate::work::Work;

/// The time to read and relate a small shape.
const SHAPE_NS: usize = 500;

/// Adds the documents of `within` that match to `out`.
pub(super) fn add_related(
    (index, segment): (&Index, &Segment),
    clause: &ShapeClause,
    within: &BitSet,
    out: &mut BitSet,
    work: &mut Work<'_>,
) -> Result {
    let Some(column) = &segment.tables.columns[clause.field].envelopes else { return Ok(()) };
    let (envelope, mut near) = (Envelope::new(clause.shape.bounds()), BitSet::default());
    for range in envelope.ranges_in(&column.values) {
        work.spend(200 + 5 * range.len())?;
        for ordinal in range.filter(|ordinal| envelope.overlaps(&column.values[*ordinal])) {
            let documents = column.documents(ordinal..ordinal + 1);
            work.spend(5 * documents.len())?;
            documents.for_each(|id| near.insert_if(id, within.contains(id)));
        }
    }
    if clause.relation == Relation::Disjoint {
        work.spend(5 * within.len())?;
        for id in within.iter().filter(|id| !near.contains(*id)) {
            out.insert_if(id, column.ordinals(id).next().is_some());
        }
    }
    let source = &index.definition().fields[clause.field].source;
    work.expect(SHAPE_NS * near.len())?;
    for id in near.iter() {
        let document = index.document(segment, id, work)?;
        let text = work.read(document, |meter| source.first(document, meter))?.unwrap_or_default();
        work.spend(SHAPE_NS + PARSE_NS * text.len())?;
        let shape = Shape::parse(clause.system, &text)?;
        out.insert_if(id, shape.relates(clause.relation, &clause.shape, work)?);
    }
    Ok(())
}
