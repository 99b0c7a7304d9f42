//! Reads the rows of the matches in one segment.
//!
//! Numbers come from their columns. Strings come from the documents, but where a column tells which
//! documents have the same one, each is read once.

use super::input::{Conversion, Input};
use super::pipeline::{Row, row_bytes};
use super::plan::Plan;
use super::value::Value;
use crate::bit_set::Members;
use crate::definition::{Definition, FieldKind};
use crate::error::Result;
use crate::index::Index;
use crate::segment::{Column, Columns, DocumentId, Fingerprint, from_ordered};
use crate::select::{Matches, Scores, SegmentMatches};
use crate::work::Work;

/// Larger values are read for each document, which bounds the memory of those that are kept.
const KEPT_BYTES_MAX: usize = 256;

/// A match, and the number of matches before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Document {
    pub id: DocumentId,
    pub rank: usize,
}

/// Where the values of an input come from.
enum Origin<'a> {
    Unused,
    Score,
    Numbers {
        column: &'a Column<u64>,
        /// The documents that must be read anyway.
        exceptions: Option<&'a Column<Fingerprint>>,
    },
    /// `values` has those that have been read, by ordinal.
    Distinct {
        column: &'a Column<Fingerprint>,
        values: Vec<Option<Value>>,
    },
    Direct,
}

pub(super) struct RowReader<'a> {
    index: &'a Index,
    plan: &'a Plan,
    matches: &'a SegmentMatches<'a>,
    len: usize,
    /// For each input.
    origins: Vec<Origin<'a>>,
    scores: Scores,
    /// By rank, if the plan needs them.
    words: Vec<Vec<&'a [u8]>>,
}

impl<'a> Origin<'a> {
    fn of(input: &Input, definition: &Definition, columns: &'a [Columns], matches: usize) -> Self {
        let (Input::Attribute(source, conversion) | Input::Values(source, conversion)) = input
        else {
            return if matches!(input, Input::Score) { Origin::Score } else { Origin::Direct };
        };
        let fields = definition.fields.iter().zip(columns);
        let mut fields = fields.filter(|(field, _)| field.source.identifier == source.identifier);
        let origin = fields.find_map(|(field, Columns { numbers, fingerprints, .. })| {
            if let (FieldKind::Numeric, Conversion::Number) = (&field.kind, conversion) {
                return Some(Origin::Numbers {
                    column: numbers.as_deref()?,
                    exceptions: fingerprints.as_deref(),
                });
            }
            let column = fingerprints
                .as_deref()
                .filter(|it| field.has_fingerprints() && it.values.len() <= matches)?;
            Some(Origin::Distinct { column, values: vec![None; column.values.len()] })
        });
        origin.unwrap_or(Origin::Direct)
    }

    /// The number of distinct values, counting a missing one, if a column tells them apart.
    fn class_count(&self) -> Option<usize> {
        match self {
            Origin::Numbers { column, exceptions: None } => Some(1 + column.values.len()),
            Origin::Distinct { column, .. } => Some(1 + column.values.len()),
            _ => None,
        }
    }
}

impl<'a> RowReader<'a> {
    pub fn new(
        index: &'a Index,
        plan: &'a Plan,
        all: &Matches<'a>,
        matches: &'a SegmentMatches<'a>,
        work: &mut Work<'_>,
    ) -> Result<Self> {
        let (definition, len) = (index.definition(), matches.documents.len());
        work.spend(10 * plan.inputs.len() * definition.fields.len())?;
        let origin = |input| Origin::of(input, definition, &matches.segment.tables.columns, len);
        let words = plan
            .needs_terms()
            .then(|| work.temporarily(|work| all.matched_terms(matches, &matches.documents, work)));
        Ok(RowReader {
            index,
            plan,
            matches,
            len,
            origins: plan
                .inputs
                .iter()
                .map(|input| input.as_ref().map_or(Origin::Unused, origin))
                .collect(),
            words: words.transpose()?.unwrap_or_default(),
            scores: all.scores(matches, work)?,
        })
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Iterates over the matches in the order of their keys.
    pub fn documents(&self) -> impl Iterator<Item = Document> + use<'a> {
        self.matches.documents.iter().enumerate().map(|(rank, id)| Document { id, rank })
    }

