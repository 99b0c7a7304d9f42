//! Runs the requests of search, and measures them.
//!
//! A query has no limit on its work, because the node stops it at a checkpoint. Its time is therefore
//! the longest between two checkpoints.

use std::sync::Arc;
use std::time::Duration;

use quoris_engine::Engine;
use quoris_engine::meter::{DOCUMENT_STEPS, steps_max};
use quoris_search::{
    Change, Context, Definition, Error, Index, Interrupted, Kind, Request, Update, UpdateLimits,
    merge, merge_aggregation,
};
use quoris_types::{Slot, SlotSet};

use super::data::{self, Scale};
use super::search::{Cost, cpu_time};
use crate::support::allocator::measure;

const DEFINITION: &str = "i ON JSON PREFIX 1 doc: SCHEMA $.t AS t TEXT $.g AS g TAG $.n AS n NUMERIC \
    $.p AS p GEO $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

/// The memory that the meter of a document allows.
const DOCUMENT_BYTES: usize = 64 << 20;
/// The memory that parsing may take before it refuses a request, per byte and for parameters.
const PARSED_BYTES_PER_BYTE: usize = 128;
const SUBSTITUTED_BYTES: usize = 16 << 20;

/// Returns an index of the documents.
pub fn index(engine: &Engine, scale: Scale) -> Index {
    let definition = Definition::parse(&DEFINITION.split(' ').collect::<Vec<_>>()).unwrap();
    let keys: Vec<_> = (0..scale.elements).map(|number| format!("doc:{number}")).collect();
    let index = build(definition, engine, keys.iter().map(String::as_bytes));
    assert_eq!(index.document_count(), scale.elements);
    index
}

fn build<'a>(
    definition: Definition,
    engine: &Engine,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Index {
    let change = |key: &[u8]| {
        let document = engine.document(data::DOCUMENT_DB, key).map(Arc::new);
        (key.into(), Change { slot: Slot::of_key(key), document })
    };
    let update = Update { changes: keys.map(change).collect(), ..Update::default() };
    let empty = Index::new(Arc::new(definition), engine.keyspace().hasher().clone());
    empty.updated(&update, UpdateLimits::default(), &mut |_| Ok(())).unwrap()
}

fn text_bytes(words: &[String]) -> usize {
    words.iter().map(String::len).sum()
}

/// Creates an index, and indexes one key.
pub fn create(engine: &Engine, key: &str, arguments: &[String]) -> Cost {
    let start = cpu_time();
    let (index_bytes, allocated) = measure(|| {
        let definition = Definition::parse(arguments).ok().filter(|it| it.check_cost().is_ok())?;
        Some(build(definition, engine, [key.as_bytes()].into_iter()).memory_bytes())
    });
    let parsed_bytes = PARSED_BYTES_PER_BYTE * text_bytes(arguments);
    let value_bytes = engine.key_bytes(data::DOCUMENT_DB, key.as_bytes());
    Cost {
        time: cpu_time().saturating_sub(start),
        peak_bytes: allocated.peak,
        charged_steps: steps_max(value_bytes) as usize + text_bytes(arguments),
        charged_bytes: parsed_bytes + index_bytes.map_or(0, |bytes| bytes + DOCUMENT_BYTES),
        is_valid: index_bytes.is_some(),
    }
}

/// Runs a query on one shard and merges its result, up to `Scale::repetitions` checkpoints.
pub fn query(index: &Index, kind: Kind, arguments: &[String], scale: Scale) -> Cost {
    let max_result_bytes = scale.elements << 10;
    let (mut last, mut longest, mut count) = (cpu_time(), Duration::ZERO, 0);
    let mut checkpoint = |_| {
        let now = cpu_time();
        longest = longest.max(now.saturating_sub(last));
        last = now;
        count += 1;
        if count > scale.repetitions { Err(Interrupted) } else { Ok(()) }
    };
    let mut request_bytes = PARSED_BYTES_PER_BYTE * text_bytes(arguments) + SUBSTITUTED_BYTES;
    let (result, allocated) = measure(|| {
        let request = Request::parse(index.definition(), kind, arguments)?;
        request_bytes = request.memory_bytes();
        let context = Context {
            slots: &SlotSet::all(),
            statistics: None,
            may_group: true,
            checkpoint: &mut checkpoint,
            max_result_bytes,
        };
        let parts = vec![index.execute(&request, context)?];
        match kind {
            Kind::Search => merge(&request, index.definition(), parts).map(drop),
            _ => merge_aggregation(&request, parts, &mut checkpoint, max_result_bytes).map(drop),
        }
    });
    Cost {
        time: longest.max(cpu_time().saturating_sub(last)),
        peak_bytes: allocated.peak,
        charged_steps: DOCUMENT_STEPS as usize + 4 * text_bytes(arguments),
        charged_bytes: request_bytes + max_result_bytes + index.memory_bytes(),
        is_valid: matches!(result, Ok(()) | Err(Error::Interrupted | Error::TooLarge)),
    }
}
