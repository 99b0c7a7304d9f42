//! The result of an aggregation, and its replies.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quoris_resp::Writer;

use super::cursors::CursorOptions;
use super::pipeline::{Row, Rows, row_bytes};
use super::plan::Plan;
use super::value::Value;
use crate::error::Result;
use crate::work::Work;

/// The rows of an aggregation that have not been sent. [`Cursors::reply`](super::Cursors::reply)
/// sends them.
#[derive(Debug)]
pub struct Aggregation {
    /// Names and values alternate in each row.
    rows: VecDeque<Row>,
    total: usize,
    bytes: usize,
    pub(super) cursor: Option<CursorOptions>,
    is_fused: bool,
    /// The time that the reply to `FT.HYBRID` reports.
    pub elapsed: Duration,
}

impl Aggregation {
    pub(super) fn new(plan: &Plan, input: Rows, work: &mut Work<'_>) -> Result<Self> {
        let names: Vec<_> =
            plan.output.iter().map(|(name, _)| Value::Text(Arc::from(&**name))).collect();
        let taken: BTreeSet<_> = names.iter().collect();
        let mut rows = VecDeque::with_capacity(input.rows.len());
        let mut bytes = 0;
        for values in input.rows {
            let shown =
                names.iter().zip(&plan.output).map(|(name, (_, column))| [name, &values[*column]]);
            let all_fields = plan.all_fields.map_or(&[][..], |column| values[column].elements());
            let others = all_fields.as_chunks().0.iter().map(<[Value; 2]>::each_ref);
            let properties = shown
                .chain(others.filter(|[name, _]| !taken.contains(name)))
                .filter(|[_, value]| !matches!(value, Value::Missing));
            let mut row: Row = properties.flatten().cloned().collect();
            row.shrink_to_fit();
            work.release(row_bytes(&values));
            work.reserve(row_bytes(&row))?;
            bytes += row_bytes(&row);
            rows.push_back(row);
        }
        Ok(Self {
            rows,
            total: input.total,
            bytes,
            cursor: plan.cursor,
            is_fused: plan.is_fused,
            elapsed: Duration::ZERO,
        })
    }

    /// Estimates the memory of the rows, which exceeds the length of their replies.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Writes the whole reply to `FT.AGGREGATE` or `FT.HYBRID`, unless it has `WITHCURSOR`.
    pub fn write_unless_cursor(mut self, out: &mut Writer<'_>) -> Option<Self> {
        if self.cursor.is_some() {
            return Some(self);
        }
        if self.is_fused {
            self.write_fused(out)
        } else {
            self.write(usize::MAX, out)
        }
        None
    }

    fn write_fused(&self, out: &mut Writer<'_>) {
        out.map(4);
        out.simple("total_results");
        out.count(self.total);
        out.simple("results");
        out.array(self.rows.len());
        self.rows.iter().for_each(|row| write_row(row, out));
        out.simple("warnings");
        out.array(0);
        out.simple("execution_time");
        out.double(self.elapsed.as_secs_f64() * 1000.0);
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Removes up to `count` rows, and writes them.
    pub(super) fn write(&mut self, count: usize, out: &mut Writer<'_>) {
        let count = count.min(self.rows.len());
        if out.is_resp3() {
            out.map(5);
            out.simple("attributes");
            out.array(0);
            out.simple("total_results");
            out.count(self.total);
            out.simple("format");
            out.simple("STRING");
            out.simple("results");
            out.array(count);
        } else {
            out.array(1 + count);
            out.count(self.total);
        }
        for row in self.rows.drain(..count) {
            self.bytes -= row_bytes(&row);
            if out.is_resp3() {
                out.map(2);
                out.simple("extra_attributes");
            }
            write_row(&row, out);
            if out.is_resp3() {
                out.simple("values");
                out.array(0);
            }
        }
        if out.is_resp3() {
            out.simple("warning");
            out.array(0);
        }
    }
}

fn write_row(row: &[Value], out: &mut Writer<'_>) {
    out.map(row.len() / 2);
    row.iter().for_each(|value| write_value(value, out));
}

fn write_value(value: &Value, out: &mut Writer<'_>) {
    if let Value::List(elements) = value {
        out.array(elements.len());
        elements.iter().for_each(|element| write_value(element, out));
    } else {
        out.bulk_or_null(value.to_text().as_deref());
    }
}