    #[inline]
    pub fn key(&self, document: Document) -> &'a [u8] {
        self.matches.segment.key(document.id)
    }

    pub fn ids(&self) -> Members<'a> {
        self.matches.documents.iter()
    }

    /// The number of [classes](Self::classify), if there are such and they are fewer than the matches.
    pub fn class_count(&self, columns: &[usize]) -> Option<usize> {
        let multiply =
            |count: usize, column: &usize| count.checked_mul(self.origins[*column].class_count()?);
        columns.iter().try_fold(1, multiply).filter(|count| *count <= self.len)
    }

    /// Sets the class of each document. Those of one class have the same values in `columns`, which must
    /// have a [count](Self::class_count).
    pub fn classify(&self, columns: &[usize], ids: &[DocumentId], classes: &mut [u32]) {
        classes.fill(0);
        for origin in columns.iter().map(|column| &self.origins[*column]) {
            let mut ordinals = ids.to_vec();
            match origin {
                Origin::Numbers { column, .. } => column.replace_by_ordinals(&mut ordinals),
                Origin::Distinct { column, .. } => column.replace_by_ordinals(&mut ordinals),
                _ => unreachable!("the columns have classes"),
            }
            let count = origin.class_count().expect("it is a column") as u32;
            classes.iter_mut().zip(ordinals).for_each(|(class, it)| *class = *class * count + it);
        }
    }

    /// Returns the numbers of a column, if no document has to be read for them.
    pub fn numbers(&self, column: usize) -> Option<&'a Column<u64>> {
        match self.origins[column] {
            Origin::Numbers { column, exceptions: None } => Some(column),
            _ => None,
        }
    }

    /// Reads some columns into a row, without reserving their memory.
    #[inline]
    pub fn read(
        &mut self,
        columns: &[usize],
        document: Document,
        row: &mut [Value],
        work: &mut Work<'_>,
    ) -> Result {
        for &column in columns {
            row[column] = self.value(column, document, work)?;
        }
        Ok(())
    }

    /// Whether a document comes after a row in the order of the plan, which must not be computed.
    #[inline]
    pub fn follows(
        &mut self,
        document: Document,
        row: &[Value],
        work: &mut Work<'_>,
    ) -> Result<bool> {
        for key in &self.plan.order {
            work.spend(10)?;
            let order =
                key.compare_values(&self.value(key.column, document, work)?, &row[key.column]);
            if order.is_ne() {
                return Ok(order.is_gt());
            }
        }
        Ok(false)
    }

    /// Returns the row after the leading steps of the plan, unless they drop it. It has its
    /// [`row_bytes`] reserved.
    pub fn computed_row(&mut self, document: Document, work: &mut Work<'_>) -> Result<Option<Row>> {
        work.spend(100)?;
        work.reserve(row_bytes(&[]))?;
        let mut row = Vec::with_capacity(self.origins.len());
        for column in 0..self.origins.len() {
            row.push(self.value(column, document, work)?);
            work.reserve(row[column].memory_bytes())?;
        }
        for computation in &self.plan.computations {
            if !computation.run(&mut row, work)? {
                return Ok(None);
            }
        }
        Ok(Some(row))
    }

    #[inline]
    fn value(&mut self, column: usize, document: Document, work: &mut Work<'_>) -> Result<Value> {
        let id = document.id;
        match &self.origins[column] {
            Origin::Unused => Ok(Value::Missing),
            Origin::Score => Ok(Value::Number(self.scores.get(document.rank))),
            Origin::Numbers { column, exceptions }
                if exceptions.is_none_or(|it| it.ordinals(id).next().is_none()) =>
            {
                Ok(column
                    .of(id)
                    .next()
                    .map_or(Value::Missing, |number| Value::Number(from_ordered(number))))
            }
            _ => self.other_value(column, document, work),
        }
    }

    fn other_value(
        &mut self,
        column: usize,
        Document { id, rank }: Document,
        work: &mut Work<'_>,
    ) -> Result<Value> {
        let (index, segment) = (self.index, self.matches.segment);
        let input = self.plan.inputs[column].as_ref().expect("it is used");
        let mut read =
            || input.read_document(segment.key(id), index.document(segment, id, work)?, work);
        Ok(match (input, &mut self.origins[column]) {
            (_, Origin::Distinct { column, values }) => {
                let Some(ordinal) = column.ordinals(id).next() else { return Ok(Value::Missing) };
                let value = values[ordinal].clone().map_or_else(read, Ok)?;
                if values[ordinal].is_none() && value.memory_bytes() <= KEPT_BYTES_MAX {
                    values[ordinal] = Some(value.clone());
                }
                value
            }
            (Input::Key, _) => Value::text(segment.key(id)),
            (Input::Distance(vector), _) => {
                self.matches.distance(*vector, id).map_or(Value::Missing, Value::Number)
            }
            (Input::Terms, _) => Value::List(self.words[rank].iter().map(Value::text).collect()),
            _ => read()?,
        })
    }
}
