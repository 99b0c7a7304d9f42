//! `FT.INFO`.
//!
//! Documents and failures are counted within the slots of the request. Terms, records and memory
//! describe whole replicas, are estimates in a large index, and are summed over the shards.

use std::sync::Arc;

use quoris_resp::Writer;
use quoris_types::SlotSet;

use crate::arguments::name_of;
use crate::codec::{Decoder, Encoder};
use crate::definition::{Definition, Field, FieldKind};
use crate::error::Result;
use crate::index::Index;
use crate::segment::Segment;
use crate::shape::SYSTEMS;
use crate::text::Language;
use crate::work::Work;

/// How far one shard has built an index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Progress {
    Complete,
    /// The fraction of the keys that the build has visited.
    Building(f64),
    /// The shard has discarded the index.
    OutOfMemory,
}

/// The positions in [`Counters::sums`]. New ones are added at the end.
#[derive(Clone, Copy)]
enum Sum {
    Documents,
    Terms,
    Records,
    InvertedBytes,
    VectorBytes,
    TableBytes,
    TotalBytes,
    IncompleteShards,
    /// Each shard has [`PROGRESS_UNITS`] of these when it is complete.
    Done,
    Shards,
    ShardsOutOfMemory,
}

const PROGRESS_UNITS: f64 = 1000.0;

