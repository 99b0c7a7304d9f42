//! The positions of a query's clauses in documents, for phrases, `SLOP` and some scores.
//!
//! Positions count the words of all text fields, except stop words.

use super::terms::Terms;
use crate::bit_set::BitSet;
use crate::error::{Result, invalid};
use crate::query::{Node, Proximity};
use crate::segment::{DocumentId, Occurrence, Postings, document_of};
use crate::work::Work;

/// The occurrences are collected for this many documents at a time …
const BATCH_DOCUMENTS: usize = 8192;
/// … or for fewer, if they exceed this number. Repeating a term in a query multiplies them.
const OCCURRENCES_MAX: usize = 1 << 21;

/// For each clause that occurs in a document, its occurrences there in ascending order. Other clauses,
/// such as filters, have no position.
pub(super) type Lists<'a> = &'a [&'a [Occurrence]];

type Visit<'a> = &'a mut dyn FnMut(DocumentId, Lists<'_>, &mut Work<'_>) -> Result;

/// Visits the documents in ascending order.
pub(super) fn for_each_document(
    terms: &Terms<'_>,
    clauses: &[Node],
    documents: &BitSet,
    work: &mut Work<'_>,
    visit: Visit<'_>,
) -> Result {
    let postings_of = |clause: &Node| {
        let postings = clause.terms().into_iter().flat_map(|term| terms.postings(term));
        postings.map(|(_, postings)| postings).collect::<Vec<_>>()
    };
    let clauses: Vec<_> = clauses.iter().map(postings_of).filter(|it| !it.is_empty()).collect();
    let documents: Vec<_> = documents.iter().collect();
    work.expect(20 * documents.len() * clauses.len())?;
    documents
        .chunks(BATCH_DOCUMENTS)
        .try_for_each(|batch| visit_batch(&clauses, batch, work, visit))
}

fn visit_batch(
    clauses: &[Vec<Postings<'_>>],
    documents: &[DocumentId],
    work: &mut Work<'_>,
    visit: Visit<'_>,
) -> Result {
    let Some(occurrences) = collect(clauses, &documents.iter().copied().collect(), work)? else {
        if documents.len() == 1 {
            return Err(invalid!("The terms of the query occur too often in one document"));
        }
        let mut halves = documents.chunks(documents.len().div_ceil(2));
        return halves.try_for_each(|half| visit_batch(clauses, half, work, visit));
    };
    let mut remaining: Vec<_> = occurrences.iter().map(Vec::as_slice).collect();
    let mut lists = Vec::with_capacity(remaining.len());
    for &document in documents {
        work.spend(5 + 5 * remaining.len())?;
        lists.clear();
        for rest in &mut remaining {
            let len =
                rest.iter().take_while(|occurrence| document_of(**occurrence) == document).count();
            lists.extend(rest.split_off(..len).filter(|list| !list.is_empty()));
        }
        visit(document, &lists, work)?;
    }
    Ok(())
}

/// Returns the occurrences of each clause, unless they are too many.
fn collect(
    clauses: &[Vec<Postings<'_>>],
    documents: &BitSet,
    work: &mut Work<'_>,
) -> Result<Option<Vec<Vec<Occurrence>>>> {
    let (mut lists, mut total) = (Vec::new(), 0);
    for clause in clauses {
        let mut list = Vec::new();
        for postings in clause {
            let len = list.len();
            postings.append_occurrences(documents, |document| document, &mut list);
            work.spend(postings.cost_ns() + 5 * (list.len() - len))?;
            if total + list.len() > OCCURRENCES_MAX {
                return Ok(None);
            }
        }
        if clause.len() > 1 {
            list.sort_unstable();
        }
        total += list.len();
        lists.push(list);
    }
    Ok(Some(lists))
}

pub(super) fn satisfy(lists: Lists<'_>, proximity: Proximity, work: &mut Work<'_>) -> Result<bool> {
    let Some((first, rest)) = lists.split_first() else { return Ok(true) };
    let span_max = proximity.slop.unwrap_or(usize::MAX).saturating_add(rest.len()) as u64;
    let from = |list: &[Occurrence], min| list.get(list.partition_point(|it| *it < min)).copied();
    let starts = if proximity.is_in_order { std::slice::from_ref(first) } else { lists };
    for &start in starts.iter().copied().flatten() {
        work.spend(5 * lists.len())?;
        let is_near = |position: Occurrence| position - start <= span_max;
        let is_satisfied = if proximity.is_in_order {
            rest.iter()
                .try_fold(start, |previous, list| from(list, previous + 1))
                .is_some_and(is_near)
        } else {
            lists.iter().all(|list| from(list, start).is_some_and(is_near))
        };
        if is_satisfied {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The Euclidean norm of the least distances between consecutive clauses, rounded down; at least 1.
pub(super) fn slop(lists: Lists<'_>, work: &mut Work<'_>) -> Result<f64> {
    let squares = lists.iter().zip(lists.iter().skip(1)).map(|(left, right)| {
        work.spend(20 * left.len())?;
        let nearest = |position: &Occurrence| {
            let after = right.partition_point(|it| it < position);
            let neighbors = right[after.saturating_sub(1)..].iter().take(2);
            neighbors.map(|it| it.abs_diff(*position)).min()
        };
        let distance = left.iter().filter_map(nearest).min().unwrap_or(0) as f64;
        Ok(distance * distance)
    });
    Ok(squares.sum::<Result<f64>>()?.sqrt().floor().max(1.0))
}
