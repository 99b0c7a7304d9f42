//! `FT.AGGREGATE`: turns the documents that match a query into rows, and transforms the rows.
//!
//! A [`Plan`] divides the work. Each shard reads the properties that the steps or the reply need, and
//! runs the leading `APPLY` and `FILTER` steps. It then forms partial [groups](group) for a following
//! `GROUPBY`, or drops the rows that a following `SORTBY` or `LIMIT` would drop. The coordinator merges
//! the groups, or orders the rows by key or for `KNN` by distance, and runs the other steps. Results and
//! their order thus do not depend on the sharding.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/aggregations/>.

mod classes;
mod clauses;
mod cursors;
mod dates;
mod expression;
mod filter;
mod functions;
mod group;
mod hybrid;
mod input;
mod output;
mod pipeline;
mod plan;
mod reader;
mod reducers;
mod sum;
#[cfg(test)]
mod tests;
mod value;

use self::clauses::Clauses;
pub use self::cursors::{CursorAccess, Cursors};
pub(crate) use self::filter::IndexFilter;
use self::group::Grouping;
pub(crate) use self::group::Groups;
pub(crate) use self::hybrid::Hybrid;
pub use self::output::Aggregation;
pub(crate) use self::pipeline::Rows;
use self::pipeline::{Row, row_bytes};
use self::plan::Plan;
use self::reader::RowReader;
use self::value::Value;
use crate::arguments::Arguments;
use crate::codec::{Decoder, Encoder};
use crate::definition::Definition;
use crate::error::{Error, Result};
use crate::index::Index;
use crate::part::{Content, Part};
use crate::request::{Execution, Operation, PARSED_BYTES_PER_BYTE, Request};
use crate::select::{Options, Selection};
use crate::work::{Checkpoint, Work};

#[derive(Debug)]
pub(crate) struct Aggregate {
    pub selection: Selection,
    plan: Plan,
    /// The length of the text of the plan.
    step_bytes: usize,
}

impl Aggregate {
    pub fn parse(
        definition: &Definition,
        query: &[u8],
        mut arguments: Arguments<'_>,
    ) -> Result<Self> {
        let (mut options, mut clauses) = (Options::new(), Clauses::default());
        while let Some(option) = arguments.keyword() {
            if !clauses.parse(&option, &mut arguments)? {
                options.parse_option(&option, &mut arguments)?;
            }
        }
        let parameters = options.syntax.parameters.clone();
        let mut selection = options.finish(definition, query, false)?;
        let plan = Plan::new(&clauses, definition, &selection, &parameters)?;
        selection.is_scored = plan.needs_scores();
        Ok(Self { selection, plan, step_bytes: clauses.bytes })
    }

    pub fn memory_bytes(&self) -> usize {
        self.selection.query.memory_bytes + PARSED_BYTES_PER_BYTE * self.step_bytes
    }

    /// Computes the part of one shard.
    pub fn execute<'a>(
        &'a self,
        index: &'a Index,
        execution: &mut Execution<'a>,
    ) -> Result<Content> {
        let all = self.selection.run(index, execution)?;
        let (plan, work) = (&self.plan, &mut execution.work);
        let grouping = plan.shard_grouping().filter(|_| execution.may_group);
        let (mut rows, mut last, mut groups) = (Rows::default(), None, Groups::default());
        for matches in &all.segments {
            let mut reader = RowReader::new(index, plan, &all, matches, work)?;
            match grouping {
                Some(grouping) => self.add_groups(&mut reader, grouping, &mut groups, work)?,
                None => self.add_rows(&mut reader, &mut rows, &mut last, work)?,
            }
        }
        if rows.rows.len() > plan.keep {
            rows.sort(&plan.order, plan.keep, work)?;
        }
        Ok(if grouping.is_some() { Content::Groups(groups) } else { Content::Aggregate(rows) })
    }

    /// `last` is the last of the rows that were kept when there were too many.
    fn add_rows(
        &self,
        reader: &mut RowReader<'_>,
        rows: &mut Rows,
        last: &mut Option<Row>,
        work: &mut Work<'_>,
    ) -> Result {
        let Plan { keep, order, .. } = &self.plan;
        // Without `SORTBY`, the later documents of a segment only count.
        let needed =
            if order.len() == 1 && self.plan.computations.is_empty() { *keep } else { usize::MAX };
        work.expect(300 * reader.len().min(needed))?;
        rows.total += reader.len().saturating_sub(needed);
        for document in reader.documents().take(needed) {
            if let Some(last) = last
                && reader.follows(document, last, work)?
            {
                rows.total += 1;
                continue;
            }
            rows.rows.extend(reader.computed_row(document, work)?.inspect(|_| rows.total += 1));
            if rows.rows.len() / 2 > *keep {
                rows.sort(order, *keep, work)?;
                *last = rows.rows.last().filter(|_| self.plan.computations.is_empty()).cloned();
            }
        }
        Ok(())
    }

    fn add_groups(
        &self,
        reader: &mut RowReader<'_>,
        grouping: &Grouping,
        groups: &mut Groups,
        work: &mut Work<'_>,
    ) -> Result {
        work.expect(10 * reader.len())?;
        let class_count = reader.class_count(&grouping.keys);
        if let Some(count) = class_count.filter(|_| self.plan.computations.is_empty()) {
            let row = vec![Value::Missing; self.plan.inputs.len()];
            return classes::add_groups(reader, (grouping, groups), count, row, work);
        }
        for document in reader.documents() {
            if let Some(row) = reader.computed_row(document, work)? {
                groups.add_row(grouping, &row, reader.key(document), work)?;
                work.release(row_bytes(&row));
            }
        }
        Ok(())
    }
}

