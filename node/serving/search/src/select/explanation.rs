//! The text of `EXPLAINSCORE`: the parts of a document's score, and how they are combined.
//!
//! The formulas are written as in Redis. The parts form one list, whatever the shape of the query.

use std::fmt::Write as _;

use quoris_resp::{Writer, excerpt};

use super::score::{B, K1, LEGACY_B, SCORERS, Scorer};
use crate::arguments::name_of;
use crate::codec::{Decoder, Encoder};
use crate::error::Result;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Explanation {
    summary: String,
    parts: Vec<String>,
}

/// The score of one word, stem or tag, and its inputs.
pub(super) struct Leaf {
    pub score: f64,
    pub weight: f64,
    pub inverse_frequency: f64,
    pub frequency: f64,
    pub length: f32,
    pub average_length: f64,
}

impl Explanation {
    /// For a score that does not depend on any term.
    pub(super) fn without_terms(scorer: Scorer, score: f64) -> Self {
        let subject = if scorer == Scorer::Hamming { "Payload's" } else { "Document's" };
        Explanation { summary: format!("{subject} score is {score:.2}"), parts: Vec::new() }
    }

    pub(super) fn add(&mut self, scorer: Scorer, name: &[u8], leaf: &Leaf) {
        let Leaf { score, weight, inverse_frequency: idf, frequency: f, length, average_length } =
            leaf;
        let factors = match scorer {
            Scorer::DisjunctionMax => format!("Frequency {f:.2}"),
            Scorer::TfIdf | Scorer::TfIdfByLength => format!("TF {f:.2} * IDF {idf:.2}"),
            Scorer::Bm25Legacy => format!(
                "IDF {idf:.2} * F {f:.2} / (F {f:.2} + k1 {K1:.1} * (1 - b {LEGACY_B} + b {LEGACY_B} * \
                 Average Len {average_length:.2}))"
            ),
            _ => format!(
                "IDF {idf:.2} * (F {f:.2} * (k1 {K1:.1} + 1)) / (F {f:.2} + k1 {K1:.1} * (1 - b {B} + \
                 b {B} * Doc Len {length} / Average Doc Len {average_length:.2}))"
            ),
        };
        self.parts
            .push(format!("{}: ({score:.2} = Weight {weight:.2} * {factors})", excerpt(name)));
    }

    pub(super) fn sum_up(&mut self, scorer: Scorer, words: f64, document: f64) {
        let name = name_of(SCORERS, scorer);
        self.summary = format!("Final {name} : words {words:.2}");
        if scorer != Scorer::DisjunctionMax {
            let _ = write!(self.summary, " * document score {document:.2}");
        }
        self.summary += match scorer {
            Scorer::Bm25Normalized => " / greatest score",
            Scorer::Bm25Tanh => " / BM25STD_TANH_FACTOR, as the argument of tanh",
            _ => "",
        };
    }

    pub(super) fn divide(&mut self, scorer: Scorer, norm: f32, slop: f64) {
        if scorer != Scorer::Bm25Legacy {
            let _ = write!(self.summary, " / norm {norm}");
        }
        let _ = write!(self.summary, " / slop {slop}");
    }

    pub fn memory_bytes(&self) -> usize {
        self.parts.iter().chain([&self.summary]).map(|text| size_of::<String>() + text.len()).sum()
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.bytes(self.summary.as_bytes());
        out.list(&self.parts, |out, part| out.bytes(part.as_bytes()));
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let text =
            |input: &mut Decoder<'_>| Ok(String::from_utf8_lossy(&input.bytes()?).into_owned());
        Ok(Explanation { summary: text(input)?, parts: input.list(text)? })
    }

    pub fn write(&self, out: &mut Writer<'_>) {
        if !self.parts.is_empty() {
            out.array(2);
        }
        out.bulk(self.summary.as_bytes());
        if !self.parts.is_empty() {
            out.array(self.parts.len());
            self.parts.iter().for_each(|part| out.bulk(part.as_bytes()));
        }
    }
}