const SUMS: usize = Sum::ShardsOutOfMemory as usize + 1;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counters {
    sums: [u64; SUMS],
    /// The failures of the index, followed by those of each field.
    failures: Vec<Failures>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Failures {
    count: u64,
    /// The latest on a shard. Shards share no clock, so the greatest key decides among them.
    key: Vec<u8>,
    error: Vec<u8>,
}

impl Counters {
    pub fn of(index: &Index, slots: &SlotSet, work: &mut Work<'_>) -> Result<Self> {
        let (mut counters, fields) = (Counters::default(), &index.definition().fields);
        let mut add = |sum: Sum, value: usize| counters.sums[sum as usize] += value as u64;
        for (position, segment) in index.segments().iter().enumerate() {
            let tables = &segment.tables;
            let inverted_bytes = segment.present_share(tables.inverted_bytes());
            add(Sum::Documents, segment.visible(slots, work)?.len);
            add(Sum::Terms, new_terms(segment, &index.segments()[..position], work)?);
            add(Sum::Records, segment.present_share(tables.words.records + tables.tags.records));
            add(Sum::InvertedBytes, inverted_bytes);
            add(Sum::TableBytes, segment.memory_bytes() - inverted_bytes);
        }
        add(Sum::VectorBytes, index.vector_bytes());
        add(Sum::TotalBytes, index.memory_bytes());
        counters.failures.resize(1 + fields.len(), Failures::default());
        let mut latest = vec![0; 1 + fields.len()];
        index.for_each_failure(|key, slot, failure| {
            let positions = [0].into_iter().chain(failure.field.map(|field| 1 + field));
            for position in positions.filter(|_| slots.contains(slot)) {
                let failures = &mut counters.failures[position];
                failures.count += 1;
                if failure.number > latest[position] {
                    latest[position] = failure.number;
                    failures.key = key.to_vec();
                    failures.error = failure.error.to_string().into();
                }
            }
            work.spend(200)
        })?;
        Ok(counters)
    }

    pub fn set_progress(&mut self, progress: Progress) {
        let done = match progress {
            Progress::Complete => 1.0,
            Progress::Building(fraction) => fraction,
            Progress::OutOfMemory => 0.0,
        };
        self.sums[Sum::IncompleteShards as usize] = (progress != Progress::Complete).into();
        self.sums[Sum::Done as usize] = (done * PROGRESS_UNITS) as u64;
        self.sums[Sum::Shards as usize] = 1;
        self.sums[Sum::ShardsOutOfMemory as usize] = (progress == Progress::OutOfMemory).into();
    }

    pub fn add(&mut self, other: Counters) {
        self.sums.iter_mut().zip(other.sums).for_each(|(sum, it)| *sum = sum.saturating_add(it));
        self.failures.resize(self.failures.len().max(other.failures.len()), Failures::default());
        for (ours, theirs) in self.failures.iter_mut().zip(other.failures) {
            let count = ours.count.saturating_add(theirs.count);
            if theirs.count > 0 && theirs.key >= ours.key {
                *ours = theirs;
            }
            ours.count = count;
        }
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.list(self.sums, Encoder::integer);
        out.list(&self.failures, |out, failures| {
            out.integer(failures.count);
            out.bytes(&failures.key);
            out.bytes(&failures.error);
        });
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let sums: Vec<u64> = input.list(Decoder::integer)?;
        let failures = input.list(|input| {
            Ok(Failures { count: input.integer()?, key: input.bytes()?, error: input.bytes()? })
        })?;
        Ok(Counters {
            sums: std::array::from_fn(|it| sums.get(it).copied().unwrap_or(0)),
            failures,
        })
    }

    pub fn write(&self, definition: &Definition, out: &mut Writer<'_>) {
        let sum = |sum: Sum| self.sums[sum as usize];
        let megabytes = |it| Item::Number(sum(it) as f64 / f64::from(1 << 20));
        let ratio = |left, right| sum(left) as f64 / sum(right).max(1) as f64;
        // Clients poll `indexing`, and would wait forever for an index that has been discarded.
        let is_indexing = sum(Sum::IncompleteShards) > sum(Sum::ShardsOutOfMemory);
        let percent_indexed = if sum(Sum::IncompleteShards) > 0 {
            (ratio(Sum::Done, Sum::Shards) / PROGRESS_UNITS).min(0.99)
        } else {
            1.0
        };
        let fields = definition.fields.iter();
        let field_statistics = fields.clone().enumerate().map(|(position, field)| {
            let mut entries = names(field);
            entries.push(("Index Errors".into(), map(self.errors(1 + position))));
            Item::Map(entries)
        });
        let mut entries = vec![
            ("index_name", Item::Text(definition.name())),
            (
                "index_options",
                Item::List(definition.storage_options.iter().map(|it| text(it)).collect()),
            ),
            ("index_definition", describe(definition)),
            ("attributes", Item::List(fields.map(attribute).collect())),
            ("num_docs", Item::Integer(sum(Sum::Documents))),
            ("max_doc_id", Item::Integer(sum(Sum::Documents))),
            ("num_terms", Item::Integer(sum(Sum::Terms))),
            ("num_records", Item::Integer(sum(Sum::Records))),
            ("inverted_sz_mb", megabytes(Sum::InvertedBytes)),
            ("vector_index_sz_mb", megabytes(Sum::VectorBytes)),
            ("doc_table_size_mb", megabytes(Sum::TableBytes)),
            ("total_index_memory_sz_mb", megabytes(Sum::TotalBytes)),
            ("records_per_doc_avg", Item::Number(ratio(Sum::Records, Sum::Documents))),
            ("bytes_per_record_avg", Item::Number(ratio(Sum::InvertedBytes, Sum::Records))),
            (
                "hash_indexing_failures",
                Item::Integer(self.failures.first().map_or(0, |it| it.count)),
            ),
            ("indexing", Item::Integer(is_indexing.into())),
            ("percent_indexed", Item::Number(percent_indexed)),
        ];
        entries.extend(ABSENT_STRUCTURES.iter().map(|name| (*name, Item::Number(0.0))));
        if let Some(words) = &definition.stop_words {
            entries.push(("stopwords_list", Item::List(words.iter().map(|it| text(it)).collect())));
        }
        let status = if sum(Sum::ShardsOutOfMemory) > 0 { "OOM failure" } else { "OK" };
        let errors =
            self.errors(0).into_iter().chain([("background indexing status", text(status))]);
        entries.push(("Index Errors", map(errors)));
        entries.push(("field statistics", Item::List(field_statistics.collect())));
        map(entries).write(out);
    }

    fn errors(&self, position: usize) -> [(&'static str, Item<'_>); 3] {
        let failures = self.failures.get(position).filter(|failures| failures.count > 0);
        [
            ("indexing failures", Item::Integer(failures.map_or(0, |it| it.count))),
            ("last indexing error", Item::Text(failures.map_or(b"N/A", |it| &it.error))),
            ("last indexing error key", Item::Bulk(failures.map_or(b"N/A", |it| &it.key))),
        ]
    }
}

/// Estimates from a sample how many words of a segment none of the `larger` ones has.
fn new_terms(segment: &Segment, larger: &[Arc<Segment>], work: &mut Work<'_>) -> Result<usize> {
    const SAMPLE_LEN: usize = 128;
    let terms = &segment.tables.words.terms;
    let sample = (0..terms.len()).step_by(terms.len().div_ceil(SAMPLE_LEN).max(1));
    let sample_len = sample.len();
    work.spend(200 * sample_len * larger.len())?;
    let is_new = |term: &usize| {
        larger.iter().all(|it| it.tables.words.terms.find(terms.get(*term)).is_none())
    };
    Ok(sample.filter(is_new).count() * terms.len() / sample_len.max(1))
}

/// Measures of Redis's structures that clients read, and that have no counterpart.
const ABSENT_STRUCTURES: &[&str] = &[
    "offset_vectors_sz_mb",
    "sortable_values_size_mb",
    "key_table_size_mb",
    "offsets_per_term_avg",
    "offset_bits_per_record_avg",
    "total_indexing_time",
];

fn describe(definition: &Definition) -> Item<'_> {
    let prefixes = definition.prefixes().iter().map(|prefix| Item::Text(prefix));
    let mut entries = vec![
        ("key_type".into(), text(definition.key_type.name())),
        ("prefixes".into(), Item::List(prefixes.collect())),
    ];
    entries.extend(definition.filter.as_ref().map(|it| ("filter".into(), Item::Text(&it.text))));
    if definition.language != Language::english() {
        entries.push(("default_language".into(), text(definition.language.name())));
    }
    entries.push(("default_score".into(), Item::Number(definition.score)));
    let idle_limit = definition.idle_limit();
    entries.extend(idle_limit.map(|limit| ("temporary".into(), Item::Integer(limit.as_secs()))));
    let special = definition.special_fields();
    entries.extend(
        special.map(|(option, it)| (option.to_ascii_lowercase(), Item::Text(&it.identifier))),
    );
    Item::Map(entries)
}

