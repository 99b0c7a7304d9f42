//! The properties of a segment's documents that can change without indexing them again.
//!
//! The records are the leaves of a tree whose clones share their nodes, so a change copies one path.
//! Each node summarizes its records, which finds the few that expire or have failed.

use std::sync::Arc;

use quoris_engine::SharedDocument;
use quoris_types::size_class;

use super::DocumentId;
use crate::error::Error;

const FANOUT_BITS: u32 = 5;
const FANOUT: usize = 1 << FANOUT_BITS;

#[derive(Debug)]
pub(crate) struct Record {
    pub document: SharedDocument,
    /// The value of `SCORE_FIELD`, or the default.
    pub score: f64,
    /// The next time at which the content changes by expiry, or `u64::MAX`.
    pub next_expiry_ms: u64,
    pub failure: Option<Box<Failure>>,
}

/// Why a document is not indexed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// `None` for the `FILTER` of the index, and for the score and the language.
    pub field: Option<usize>,
    pub error: Error,
    /// Increases with time.
    pub number: u64,
}

impl Record {
    pub fn memory_bytes(&self) -> usize {
        const FAILURE_BYTES: usize = 160;
        size_class(2 * size_of::<usize>() + size_of::<Self>())
            + size_of::<Option<Arc<Self>>>()
            + self.document.copied_bytes()
            + if self.failure.is_some() { FAILURE_BYTES } else { 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The least [`SharedDocument::earliest_expiry_ms`], or `u64::MAX`.
    pub earliest_expiry_ms: u64,
    pub next_expiry_ms: u64,
    pub has_failure: bool,
}

impl Summary {
    const EMPTY: Self =
        Summary { earliest_expiry_ms: u64::MAX, next_expiry_ms: u64::MAX, has_failure: false };

    fn of(record: Option<&Record>) -> Self {
        record.map_or(Self::EMPTY, |record| Summary {
            earliest_expiry_ms: record.document.earliest_expiry_ms().unwrap_or(u64::MAX),
            next_expiry_ms: record.next_expiry_ms,
            has_failure: record.failure.is_some(),
        })
    }

    fn and(self, other: Self) -> Self {
        Summary {
            earliest_expiry_ms: self.earliest_expiry_ms.min(other.earliest_expiry_ms),
            next_expiry_ms: self.next_expiry_ms.min(other.next_expiry_ms),
            has_failure: self.has_failure || other.has_failure,
        }
    }
}

/// A record, or none, for each document.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub summary: Summary,
    children: Children,
}

#[derive(Clone, Debug)]
enum Children {
    Records(Arc<[Option<Arc<Record>>]>),
    /// Each but the last has `1 << shift` documents.
    Nodes {
        shift: u32,
        nodes: Arc<[Records]>,
    },
}

impl Records {
    pub fn new(mut records: impl ExactSizeIterator<Item = Option<Arc<Record>>>) -> Self {
        Records::take(records.len(), &mut records)
    }

    fn take(len: usize, records: &mut impl Iterator<Item = Option<Arc<Record>>>) -> Self {
        let children = if len <= FANOUT {
            Children::Records((0..len).map(|_| records.next().flatten()).collect())
        } else {
            let shift = (len - 1).ilog2() / FANOUT_BITS * FANOUT_BITS;
            let lens = (0..len).step_by(1 << shift).map(|start| (len - start).min(1 << shift));
            Children::Nodes { shift, nodes: lens.map(|len| Records::take(len, records)).collect() }
        };
        Records { summary: children.summary(), children }
    }

    #[inline]
    pub fn get(&self, document: DocumentId) -> Option<&Arc<Record>> {
        let (mut node, mut index) = (self, document as usize);
        loop {
            match &node.children {
                Children::Records(records) => return records[index].as_ref(),
                Children::Nodes { shift, nodes } => {
                    (node, index) = (&nodes[index >> shift], index & ((1 << shift) - 1));
                }
            }
        }
    }

    /// Returns the previous record.
    pub fn replace(
        &mut self,
        document: DocumentId,
        record: Option<Arc<Record>>,
    ) -> Option<Arc<Record>> {
        let summary = Summary::of(record.as_deref());
        let previous = match &mut self.children {
            Children::Records(records) => {
                std::mem::replace(&mut Arc::make_mut(records)[document as usize], record)
            }
            Children::Nodes { shift, nodes } => {
                let node = &mut Arc::make_mut(nodes)[document as usize >> *shift];
                node.replace(document & ((1 << *shift) - 1), record)
            }
        };
        self.summary = if Summary::of(previous.as_deref()) == Summary::EMPTY {
            self.summary.and(summary)
        } else {
            self.children.summary()
        };
        previous
    }

    /// Visits the records whose summary passes `test`, until `visit` fails. The summary of several
    /// records must pass if that of one does.
    pub fn try_for_each<'a, E>(
        &'a self,
        test: &impl Fn(Summary) -> bool,
        visit: &mut dyn FnMut(DocumentId, &'a Arc<Record>) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.children {
            _ if !test(self.summary) => Ok(()),
            Children::Records(records) => {
                (0..).zip(&**records).try_for_each(|(document, record)| {
                    let record = record.as_ref().filter(|record| test(Summary::of(Some(record))));
                    record.map_or(Ok(()), |record| visit(document, record))
                })
            }
            Children::Nodes { shift, nodes } => {
                (0..).zip(&**nodes).try_for_each(|(index, node)| {
                    node.try_for_each(test, &mut |document, record| {
                        visit(index << shift | document, record)
                    })
                })
            }
        }
    }
}

impl Children {
    fn summary(&self) -> Summary {
        match self {
            Children::Records(records) => records
                .iter()
                .map(|it| Summary::of(it.as_deref()))
                .fold(Summary::EMPTY, Summary::and),
            Children::Nodes { nodes, .. } => {
                nodes.iter().map(|node| node.summary).fold(Summary::EMPTY, Summary::and)
            }
        }
    }
}
