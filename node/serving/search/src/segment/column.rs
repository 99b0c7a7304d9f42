//! The values of one field in the documents of a segment, by document and by value.

use std::ops::Range;

use super::DocumentId;
use super::packed::Packed;

/// A value's *ordinal* is its position among the distinct values.
#[derive(Debug)]
pub(crate) struct Column<T> {
    /// Distinct, and in ascending order.
    pub values: Box<[T]>,
    /// The start of each document in `ordinals`. `None` if every document has one value.
    pub(super) starts: Option<Packed>,
    pub(super) ordinals: Packed,
    /// The start of each ordinal in `documents`.
    pub(super) document_starts: Packed,
    pub(super) documents: Packed,
}

impl<T: Copy + Ord> Column<T> {
    /// `cells` are in ascending order of their documents, of which the segment has `len`.
    pub fn new(len: usize, cells: &[(DocumentId, T)]) -> Self {
        let mut by_value: Vec<_> = (0_u32..).zip(cells).map(|(cell, it)| (it.1, cell)).collect();
        by_value.sort_unstable();
        let (mut values, mut ordinals) = (Vec::new(), vec![0_u32; cells.len()]);
        let mut document_starts = vec![0];
        for equal in by_value.chunk_by(|left, right| left.0 == right.0) {
            equal.iter().for_each(|(_, cell)| ordinals[*cell as usize] = values.len() as u32);
            document_starts.push(document_starts[values.len()] + equal.len());
            values.push(equal[0].0);
        }
        let has_one_each = cells.iter().map(|(document, _)| *document as usize).eq(0..len);
        let starts = (!has_one_each).then(|| {
            let mut starts = vec![0; len + 1];
            cells.iter().for_each(|(document, _)| starts[*document as usize + 1] += 1);
            (0..len).for_each(|document| starts[document + 1] += starts[document]);
            Packed::new(starts.into_iter())
        });
        Column {
            values: values.into(),
            starts,
            ordinals: Packed::new(ordinals.iter().map(|ordinal| *ordinal as usize)),
            document_starts: Packed::new(document_starts.into_iter()),
            documents: Packed::new(
                by_value.iter().map(|(_, cell)| cells[*cell as usize].0 as usize),
            ),
        }
    }

    /// The ordinals of a document's values, in the order in which it has them.
    #[inline]
    pub fn ordinals(&self, document: DocumentId) -> impl Iterator<Item = usize> {
        let document = document as usize;
        let cells = self.starts.as_ref().map_or(document..document + 1, |it| it.span(document));
        cells.map(|cell| self.ordinals.get(cell))
    }

    /// Replaces each of some documents by the ordinal of its first value. Without a value, that is the
    /// number of distinct values.
    pub fn replace_by_ordinals(&self, documents: &mut [u32]) {
        let (ordinals, missing) = (self.ordinals.integers(), self.values.len());
        if self.starts.is_none() {
            documents.iter_mut().for_each(|it| *it = ordinals.get(*it as usize) as u32);
        } else {
            documents
                .iter_mut()
                .for_each(|it| *it = self.ordinals(*it).next().unwrap_or(missing) as u32);
        }
    }

    #[inline]
    pub fn of(&self, document: DocumentId) -> impl Iterator<Item = T> {
        self.ordinals(document).map(|ordinal| self.values[ordinal])
    }

    /// The ordinals of the values from `min` to `max` inclusive.
    pub fn between(&self, min: T, max: T) -> Range<usize> {
        let start = self.values.partition_point(|value| *value < min);
        start..start + self.values[start..].partition_point(|value| *value <= max)
    }

    /// The documents with these ordinals, ordered by ordinal and then by number.
    #[inline]
    pub fn documents(&self, ordinals: Range<usize>) -> impl ExactSizeIterator<Item = DocumentId> {
        let cells =
            self.document_starts.get(ordinals.start)..self.document_starts.get(ordinals.end);
        cells.map(|cell| self.documents.get(cell) as DocumentId)
    }

    pub fn heap_bytes(&self) -> usize {
        let arrays = [&self.ordinals, &self.document_starts, &self.documents];
        let arrays = arrays.into_iter().chain(&self.starts).map(Packed::heap_bytes);
        size_of::<Self>() + size_of_val(&*self.values) + arrays.sum::<usize>()
    }
}

/// Maps numbers to integers in the same order. Both zeros are equal.
pub(crate) fn ordered(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

#[inline]
pub(crate) fn from_ordered(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}
