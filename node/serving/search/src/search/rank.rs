//! Selects the best matches of a shard, and loads their content.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use quoris_engine::DocumentRef;
use quoris_types::SLOT_COUNT;

use super::rows::{Rank, Row, Rows};
use super::{Attribute, Search, ShownScore, Sort, SortBy};
use crate::bit_set::BitSet;
use crate::error::Result;
use crate::index::Index;
use crate::request::Execution;
use crate::segment::{Column, DocumentId, from_ordered};
use crate::select::{Scorer, Scores, SegmentMatches};
use crate::text::fold;
use crate::value::{SortKey, format_number};
use crate::work::Work;

struct Candidate<'a> {
    search: &'a Search,
    rank: Rank,
    key: &'a [u8],
    matches: &'a SegmentMatches<'a>,
    id: DocumentId,
}

impl Ord for Candidate<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.search.compare(&self.rank, &other.rank).then_with(|| self.key.cmp(other.key))
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate<'_> {}

impl Candidate<'_> {
    fn memory_bytes(&self) -> usize {
        size_of::<Row>() + self.key.len() + self.rank.sort_key.heap_bytes()
    }
}

impl Search {
    pub fn execute<'a>(&'a self, index: &'a Index, execution: &mut Execution<'a>) -> Result<Rows> {
        let all = self.selection.run(index, execution)?;
        let total = all.segments.iter().map(|matches| matches.documents.len() as u64).sum();
        let mut result = Rows { total, ..Rows::default() };
        if self.limit == 0 {
            return Ok(result);
        }
        // If the neighbors of other shards can displace ours, any of ours can end up on the page.
        let is_only_shard = execution.slots.len() == SLOT_COUNT;
        let keeps_all = !is_only_shard
            && self.selection.query.nearest.is_some()
            && !self.is_ordered_by_distance();
        let count = if keeps_all { usize::MAX } else { self.offset + self.limit };

        let (work, mut best) = (&mut execution.work, BinaryHeap::<Candidate<'_>>::new());
        for matches in &all.segments {
            let scores = all.scores(matches, work)?;
            if self.selection.scorer == Scorer::Bm25Normalized {
                let all_scores = (0..matches.documents.len()).map(|rank| scores.get(rank));
                result.score_max = all_scores.fold(result.score_max, f64::max);
            }
            let worst = best.peek().filter(|_| best.len() == count);
            let score_min = worst.map_or(f64::NEG_INFINITY, |worst| worst.rank.score);
            for (id, score) in self.shortlist(matches, &scores, count, score_min, work)? {
                let rank = self.rank(index, matches, id, score, work)?;
                let candidate =
                    Candidate { search: self, rank, key: matches.segment.key(id), matches, id };
                if best.len() < count || best.peek().is_some_and(|worst| candidate < *worst) {
                    work.spend(100)?;
                    work.reserve(candidate.memory_bytes())?;
                    best.push(candidate);
                    if let Some(worst) = (best.len() > count).then(|| best.pop()).flatten() {
                        work.release(worst.memory_bytes());
                    }
                }
            }
        }
        while let Some(Candidate { rank, key, matches, id, .. }) = best.pop() {
            work.spend(300)?;
            let mut row = Row {
                key: key.to_vec(),
                rank,
                explanation: None,
                payload: None,
                fields: Vec::new(),
            };
            let is_skipped = is_only_shard && best.len() < self.offset;
            if (self.content.is_some() || self.shown.payload) && !is_skipped {
                let document = index.document(matches.segment, id, work)?;
                self.load(index, matches, id, document, &mut row, work)?;
            }
            if self.shown.score == Some(ShownScore::Explained) {
                let explanation = all.explain(matches, (id, row.rank.score), work)?;
                work.reserve(explanation.memory_bytes())?;
                row.explanation = Some(Box::new(explanation));
            }
            result.best.push(row);
        }
        result.best.reverse();
        Ok(result)
    }

    /// Returns matches with their scores, among which are the first `count` of the segment. Without
    /// `SORTBY`, those with less than `score_min` are not needed.
    ///
    /// Documents are numbered in the order of their keys, so a tie goes to the lower number.
    fn shortlist(
        &self,
        matches: &SegmentMatches<'_>,
        scores: &Scores,
        count: usize,
        score_min: f64,
        work: &mut Work<'_>,
    ) -> Result<Vec<(DocumentId, f64)>> {
        let (documents, columns) = (&matches.documents, &matches.segment.tables.columns);
        let first = |count| {
            (0..count).zip(documents.iter()).map(|(rank, id)| (id, scores.get(rank))).collect()
        };
        let leading = match (&self.sort, scores) {
            _ if self.selection.query.nearest.is_some() => None,
            (None, Scores::Equal(_)) => return Ok(first(count)),
            (None, Scores::Each(scores, ranks)) => {
                work.spend(scores.len())?;
                let best = highest(scores, count, score_min).into_iter();
                return Ok(best.map(|rank| (ranks.member(rank), scores[rank])).collect());
            }
            (Some(Sort { by: SortBy::Number { field, .. }, is_descending }), _) => {
                let column = columns[*field].numbers.as_deref();
                column.map_or(Ok(None), |column| {
                    leading(column, documents, count, *is_descending, work)
                })?
            }
            (Some(_), _) => None,
        };
        Ok(match (leading, scores) {
            (None, _) => {
                work.expect(40 * documents.len())?;
                first(usize::MAX)
            }
            (Some(ids), Scores::Equal(score)) => ids.into_iter().map(|id| (id, *score)).collect(),
            (Some(ids), Scores::Each(scores, ranks)) => {
                ids.into_iter().map(|id| (id, scores[ranks.of(id)])).collect()
            }
        })
    }

    fn rank(
        &self,
        index: &Index,
        matches: &SegmentMatches<'_>,
        id: DocumentId,
        score: f64,
        work: &mut Work<'_>,
    ) -> Result<Rank> {
        work.spend(40)?;
        let sort_key = match self.sort.as_ref().map(|sort| &sort.by) {
            None => None,
            Some(SortBy::Distance(vector)) => matches.distance(*vector, id).map(SortKey::Number),
            Some(SortBy::Number { field, .. }) => {
                let column = matches.segment.tables.columns[*field].numbers.as_ref();
                column
                    .and_then(|column| column.of(id).next())
                    .map(|it| SortKey::Number(from_ordered(it)))
            }
            Some(SortBy::Text { source, ignores_case }) => {
                let document = index.document(matches.segment, id, work)?;
                let text = work.read(document, |meter| source.first(document, meter))?;
                work.spend(text.as_ref().map_or(0, Vec::len))?;
                text.map(|text| SortKey::Text(if *ignores_case { fold(&text) } else { text }))
            }
        };
        let nearest = self.selection.query.nearest;
        Ok(Rank {
            sort_key: sort_key.unwrap_or(SortKey::Missing),
            score,
            distance: nearest.and_then(|it| matches.distance(it.vector, id)).unwrap_or(0.0),
        })
    }

    fn load(
        &self,
        index: &Index,
        matches: &SegmentMatches<'_>,
        id: DocumentId,
        document: DocumentRef<'_>,
        row: &mut Row,
        work: &mut Work<'_>,
    ) -> Result {
        const PAIR_BYTES: usize = size_of::<(Vec<u8>, Vec<u8>)>();
        let payload_field = index.definition().payload_field.as_ref();
        if let Some(source) = payload_field.filter(|_| self.shown.payload) {
            row.payload = source.load(document, 1, work)?;
        }
        let Some(content) = &self.content else { return Ok(()) };
        let style = |identifier: &[u8], mut text: Vec<u8>, work: &mut Work<'_>| -> Result<_> {
            if self.selection.is_highlighted {
                let words = matches.matched_words(work)?;
                self.styles.apply(index.definition(), (identifier, &mut text), words, work)?;
            }
            Ok(text)
        };
        for (name, attribute) in &content.attributes {
            let value = match attribute {
                Attribute::Distance(vector) => {
                    matches.distance(*vector, id).map(|it| format_number(it).into())
                }
                Attribute::Stored(source) => {
                    let text = source.load(document, self.selection.dialect, work)?;
                    text.map(|text| style(&source.identifier, text, work)).transpose()?
                }
            };
            if let Some(value) = value {
                work.reserve(PAIR_BYTES + name.len())?;
                row.fields.push((name.clone(), value));
            }
        }
        if let (true, DocumentRef::Hash(fields)) = (content.has_all_fields, document) {
            for (name, value) in fields.iter() {
                work.reserve(PAIR_BYTES + name.len() + value.len())?;
                let name = name.to_cow();
                if !content.has(&name) && payload_field.is_none_or(|it| it.identifier != *name) {
                    let text = style(&name, value.to_cow().into_owned(), work)?;
                    row.fields.push((name.into_owned(), text));
                }
            }
        }
        Ok(())
    }
}

