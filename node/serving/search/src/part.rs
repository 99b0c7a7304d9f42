//! The parts that shards contribute to a reply, and their merging.

use quoris_resp::Writer;

use crate::aggregate;
use crate::codec::{Decoder, Encoder};
use crate::definition::Definition;
use crate::error::{Error, Result};
use crate::info::{Counters, Progress};
use crate::request::{Operation, Request};
use crate::search::{Rows, Search};
use crate::select::Statistics;
use crate::spelling::Spellcheck;

/// The result of a request on one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Part(pub(crate) Content);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    Rows(Rows),
    /// Tags or keys.
    Names(Vec<Vec<u8>>),
    Counters(Counters),
    Aggregate(aggregate::Rows),
    Groups(aggregate::Groups),
    /// The rows of the text query, and those of the vector query.
    Hybrid([aggregate::Rows; 2]),
    Statistics(Statistics),
}

impl Part {
    /// Adds the shard's progress to a part of `FT.INFO`. Other parts ignore it.
    pub fn set_progress(&mut self, progress: Progress) {
        if let Content::Counters(counters) = &mut self.0 {
            counters.set_progress(progress);
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder(Vec::with_capacity(4096));
        match &self.0 {
            Content::Rows(rows) => {
                out.integer(1);
                rows.encode(&mut out);
            }
            Content::Names(names) => {
                out.integer(2);
                out.list(names, |out, name| out.bytes(name));
            }
            Content::Counters(counters) => {
                out.integer(3);
                counters.encode(&mut out);
            }
            Content::Aggregate(rows) => {
                out.integer(4);
                rows.encode(&mut out);
            }
            Content::Groups(groups) => {
                out.integer(5);
                groups.encode(&mut out);
            }
            Content::Hybrid(sides) => {
                out.integer(6);
                sides.iter().for_each(|rows| rows.encode(&mut out));
            }
            Content::Statistics(statistics) => {
                out.integer(7);
                out.bytes(&statistics.encode());
            }
        }
        out.0
    }

    /// # Errors
    /// Fails with [`Error::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let content = Decoder::whole(bytes, |input| match input.integer()? {
            1 => Rows::decode(input).map(Content::Rows),
            2 => input.list(Decoder::bytes).map(Content::Names),
            3 => Counters::decode(input).map(Content::Counters),
            4 => aggregate::Rows::decode(input).map(Content::Aggregate),
            5 => aggregate::Groups::decode(input).map(Content::Groups),
            6 => Ok(Content::Hybrid([
                aggregate::Rows::decode(input)?,
                aggregate::Rows::decode(input)?,
            ])),
            7 => Statistics::decode(&input.bytes()?).map(Content::Statistics),
            _ => Err(Error::Malformed),
        });
        content.map(Part)
    }
}

/// The merged result of a request.
#[derive(Debug)]
pub struct Reply<'a>(Merged<'a>);

#[derive(Debug)]
enum Merged<'a> {
    Rows(&'a Search, Rows),
    Names(Vec<Vec<u8>>),
    Info(&'a Definition, Counters),
    Spelling(&'a Spellcheck, Statistics),
}

/// Combines the parts of all shards, in any order. Their slots must be disjoint.
///
/// # Errors
/// Fails with [`Error::Malformed`] if a part belongs to another kind of request, or if the request
/// is an aggregation.
pub fn merge<'a>(
    request: &'a Request,
    definition: &'a Definition,
    parts: Vec<Part>,
) -> Result<Reply<'a>> {
    let mut merged = match &request.operation {
        Operation::Search(search) => Merged::Rows(search, Rows::default()),
        Operation::TagValues { .. } | Operation::Keys => Merged::Names(Vec::new()),
        Operation::Info => Merged::Info(definition, Counters::default()),
        Operation::Spellcheck(check) => Merged::Spelling(check, Statistics::default()),
        Operation::Aggregate(_) | Operation::Hybrid(_) => return Err(Error::Malformed),
    };
    for part in parts {
        match (&mut merged, part.0) {
            (Merged::Rows(_, all), Content::Rows(rows)) => all.append(rows),
            (Merged::Names(all), Content::Names(names)) => all.extend(names),
            (Merged::Info(_, all), Content::Counters(counters)) => all.add(counters),
            (Merged::Spelling(_, all), Content::Statistics(statistics)) => all.merge(statistics),
            _ => return Err(Error::Malformed),
        }
    }
    match &mut merged {
        Merged::Rows(search, rows) => search.keep_page(rows),
        Merged::Names(names) => {
            names.sort();
            names.dedup();
        }
        Merged::Info(..) | Merged::Spelling(..) => {}
    }
    Ok(Reply(merged))
}

impl Reply<'_> {
    /// Writes the reply in the writer's protocol.
    pub fn write(&self, out: &mut Writer<'_>) {
        match &self.0 {
            Merged::Rows(search, rows) => search.write(rows, out),
            Merged::Names(names) => {
                out.set(names.len());
                names.iter().for_each(|name| out.bulk(name));
            }
            Merged::Info(definition, counters) => counters.write(definition, out),
            Merged::Spelling(check, statistics) => check.write(statistics, out),
        }
    }

    /// The result of [`Kind::Keys`](crate::Kind::Keys).
    pub fn keys(&self) -> &[Vec<u8>] {
        if let Merged::Names(names) = &self.0 { names } else { &[] }
    }
}
