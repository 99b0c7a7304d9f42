//! Groups the matches of a segment by its columns.
//!
//! Documents with the same ordinals in the grouped columns form a *class*. Only the first document of
//! a class is read and looked up among the groups; it also has the least key. Counts and sums are kept
//! for each class, and reach its groups at the end. Each step runs over a whole batch, so that its
//! loop is short and its loads from memory overlap.

use std::collections::BTreeSet;
use std::ops::Range;

use super::group::{Grouping, Groups};
use super::pipeline::Row;
use super::reader::{Document, RowReader};
use super::reducers::{Reducer, State};
use crate::error::Result;
use crate::segment::{Column, DocumentId, from_ordered};
use crate::work::Work;

const BATCH_LEN: usize = 512;
/// With the limbs of a sum.
const STATE_BYTES: usize = size_of::<State>() + 128;
const UNSEEN: u32 = u32::MAX;

/// A reducer whose input is a column of numbers.
struct Summary<'a> {
    /// Its position in the grouping.
    at: usize,
    column: &'a Column<u64>,
    /// For each class that has occurred.
    states: Vec<State>,
}

/// `row` is a buffer.
pub(super) fn add_groups(
    reader: &mut RowReader<'_>,
    (grouping, groups): (&Grouping, &mut Groups),
    class_count: usize,
    mut row: Row,
    work: &mut Work<'_>,
) -> Result {
    let (reducers, mut summaries, mut others) = (&grouping.reducers, Vec::new(), Vec::new());
    for (at, reducer) in reducers.iter().enumerate().filter(|it| !matches!(it.1, Reducer::Count)) {
        match reducer.summarized_input().and_then(|input| reader.numbers(input)) {
            Some(column) => summaries.push(Summary { at, column, states: Vec::new() }),
            None => others.push(at),
        }
    }
    let other_columns: BTreeSet<_> = others.iter().flat_map(|at| reducers[*at].columns()).collect();
    let other_columns = Vec::from_iter(other_columns);
    // The classes are numbered again as they occur. Each has a count, and a range of `positions`.
    let (mut numbers, mut counts) = (vec![UNSEEN; class_count], Vec::<u64>::new());
    let (mut ranges, mut positions) = (Vec::<Range<usize>>::new(), Vec::new());
    let (mut remaining, mut ids, mut classes) = (reader.ids(), [0; BATCH_LEN], [0; BATCH_LEN]);
    for start in (0..reader.len()).step_by(BATCH_LEN) {
        let len = BATCH_LEN.min(reader.len() - start);
        work.spend((4 + 6 * summaries.len()) * len)?;
        let (ids, classes) = (&mut ids[..len], &mut classes[..len]);
        remaining.fill(ids);
        reader.classify(&grouping.keys, ids, classes);
        let document = |index: usize| Document { id: ids[index], rank: start + index };
        let mut done = count(classes, &numbers, &mut counts);
        while done < len {
            let (first, range_start) = (document(done), positions.len());
            reader.read(&grouping.keys, first, &mut row, work)?;
            groups.locate(grouping, &row, reader.key(first), &mut positions, work)?;
            numbers[classes[done] as usize] = counts.len() as u32;
            work.reserve(summaries.len() * STATE_BYTES)?;
            counts.push(0);
            ranges.push(range_start..positions.len());
            done += count(&mut classes[done..], &numbers, &mut counts);
        }
        for Summary { at, column, states } in &mut summaries {
            states.resize(counts.len(), reducers[*at].start());
            summarize(reducers[*at], column, (ids, classes), states);
        }
        for (index, class) in classes.iter().enumerate().take_while(|_| !others.is_empty()) {
            reader.read(&other_columns, document(index), &mut row, work)?;
            let key = reader.key(document(index));
            for position in &positions[ranges[*class as usize].clone()] {
                work.spend(20 * others.len())?;
                for at in &others {
                    reducers[*at].add(groups.state(*position, *at), &row, key, work)?;
                }
            }
        }
    }
    for (class, range) in ranges.into_iter().enumerate() {
        for position in &positions[range] {
            work.spend(30 * reducers.len())?;
            for (at, reducer) in
                reducers.iter().enumerate().filter(|it| matches!(it.1, Reducer::Count))
            {
                reducer.merge(groups.state(*position, at), State::Count(counts[class]), work)?;
            }
            for Summary { at, states, .. } in &summaries {
                reducers[*at].merge(groups.state(*position, *at), states[class].clone(), work)?;
            }
        }
    }
    work.release(counts.len() * summaries.len() * STATE_BYTES);
    Ok(())
}

/// Counts classes and replaces them by their numbers, up to the first that has none. Returns how many
/// it has replaced.
#[inline(never)]
fn count(classes: &mut [u32], numbers: &[u32], counts: &mut [u64]) -> usize {
    for (index, class) in classes.iter_mut().enumerate() {
        let number = numbers[*class as usize];
        let Some(count) = counts.get_mut(number as usize) else { return index };
        (*class, *count) = (number, *count + 1);
    }
    classes.len()
}

/// Adds the first number of each document to the state of its class.
#[inline(never)]
fn summarize(
    reducer: Reducer,
    column: &Column<u64>,
    (ids, classes): (&[DocumentId], &[u32]),
    states: &mut [State],
) {
    /// No number has this form.
    const MISSING: u64 = 0;
    let (mut ordinals, mut values) = ([0; BATCH_LEN], [MISSING; BATCH_LEN]);
    let ordinals = &mut ordinals[..ids.len()];
    ordinals.copy_from_slice(ids);
    column.replace_by_ordinals(ordinals);
    for (value, ordinal) in values.iter_mut().zip(ordinals) {
        *value = column.values.get(*ordinal as usize).copied().unwrap_or(MISSING);
    }
    for (class, value) in classes.iter().zip(&values).filter(|it| *it.1 != MISSING) {
        reducer.add_number(&mut states[*class as usize], from_ordered(*value));
    }
}
