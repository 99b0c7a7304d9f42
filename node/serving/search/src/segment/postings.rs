//! A dictionary of terms, each with its *postings*: the documents that have it, and its positions.
//!
//! The postings of a term are a header and four [packed](super::packed) arrays:
//!
//! ```text
//! header     documents (LEB128) │ repetitions (LEB128) │ bits of a count │ bits of a position
//! documents  their numbers in ascending order, or a bit for each document of the segment
//! counts     for each document, its repetitions: the occurrences after the first
//! starts     the repetitions before every 16th document
//! positions  those of the first document, then those of the second, …
//! ```
//!
//! Every array can be read at any index, so there are no blocks and no cursors.

use super::DocumentId;
use super::packed::{Integers, PADDING_BYTES, Packed, StringList, Strings, pack, width_of};
use crate::bit_set::{BitSet, bits_of, has_bit};
use crate::codec::{Decoder, Encoder};

/// A term that one in this many documents has gets a bit for each.
const DENSE_RATIO: usize = 32;
const DOCUMENTS_PER_START: usize = 16;

/// A document in the high half, and a position in the low half.
pub(crate) type Occurrence = u64;

pub(crate) fn occurrence(document: DocumentId, position: u32) -> Occurrence {
    u64::from(document) << 32 | u64::from(position)
}

pub(crate) fn document_of(occurrence: Occurrence) -> DocumentId {
    (occurrence >> 32) as DocumentId
}

#[derive(Debug)]
pub(crate) struct Dictionary {
    pub terms: Strings,
    /// The start of the postings of each term in `bytes`.
    pub(super) offsets: Packed,
    pub(super) bytes: Box<[u8]>,
    /// The number of documents in the segment.
    pub(super) documents: usize,
    /// The total length of all postings.
    pub records: usize,
}

/// How the documents of a term are stored. It depends only on their number.
fn is_dense(len: usize, documents: usize) -> bool {
    documents > 64 && len * DENSE_RATIO >= documents
}

pub(super) struct DictionaryWriter {
    terms: StringList,
    offsets: Vec<usize>,
    out: Encoder,
    documents: usize,
    records: usize,
    /// The documents of the current term, each with its repetitions.
    counts: Vec<(usize, usize)>,
}

impl DictionaryWriter {
    /// `capacity` is the expected size of the postings in bytes.
    pub fn new(documents: usize, capacity: usize) -> Self {
        DictionaryWriter {
            terms: StringList::default(),
            offsets: Vec::new(),
            out: Encoder(Vec::with_capacity(capacity)),
            documents,
            records: 0,
            counts: Vec::new(),
        }
    }

    /// Adds a term, unless it does not occur. Terms and their occurrences must ascend.
    pub fn add(&mut self, term: &[&[u8]], occurrences: &[Occurrence]) {
        let Self { out, counts, .. } = self;
        counts.clear();
        let (mut count_max, mut position_max) = (0, 0);
        for run in occurrences.chunk_by(|left, right| document_of(*left) == document_of(*right)) {
            counts.push((document_of(run[0]) as usize, run.len() - 1));
            count_max = count_max.max(run.len() - 1);
            position_max = position_max.max(run[run.len() - 1] as u32);
        }
        if counts.is_empty() {
            return;
        }
        self.terms.push(term);
        self.offsets.push(out.0.len());
        self.records += counts.len();
        let repetitions = occurrences.len() - counts.len();
        let (count_width, position_width) = (width_of(count_max), width_of(position_max as usize));
        out.integer(counts.len() as u64);
        out.integer(repetitions as u64);
        let out = &mut out.0;
        out.extend([count_width, position_width]);
        let documents = counts.iter().map(|(document, _)| *document);
        if is_dense(counts.len(), self.documents) {
            let start = out.len();
            out.resize(start + self.documents.div_ceil(64) * 8, 0);
            documents.for_each(|document| out[start + document / 8] |= 1 << (document % 8));
        } else {
            pack(out, width_of(self.documents - 1), documents);
        }
        if repetitions > 0 {
            pack(out, count_width, counts.iter().map(|(_, count)| *count));
            let starts = counts.chunks(DOCUMENTS_PER_START).scan(0, |sum, chunk| {
                let start = *sum;
                *sum += chunk.iter().map(|(_, count)| count).sum::<usize>();
                Some(start)
            });
            pack(out, width_of(repetitions), starts);
        }
        pack(out, position_width, occurrences.iter().map(|occurrence| *occurrence as u32 as usize));
    }

    pub fn finish(mut self) -> Dictionary {
        self.out.0.extend([0; PADDING_BYTES]);
        Dictionary {
            terms: self.terms.finish(),
            offsets: Packed::new(self.offsets.iter().copied()),
            bytes: self.out.0.into(),
            documents: self.documents,
            records: self.records,
        }
    }
}