/// Returns the positions of the `count` highest scores from `min` on, in ascending order. A tie goes
/// to the lower position.
fn highest(scores: &[f64], count: usize, min: f64) -> Vec<usize> {
    const CHUNK_LEN: usize = 32;
    let mut best = Vec::new();
    let keep_best = |best: &mut Vec<usize>| {
        let order = |left: &usize, right: &usize| {
            scores[*right].total_cmp(&scores[*left]).then(left.cmp(right))
        };
        let worst = *best.select_nth_unstable_by(count - 1, order).1;
        best.truncate(count);
        scores[worst]
    };
    let mut to_beat = min.next_down();
    for (chunk, scores) in scores.chunks(CHUNK_LEN).enumerate() {
        // Without a branch, this compares several scores at a time.
        if scores.iter().filter(|score| **score > to_beat).count() == 0
            && to_beat > f64::NEG_INFINITY
        {
            continue;
        }
        for (position, score) in (chunk * CHUNK_LEN..).zip(scores) {
            if *score > to_beat || to_beat == f64::NEG_INFINITY {
                best.push(position);
                if best.len() / 2 >= count {
                    to_beat = keep_best(&mut best);
                }
            }
        }
    }
    if best.len() > count {
        keep_best(&mut best);
    }
    best.sort_unstable();
    best
}

/// Returns the `count` documents whose first number is least or greatest, if so many have one and
/// they are faster to find from that end of the column.
fn leading(
    column: &Column<u64>,
    documents: &BitSet,
    count: usize,
    is_descending: bool,
    work: &mut Work<'_>,
) -> Result<Option<Vec<DocumentId>>> {
    // Ranking a match takes about ten times as long as passing a value.
    let (len, matches, mut found) = (column.values.len(), documents.len(), Vec::new());
    if count.saturating_mul(len) > 10 * matches * matches {
        return Ok(None);
    }
    for ordinal in (0..len).map(|step| if is_descending { len - 1 - step } else { step }) {
        for id in column.documents(ordinal..ordinal + 1) {
            work.spend(4)?;
            let is_first =
                || column.ordinals(id).next() == Some(ordinal) && found.last() != Some(&id);
            if documents.contains(id) && is_first() {
                found.push(id);
            }
            if found.len() == count {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}
