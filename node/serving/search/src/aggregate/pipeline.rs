//! The steps of an aggregation, which turn rows into rows.

use std::cmp::Ordering;

use super::expression::Expression;
use super::group::{Grouping, Groups};
use super::value::{self, SortKey, Value};
use crate::error::Result;
use crate::work::Work;

/// A value for each column. The rows of one stage have the same width, up to the next `GROUPBY`.
pub(super) type Row = Vec<Value>;

pub(super) fn row_bytes(row: &[Value]) -> usize {
    size_of::<Row>() + value::memory_bytes(row)
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Compute(Computation),
    /// A stable sort that keeps the first rows.
    Sort {
        keys: Vec<SortKey>,
        keep: usize,
    },
    Limit {
        offset: usize,
        count: usize,
    },
    Group(Grouping),
}

/// A step that handles each row on its own.
#[derive(Clone, Debug)]
pub(super) enum Computation {
    Apply { expression: Expression, column: usize },
    Filter(Expression),
}

impl Computation {
    /// Returns whether the row remains. Otherwise it releases the row's reservation.
    pub(super) fn run(&self, row: &mut Row, work: &mut Work<'_>) -> Result<bool> {
        match self {
            Self::Apply { expression, column } => {
                row[*column] = expression.evaluate(row, work)?;
                work.reserve(row[*column].memory_bytes() - size_of::<Value>())?;
                Ok(true)
            }
            Self::Filter(expression) => {
                let remains = expression.evaluate(row, work)?.is_true();
                if !remains {
                    work.release(row_bytes(row));
                }
                Ok(remains)
            }
        }
    }
}

/// The rows between two steps. Each has its [`row_bytes`] reserved.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rows {
    pub(super) rows: Vec<Row>,
    /// Also counts the rows that a limit has dropped since the last `GROUPBY`.
    pub(super) total: usize,
}

impl Rows {
    pub(super) fn reserve(&self, work: &mut Work<'_>) -> Result {
        self.rows.iter().try_for_each(|row| work.reserve(row_bytes(row)))
    }

    pub(super) fn run(&mut self, step: &Step, work: &mut Work<'_>) -> Result {
        match step {
            Step::Compute(computation) => {
                for mut row in std::mem::take(&mut self.rows) {
                    if computation.run(&mut row, work)? {
                        self.rows.push(row);
                    } else {
                        self.total -= 1;
                    }
                }
            }
            Step::Sort { keys, keep } => self.sort(keys, *keep, work)?,
            Step::Limit { offset, count } => {
                discard(self.rows.drain(..self.rows.len().min(*offset)), work)?;
                self.truncate(*count, work)?;
            }
            Step::Group(grouping) => {
                let grouped = work.temporarily(|work| {
                    let mut groups = Groups::default();
                    for (number, row) in (0_u64..).zip(&self.rows) {
                        groups.add_row(grouping, row, &number.to_be_bytes(), work)?;
                    }
                    groups.into_rows(grouping, work)
                })?;
                self.truncate(0, work)?;
                *self = grouped;
                self.reserve(work)?;
            }
        }
        Ok(())
    }

    pub(super) fn sort(&mut self, keys: &[SortKey], keep: usize, work: &mut Work<'_>) -> Result {
        let compare = |a: &Row, b: &Row| {
            let mut orders = keys.iter().map(|key| key.compare(a, b));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        };
        let cost_ns = |row: &Row| keys.iter().map(|key| row[key.column].memory_bytes()).sum();
        self.rows = sort(std::mem::take(&mut self.rows), &compare, &cost_ns, work)?;
        self.truncate(keep, work)
    }

    fn truncate(&mut self, len: usize, work: &mut Work<'_>) -> Result {
        discard(self.rows.drain(self.rows.len().min(len)..), work)
    }
}

fn discard(mut rows: impl Iterator<Item = Row>, work: &mut Work<'_>) -> Result {
    rows.try_for_each(|row| {
        work.release(row_bytes(&row));
        work.spend(row.len() * size_of::<Value>())
    })
}

/// A stable merge sort that, unlike the standard library's, calls the checkpoint. `cost_ns`
/// estimates the time to compare an item.
pub(super) fn sort<T>(
    mut items: Vec<T>,
    compare: &impl Fn(&T, &T) -> Ordering,
    cost_ns: &impl Fn(&T) -> usize,
    work: &mut Work<'_>,
) -> Result<Vec<T>> {
    const RUN_LEN: usize = 32;
    if items.len() <= RUN_LEN {
        items.sort_by(compare);
        work.spend(items.iter().map(cost_ns).sum::<usize>() * RUN_LEN.ilog2() as usize)?;
        return Ok(items);
    }
    let right = items.split_off(items.len() / 2);
    let mut left = sort(items, compare, cost_ns, work)?.into_iter().peekable();
    let mut right = sort(right, compare, cost_ns, work)?.into_iter().peekable();
    let mut merged = Vec::with_capacity(left.len() + right.len());
    while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
        work.spend(cost_ns(a).min(cost_ns(b)))?;
        merged.extend(if compare(a, b).is_le() { left.next() } else { right.next() });
    }
    merged.extend(left.chain(right));
    Ok(merged)
}