impl Dictionary {
    /// Returns the postings of the term with this index.
    pub fn postings(&self, term: usize) -> Postings<'_> {
        let mut header = Decoder(&self.bytes[self.offsets.get(term)..]);
        let [len, repetitions] = [(); 2].map(|()| header.integer().expect("a header") as usize);
        let ([count_width, position_width], mut rest) =
            header.0.split_first_chunk().expect("a header");
        let documents = if is_dense(len, self.documents) {
            let bits = rest.split_off(..self.documents.div_ceil(64) * 8).expect("it has all bits");
            Documents::Bits(bits.as_chunks().0)
        } else {
            Documents::List(Integers::take(&mut rest, width_of(self.documents - 1), len))
        };
        Postings {
            len,
            repetitions,
            documents,
            counts: Integers::take(&mut rest, *count_width, len),
            starts: Integers::take(
                &mut rest,
                width_of(repetitions),
                len.div_ceil(DOCUMENTS_PER_START),
            ),
            positions: Integers::take(&mut rest, *position_width, 0),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.terms.heap_bytes() + self.offsets.heap_bytes() + self.bytes.len()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Postings<'a> {
    /// The number of documents, including deleted ones.
    pub len: usize,
    repetitions: usize,
    documents: Documents<'a>,
    counts: Integers<'a>,
    starts: Integers<'a>,
    positions: Integers<'a>,
}

#[derive(Clone, Copy)]
enum Documents<'a> {
    List(Integers<'a>),
    /// The little-endian [words](BitSet::words).
    Bits(&'a [[u8; 8]]),
}

impl Postings<'_> {
    /// The estimated duration of a pass over the documents.
    pub fn cost_ns(&self) -> usize {
        30 + match self.documents {
            Documents::List(_) => 2 * self.len,
            Documents::Bits(words) => words.len(),
        }
    }

    /// The number of occurrences in all documents.
    pub fn occurrences(&self) -> usize {
        self.len + self.repetitions
    }

    /// Adds the documents that are in `within` to `out`.
    pub fn add_to(&self, within: &BitSet, out: &mut BitSet) {
        let Documents::Bits(words) = self.documents else {
            // Growing the set for each document would take longer than the pass.
            if let Documents::List(list) = self.documents {
                out.words_mut(list.get(self.len - 1) / 64 + 1);
            }
            return self.for_each(within, |document, _| out.insert(document));
        };
        let pairs = words.iter().zip(within.words());
        for (out, (word, within)) in out.words_mut(pairs.len()).iter_mut().zip(pairs) {
            *out |= u64::from_le_bytes(*word) & within;
        }
    }

    /// Counts the documents that are in `within`.
    pub fn count(&self, within: &BitSet) -> usize {
        match self.documents {
            Documents::List(list) => (0..self.len)
                .filter(|index| within.contains(list.get(*index) as DocumentId))
                .count(),
            Documents::Bits(words) => (words.iter().zip(within.words()))
                .map(|(word, within)| (u64::from_le_bytes(*word) & within).count_ones() as usize)
                .sum(),
        }
    }

    /// Visits the documents that are in `within`, in ascending order, each with its index.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "only inlined code gets the features of the CPU")]
    pub fn for_each(self, within: &BitSet, mut visit: impl FnMut(DocumentId, usize)) {
        let within = within.words();
        match self.documents {
            Documents::List(list) => {
                for index in 0..self.len {
                    let document = list.get(index) as DocumentId;
                    if has_bit(within, document) {
                        visit(document, index);
                    }
                }
            }
            Documents::Bits(words) => {
                let (mut first, mut start) = (0, 0);
                for (word, within) in words.iter().zip(within) {
                    let word = u64::from_le_bytes(*word);
                    for bit in bits_of(word & within) {
                        visit(
                            first + bit,
                            start + (word & !(u64::MAX << bit)).count_ones() as usize,
                        );
                    }
                    first += 64;
                    start += word.count_ones() as usize;
                }
            }
        }
    }

    /// The number of occurrences in the document with this index.
    #[inline]
    pub fn frequency(&self, index: usize) -> usize {
        1 + self.counts.get(index)
    }

    /// The number of occurrences in the documents before the one with this index.
    #[inline]
    fn occurrences_before(&self, index: usize) -> usize {
        let earlier = index - index % DOCUMENTS_PER_START..index;
        let repetitions: usize = earlier.map(|earlier| self.counts.get(earlier)).sum();
        index + self.starts.get(index / DOCUMENTS_PER_START) + repetitions
    }

    /// Appends the occurrences in the documents of `within`, which `renumber` gives their numbers.
    #[inline]
    pub fn append_occurrences(
        &self,
        within: &BitSet,
        renumber: impl Fn(DocumentId) -> DocumentId,
        out: &mut Vec<Occurrence>,
    ) {
        // The index after the previous document, and the start of its positions.
        let (mut next, mut start) = (0, 0);
        self.for_each(within, |document, index| {
            if index - next > index % DOCUMENTS_PER_START {
                start = self.occurrences_before(index);
            } else {
                start += (next..index).map(|skipped| self.frequency(skipped)).sum::<usize>();
            }
            let (document, end) = (renumber(document), start + self.frequency(index));
            for at in start..end {
                out.push(occurrence(document, self.positions.get(at) as u32));
            }
            (next, start) = (index + 1, end);
        });
    }
}
