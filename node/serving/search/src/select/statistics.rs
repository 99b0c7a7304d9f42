//! The frequencies of a query's terms, which make scores independent of the sharding.

use std::collections::BTreeMap;

use crate::codec::{Decoder, Encoder};
use crate::error::Result;
use crate::segment::{LENGTH_UNITS_PER_WORD, Visible};

/// The input of scores from the documents of all shards. It is a sum over the documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    documents: u64,
    length_units: u64,
    /// The number of documents for each clause and each of its alternatives. A text term is numbered
    /// by its position in the query, and its alternatives are words and stems. Tag clauses are
    /// numbered after the terms, and their alternatives are named by position.
    frequencies: BTreeMap<u64, BTreeMap<Vec<u8>, u64>>,
}

impl Statistics {
    /// Adds the statistics of other slots for the same request.
    pub fn merge(&mut self, other: Statistics) {
        self.documents = self.documents.saturating_add(other.documents);
        self.length_units = self.length_units.saturating_add(other.length_units);
        for (clause, counts) in other.frequencies {
            counts.iter().for_each(|(name, count)| self.add(clause as usize, name, *count));
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::default();
        out.integer(self.documents);
        out.integer(self.length_units);
        let entries = self.frequencies.iter();
        let entries =
            entries.flat_map(|(clause, counts)| counts.iter().map(move |it| (clause, it)));
        out.list(entries.collect::<Vec<_>>(), |out, (clause, (name, count))| {
            out.integer(*clause);
            out.bytes(name);
            out.integer(*count);
        });
        out.0
    }

    /// # Errors
    /// Fails with [`Error::Malformed`](crate::Error::Malformed).
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        Decoder::whole(bytes, |input| {
            let (documents, length_units) = (input.integer()?, input.integer()?);
            let mut statistics = Statistics { documents, length_units, ..Statistics::default() };
            input.list::<_, ()>(|input| {
                statistics.add(input.integer()? as usize, &input.bytes()?, input.integer()?);
                Ok(())
            })?;
            Ok(statistics)
        })
    }

    /// Whether a document has any of the terms or tags.
    pub(super) fn has_terms(&self) -> bool {
        !self.frequencies.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = 80;
        self.frequencies
            .values()
            .flat_map(BTreeMap::keys)
            .map(|name| ENTRY_BYTES + name.len())
            .sum()
    }

    pub(super) fn add_documents(&mut self, visible: &Visible<'_>) {
        self.documents += visible.len as u64;
        self.length_units += visible.length_units;
    }

    pub(super) fn add(&mut self, clause: usize, name: &[u8], count: u64) {
        if count > 0 {
            let counts = self.frequencies.entry(clause as u64).or_default();
            match counts.get_mut(name) {
                Some(sum) => *sum = sum.saturating_add(count),
                None => _ = counts.insert(name.to_vec(), count),
            }
        }
    }

    /// The alternatives of a clause in ascending order, each with its number of documents.
    pub(crate) fn frequencies(&self, clause: usize) -> impl Iterator<Item = (&[u8], u64)> {
        let counts = self.frequencies.get(&(clause as u64)).into_iter().flatten();
        counts.map(|(name, count)| (&name[..], *count))
    }

    // A document can be newer than the statistics, so none of the following is ever zero.

    pub(crate) fn documents(&self) -> f64 {
        self.documents.max(1) as f64
    }

    pub(super) fn average_length(&self) -> f64 {
        self.length_units.max(1) as f64 / LENGTH_UNITS_PER_WORD / self.documents()
    }

    pub(super) fn frequency(&self, clause: usize, name: &[u8]) -> f64 {
        let count = self.frequencies.get(&(clause as u64)).and_then(|counts| counts.get(name));
        (count.copied().unwrap_or(1) as f64).min(self.documents())
    }
}
