//! Requests, and their execution on one shard.

use std::collections::BTreeSet;

use quoris_resp::excerpt;
use quoris_types::SlotSet;

use crate::aggregate::{Aggregate, Hybrid};
use crate::arguments::Arguments;
use crate::definition::{Definition, FieldKind};
use crate::error::{Result, invalid};
use crate::index::Index;
use crate::info::Counters;
use crate::part::{Content, Part};
use crate::search::Search;
use crate::segment::terms::{field_bytes, tag_of};
use crate::select::{Selection, Statistics};
use crate::spelling::Spellcheck;
use crate::work::{Checkpoint, Work};

/// The memory of a copy of an argument, without its bytes.
const ARGUMENT_BYTES: usize = 64;
/// The most memory that one byte of a path or an expression takes once it is parsed.
pub(crate) const PARSED_BYTES_PER_BYTE: usize = 128;

/// The command of a request. The arguments of each start with the name of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `FT.SEARCH`
    Search,
    /// `FT.AGGREGATE`, whose parts go to [`merge_aggregation`](crate::merge_aggregation).
    Aggregate,
    /// `FT.HYBRID`, whose parts go there too.
    Hybrid,
    /// `FT.SPELLCHECK`
    Spellcheck,
    /// `FT.TAGVALS`
    TagValues,
    /// `FT.INFO`
    Info,
    /// Lists up to 1,000 indexed keys of each shard; see [`Reply::keys`](crate::Reply::keys).
    /// `FT.DROPINDEX DD` deletes them, and repeats the request until it finds none.
    Keys,
}

impl Kind {
    /// The most keys that a shard returns for [`Kind::Keys`].
    pub const KEYS_PER_PART: usize = 1000;
}

/// A parsed request. It is valid only for the definition with which it was parsed.
#[derive(Debug)]
pub struct Request {
    pub(crate) operation: Operation,
    memory_bytes: usize,
}

#[derive(Debug)]
pub(crate) enum Operation {
    Search(Box<Search>),
    Aggregate(Box<Aggregate>),
    Hybrid(Box<Hybrid>),
    Spellcheck(Box<Spellcheck>),
    TagValues { field: usize },
    Info,
    Keys,
}

/// What a shard provides to [`Index::execute`].
pub struct Context<'a> {
    /// Documents in other slots are ignored.
    pub slots: &'a SlotSet,
    /// The merged statistics of all shards. `None` stands for those of `slots`.
    pub statistics: Option<&'a Statistics>,
    /// Whether the coordinator accepts partial groups in place of the rows of an aggregation.
    pub may_group: bool,
    pub checkpoint: Checkpoint<'a>,
    /// The approximate limit on the memory of the [`Part`].
    pub max_result_bytes: usize,
}

/// A [`Context`] during a request.
pub(crate) struct Execution<'a> {
    pub slots: &'a SlotSet,
    pub statistics: Option<&'a Statistics>,
    pub may_group: bool,
    pub work: Work<'a>,
}

impl Request {
    /// Parses the arguments that follow the command's name. The first, which names the index or an
    /// alias, is ignored.
    ///
    /// # Errors
    /// Fails for invalid arguments and for unsupported options.
    pub fn parse(
        definition: &Definition,
        kind: Kind,
        arguments: &[impl AsRef<[u8]>],
    ) -> Result<Self> {
        let arguments: Vec<&[u8]> = arguments.iter().skip(1).map(AsRef::as_ref).collect();
        let operation = match (kind, &arguments[..]) {
            (Kind::Search, [query, options @ ..]) => Operation::Search(Box::new(Search::parse(
                definition,
                query,
                Arguments::new(options),
            )?)),
            (Kind::Aggregate, [query, options @ ..]) => Operation::Aggregate(Box::new(
                Aggregate::parse(definition, query, Arguments::new(options))?,
            )),
            (Kind::Hybrid, all) => {
                Operation::Hybrid(Box::new(Hybrid::parse(definition, Arguments::new(all))?))
            }
            (Kind::Spellcheck, [query, options @ ..]) => Operation::Spellcheck(Box::new(
                Spellcheck::parse(definition, query, Arguments::new(options))?,
            )),
            (Kind::TagValues, [name]) => {
                let field = definition.field(name);
                let field = field.ok_or_else(|| invalid!("No such field `{}`", excerpt(name)))?;
                if !matches!(definition.fields[field].kind, FieldKind::Tag { .. }) {
                    return Err(invalid!("Not a tag field"));
                }
                Operation::TagValues { field }
            }
            (Kind::Info, []) => Operation::Info,
            (Kind::Keys, []) => Operation::Keys,
            _ => return Err(invalid!("ERR wrong number of arguments")),
        };
        let argument_bytes: usize = arguments.iter().map(|it| ARGUMENT_BYTES + 2 * it.len()).sum();
        let parsed_bytes = match &operation {
            Operation::Search(search) => search.memory_bytes(),
            Operation::Aggregate(aggregate) => aggregate.memory_bytes(),
            Operation::Hybrid(hybrid) => hybrid.text.memory_bytes() + hybrid.vector.memory_bytes(),
            Operation::Spellcheck(check) => check.selection.query.memory_bytes,
            _ => 0,
        };
        Ok(Request { operation, memory_bytes: argument_bytes + parsed_bytes })
    }