/// Combines the parts of all shards for `FT.AGGREGATE` or `FT.HYBRID`, in any order, and runs the
/// remaining steps. `max_bytes` is the approximate limit on the memory of the rows, including those of
/// the parts.
///
/// # Errors
/// Fails if the checkpoint or an expression does, if the rows exceed `max_bytes`, or with
/// [`Error::Malformed`] if the request or a part is of another kind.
pub fn merge_aggregation(
    request: &Request,
    parts: Vec<Part>,
    checkpoint: Checkpoint<'_>,
    max_bytes: usize,
) -> Result<Aggregation> {
    let work = &mut Work::new(checkpoint, max_bytes);
    let plan = match &request.operation {
        Operation::Aggregate(aggregate) => &aggregate.plan,
        Operation::Hybrid(hybrid) => return hybrid.merge(parts, work),
        _ => return Err(Error::Malformed),
    };
    if let Some(grouping) = plan.shard_grouping() {
        let mut rows = work.temporarily(|work| merge_groups(plan, grouping, parts, work))?;
        rows.reserve(work)?;
        plan.steps[1..].iter().try_for_each(|step| rows.run(step, work))?;
        return Aggregation::new(plan, rows, work);
    }
    let mut rows = merge_rows(plan, parts.into_iter().map(|part| part.0), work)?;
    if plan.is_nearest {
        rows.total = rows.rows.len();
    }
    if let Some(column) = plan.normalized {
        let scores = rows.rows.iter().filter_map(|row| row[column].to_number());
        let greatest = scores.fold(f64::MIN_POSITIVE, f64::max);
        for row in &mut rows.rows {
            if let Value::Number(score) = &mut row[column] {
                *score /= greatest;
            }
        }
    }
    plan.steps.iter().try_for_each(|step| rows.run(step, work))?;
    Aggregation::new(plan, rows, work)
}

/// Returns the first rows of all shards.
fn merge_rows(
    plan: &Plan,
    parts: impl IntoIterator<Item = Content>,
    work: &mut Work<'_>,
) -> Result<Rows> {
    let mut rows = Rows::default();
    for part in parts {
        let part = rows_of(plan, part)?;
        part.reserve(work)?;
        rows.total = rows.total.saturating_add(part.total);
        rows.rows.extend(part.rows);
        if rows.rows.len() / 2 >= plan.keep {
            rows.sort(&plan.order, plan.keep, work)?;
        }
    }
    rows.sort(&plan.order, plan.keep, work)?;
    Ok(rows)
}

fn rows_of(plan: &Plan, content: Content) -> Result<Rows> {
    let is_valid = |part: &Rows| {
        part.total >= part.rows.len() && part.rows.iter().all(|row| row.len() == plan.inputs.len())
    };
    match content {
        Content::Aggregate(part) if is_valid(&part) => Ok(part),
        _ => Err(Error::Malformed),
    }
}

fn merge_groups(
    plan: &Plan,
    grouping: &Grouping,
    parts: Vec<Part>,
    work: &mut Work<'_>,
) -> Result<Rows> {
    let mut groups = Groups::default();
    for Part(content) in parts {
        match content {
            Content::Groups(part) => groups.merge(grouping, part, work)?,
            content => rows_of(plan, content)?.rows.iter().try_for_each(|row| {
                groups.add_row(grouping, row, &row[0].to_text().unwrap_or_default(), work)
            })?,
        }
    }
    groups.into_rows(grouping, work)
}

impl Rows {
    pub fn encode(&self, out: &mut Encoder) {
        out.integer(self.total as u64);
        out.list(&self.rows, |out, row| out.list(row, |out, value| value.encode(out)));
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let total = input.integer()? as usize;
        Ok(Self {
            total,
            rows: input.list(|input| input.list(|input| Value::decode(input, false)))?,
        })
    }
}