fn names(field: &Field) -> Vec<(String, Item<'_>)> {
    vec![
        ("identifier".into(), Item::Text(&field.source.identifier)),
        ("attribute".into(), Item::Text(&field.name)),
    ]
}

fn attribute(field: &Field) -> Item<'_> {
    let mut entries = names(field);
    let mut add = |name: &str, item| entries.push((name.into(), item));
    add("type", text(field.kind.name()));
    match &field.kind {
        FieldKind::Text { weight } => add("WEIGHT", Item::Number(*weight)),
        FieldKind::Tag { separator } => add("SEPARATOR", Item::Text(separator.as_slice())),
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Shape(system) => add("coord_system", text(name_of(SYSTEMS, *system))),
        FieldKind::Vector(schema) => {
            add("algorithm", text(schema.algorithm_name()));
            add("data_type", text(schema.element_name()));
            add("dim", Item::Integer(schema.dimensions as u64));
            add("distance_metric", text(schema.metric_name()));
            for (name, value) in schema.graph_parameters() {
                let name = if name == "M" { name.to_owned() } else { name.to_ascii_lowercase() };
                add(&name, Item::Integer(value as u64));
            }
            schema.compression().into_iter().for_each(|name| add("compression", text(name)));
        }
    }
    field.phonetic.into_iter().for_each(|matcher| add("PHONETIC", text(matcher)));
    Item::Attribute(entries, field.flag_names().collect())
}

enum Item<'a> {
    /// A status reply if the bytes allow it, as in Redis.
    Text(&'a [u8]),
    Bulk(&'a [u8]),
    Integer(u64),
    Number(f64),
    List(Vec<Item<'a>>),
    Map(Vec<(String, Item<'a>)>),
    /// A map with flags. They follow its entries in RESP2, and are one more entry in RESP3.
    Attribute(Vec<(String, Item<'a>)>, Vec<&'static str>),
}

fn text(text: &str) -> Item<'_> {
    Item::Text(text.as_bytes())
}

fn map<'a>(entries: impl IntoIterator<Item = (&'static str, Item<'a>)>) -> Item<'a> {
    Item::Map(entries.into_iter().map(|(name, item)| (name.into(), item)).collect())
}

impl Item<'_> {
    fn write(&self, out: &mut Writer<'_>) {
        let write_entries = |entries: &[(String, Item<'_>)], out: &mut Writer<'_>| {
            for (name, item) in entries {
                out.simple(name);
                item.write(out);
            }
        };
        match self {
            Item::Text(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !text.contains(['\r', '\n']) => out.simple(text),
                _ => out.bulk(bytes),
            },
            Item::Bulk(bytes) => out.bulk(bytes),
            Item::Integer(value) => out.count(*value as usize),
            Item::Number(value) => out.double(*value),
            Item::List(items) => {
                out.array(items.len());
                items.iter().for_each(|item| item.write(out));
            }
            Item::Map(entries) => {
                out.map(entries.len());
                write_entries(entries, out);
            }
            Item::Attribute(entries, flags) => {
                if out.is_resp3() {
                    out.map(entries.len() + 1)
                } else {
                    out.array(2 * entries.len() + flags.len())
                }
                write_entries(entries, out);
                if out.is_resp3() {
                    out.simple("flags");
                    out.array(flags.len());
                }
                flags.iter().for_each(|flag| out.simple(flag));
            }
        }
    }
}