    /// An upper bound on the memory of the request, with two copies of its arguments.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn selection(&self) -> Option<&Selection> {
        match &self.operation {
            Operation::Search(search) => Some(&search.selection),
            Operation::Aggregate(aggregate) => Some(&aggregate.selection),
            Operation::Hybrid(hybrid) => Some(&hybrid.text.selection),
            Operation::Spellcheck(check) => Some(&check.selection),
            _ => None,
        }
    }

    /// Shows the parsed queries, with one clause on each line.
    pub fn explain(&self, definition: &Definition) -> String {
        let vector = if let Operation::Hybrid(hybrid) = &self.operation {
            Some(&hybrid.vector.selection)
        } else {
            None
        };
        self.selection()
            .into_iter()
            .chain(vector)
            .map(|it| it.query.explain(definition, it.language))
            .collect()
    }

    /// The request's `TIMEOUT`, if it has one. In Redis, 0 means no limit.
    pub fn timeout_ms(&self) -> Option<u64> {
        self.selection()?.timeout_ms
    }

    /// Whether the reply depends on the frequencies of terms in all shards.
    pub fn needs_statistics(&self) -> bool {
        self.selection().is_some_and(Selection::needs_statistics)
    }

    /// Whether a shard that has returned these statistics can contribute to the reply.
    pub fn needs_part(&self, statistics: &Statistics) -> bool {
        match &self.operation {
            Operation::Search(search) => search.selection.may_match(statistics),
            _ => true,
        }
    }
}

impl Index {
    /// Counts the documents of `slots` that contain each term of a request.
    ///
    /// # Errors
    /// Fails if the checkpoint does, or if the query expands to too many terms.
    pub fn term_statistics(
        &self,
        request: &Request,
        slots: &SlotSet,
        checkpoint: Checkpoint<'_>,
    ) -> Result<Statistics> {
        match request.selection() {
            Some(selection) => selection.statistics(self, slots, &mut Work::new(checkpoint, 0)),
            None => Ok(Statistics::default()),
        }
    }

    /// Computes this shard's part of a reply.
    ///
    /// # Errors
    /// Fails if the checkpoint does, or if the request exceeds a limit.
    pub fn execute(&self, request: &Request, context: Context<'_>) -> Result<Part> {
        let Context { slots, statistics, may_group, checkpoint, max_result_bytes } = context;
        let work = Work::new(checkpoint, max_result_bytes);
        let execution = &mut Execution { slots, statistics, may_group, work };
        Ok(Part(match &request.operation {
            Operation::Search(search) => Content::Rows(search.execute(self, execution)?),
            Operation::Aggregate(aggregate) => aggregate.execute(self, execution)?,
            Operation::Hybrid(hybrid) => hybrid.execute(self, execution)?,
            Operation::Spellcheck(check) => {
                let statistics = check.selection.statistics(self, slots, &mut execution.work)?;
                execution.work.hold(statistics.memory_bytes())?;
                Content::Statistics(statistics)
            }
            Operation::TagValues { field } => Content::Names(self.tag_values(*field, execution)?),
            Operation::Info => Content::Counters(Counters::of(self, slots, &mut execution.work)?),
            Operation::Keys => Content::Names(self.some_keys(execution)?),
        }))
    }

    fn tag_values(&self, field: usize, execution: &mut Execution<'_>) -> Result<Vec<Vec<u8>>> {
        let (Execution { slots, work, .. }, mut tags) = (execution, BTreeSet::new());
        for segment in self.segments() {
            let (visible, dictionary) = (segment.visible(slots, work)?, &segment.tables.tags);
            for term in dictionary.terms.with_prefix(&field_bytes(field)) {
                let (tag, postings) =
                    (tag_of(dictionary.terms.get(term)), dictionary.postings(term));
                work.spend(100 + postings.cost_ns())?;
                if postings.count(&visible.documents) > 0 && tags.insert(tag) {
                    work.reserve(tag.len() + size_of::<Vec<u8>>())?;
                }
            }
        }
        Ok(tags.into_iter().map(Vec::from).collect())
    }

    fn some_keys(&self, execution: &mut Execution<'_>) -> Result<Vec<Vec<u8>>> {
        let (Execution { slots, work, .. }, mut keys) = (execution, Vec::new());
        for segment in self.segments() {
            for id in segment
                .visible(slots, work)?
                .documents
                .iter()
                .take(Kind::KEYS_PER_PART - keys.len())
            {
                work.reserve(segment.key(id).len())?;
                keys.push(segment.key(id).to_vec());
            }
        }
        Ok(keys)
    }
}
