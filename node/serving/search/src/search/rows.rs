//! The results of `FT.SEARCH`: their order, their encoding and the reply.

use std::cmp::Ordering;

use quoris_resp::Writer;

use super::{Search, Sort, SortBy};
use crate::codec::{Decoder, Encoder};
use crate::error::Result;
use crate::select::{Explanation, Scorer};
use crate::value::SortKey;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rows {
    /// The number of matches, including those that have no row.
    pub(super) total: u64,
    pub(super) score_max: f64,
    pub(super) best: Vec<Row>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Row {
    pub key: Vec<u8>,
    pub rank: Rank,
    pub explanation: Option<Box<Explanation>>,
    pub payload: Option<Vec<u8>>,
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

/// What decides the position of a result, before its key.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Rank {
    pub sort_key: SortKey,
    pub score: f64,
    /// 0 without `KNN`.
    pub distance: f64,
}

impl Rows {
    pub fn append(&mut self, other: Rows) {
        self.total = self.total.saturating_add(other.total);
        self.score_max = self.score_max.max(other.score_max);
        self.best.extend(other.best);
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.integer(self.total);
        out.number(self.score_max);
        out.list(&self.best, |out, row| {
            out.bytes(&row.key);
            row.rank.sort_key.encode(out);
            out.number(row.rank.score);
            out.number(row.rank.distance);
            out.list(&row.payload, |out, payload| out.bytes(payload));
            out.list(&row.fields, |out, (name, value)| {
                out.bytes(name);
                out.bytes(value);
            });
        });
        self.best.iter().flat_map(|row| &row.explanation).for_each(|it| it.encode(out));
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let row = |input: &mut Decoder<'_>| {
            Ok(Row {
                key: input.bytes()?,
                rank: Rank {
                    sort_key: SortKey::decode(input)?,
                    score: input.number()?,
                    distance: input.number()?,
                },
                explanation: None,
                payload: input.list::<_, Vec<_>>(Decoder::bytes)?.pop(),
                fields: input.list(|input| Ok((input.bytes()?, input.bytes()?)))?,
            })
        };
        let mut rows =
            Rows { total: input.integer()?, score_max: input.number()?, best: input.list(row)? };
        // All rows have an explanation, or none.
        if !input.0.is_empty() {
            for row in &mut rows.best {
                row.explanation = Some(Box::new(Explanation::decode(input)?));
            }
        }
        Ok(rows)
    }
}

impl Search {
    pub(super) fn compare(&self, left: &Rank, right: &Rank) -> Ordering {
        let order = match &self.sort {
            Some(sort) => left.sort_key.compare(&right.sort_key, sort.is_descending),
            None => right.score.total_cmp(&left.score),
        };
        order.then_with(|| left.distance.total_cmp(&right.distance))
    }

    /// Whether the nearest neighbors come first, and no score depends on the others.
    pub(super) fn is_ordered_by_distance(&self) -> bool {
        let nearest = self.selection.query.nearest.map(|nearest| nearest.vector);
        self.selection.scorer != Scorer::Bm25Normalized
            && matches!(self.sort, Some(Sort { by: SortBy::Distance(vector), is_descending: false }) if Some(vector) == nearest)
    }

    /// Reduces the rows of all shards to those of the reply.
    pub fn keep_page(&self, result: &mut Rows) {
        let Rows { total, score_max, best: rows } = result;
        if let Some(nearest) = self.selection.query.nearest {
            *total = (*total).min(nearest.count as u64);
            if rows.len() > nearest.count {
                rows.sort_by(|left, right| {
                    left.rank
                        .distance
                        .total_cmp(&right.rank.distance)
                        .then_with(|| left.key.cmp(&right.key))
                });
                rows.truncate(nearest.count);
                *score_max = rows.iter().fold(0.0, |max, row| row.rank.score.max(max));
            }
        }
        rows.sort_by(|left, right| {
            self.compare(&left.rank, &right.rank).then_with(|| left.key.cmp(&right.key))
        });
        rows.truncate(self.offset + self.limit);
        rows.drain(..self.offset.min(rows.len()));
        if self.selection.scorer == Scorer::Bm25Normalized && *score_max > 0.0 {
            rows.iter_mut().for_each(|row| row.rank.score /= *score_max);
        }
    }

    pub fn write(&self, result: &Rows, out: &mut Writer<'_>) {
        let shown = &self.shown;
        let optional =
            [shown.score.is_some(), shown.payload, shown.sort_key, self.content.is_some()];
        let items = 1 + optional.into_iter().filter(|is_present| *is_present).count();
        // Redis takes the sort key from the loaded hash, unless the index stores it.
        let shows_numbers_as_text = self.content.as_ref().is_some_and(|it| it.has_all_fields)
            && matches!(
                self.sort,
                Some(Sort { by: SortBy::Number { is_sortable: false, .. }, .. })
            );
        // RESP3 has a map for each result, where RESP2 has only the values.
        let label = |out: &mut Writer<'_>, name: &str| {
            if out.is_resp3() {
                out.simple(name);
            }
        };
        if out.is_resp3() {
            out.map(5);
            out.simple("attributes");
            out.array(0);
            out.simple("total_results");
            out.count(result.total as usize);
            ["format", "STRING", "results"].into_iter().for_each(|text| out.simple(text));
            out.array(result.best.len());
        } else {
            out.array(1 + items * result.best.len());
            out.count(result.total as usize);
        }
        for row in &result.best {
            if out.is_resp3() {
                out.map(items + 1);
            }
            label(out, "id");
            out.bulk(&row.key);
            if shown.score.is_some() {
                label(out, "score");
                row.explanation.iter().for_each(|_| out.array(2));
                out.double(row.rank.score);
                row.explanation.iter().for_each(|explanation| explanation.write(out));
            }
            if shown.payload {
                label(out, "payload");
                out.bulk_or_null(row.payload.as_deref());
            }
            if shown.sort_key {
                label(out, "sortkey");
                out.bulk_or_null(row.rank.sort_key.to_reply(shows_numbers_as_text).as_deref());
            }
            if self.content.is_some() {
                label(out, "extra_attributes");
                out.map(row.fields.len());
                for (name, value) in &row.fields {
                    out.bulk(name);
                    out.bulk(value);
                }
            }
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
