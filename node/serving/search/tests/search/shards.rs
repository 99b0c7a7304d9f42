//! Updates an index as a replica does, and runs a request as a coordinator does. Shared with the fuzz targets.

use std::sync::Arc;

use quoris_engine::Engine;
use quoris_resp::{Protocol, Writer};
use quoris_search::{
    Change, Context, CursorAccess, Cursors, Error, Index, Kind, Part, Request, Statistics, Update,
    UpdateLimits, merge, merge_aggregation,
};
use quoris_types::{Slot, SlotSet};

/// Divides the slots into interleaved sets.
pub fn slot_sets(count: usize) -> Vec<SlotSet> {
    (0..count).map(|set| Slot::all().filter(|slot| slot.index() % count == set).collect()).collect()
}

/// Returns an update with the current values of some keys.
pub fn changes<'a>(
    engine: &Engine,
    db: u16,
    keys: impl IntoIterator<Item = &'a [u8]>,
    now_ms: u64,
) -> Update {
    let change = |key: &[u8]| {
        (
            key.into(),
            Change { slot: Slot::of_key(key), document: engine.document(db, key).map(Arc::new) },
        )
    };
    Update { changes: keys.into_iter().map(change).collect(), now_ms, ..Update::default() }
}

pub fn apply(index: &mut Index, update: &Update) {
    *index =
        index.updated(update, UpdateLimits::default(), &mut |_| Ok(())).expect("it has no limit");
}

/// Returns the reply of one or more shards, whose messages are encoded. Only several send groups.
pub fn request(
    shards: &[(&Index, &SlotSet)],
    (kind, arguments): (Kind, &[Vec<u8>]),
    protocol: Protocol,
    max_result_bytes: usize,
) -> Result<Vec<u8>, Error> {
    let definition = shards[0].0.definition();
    let request = Request::parse(definition, kind, arguments)?;
    let (mut statistics, mut needed) = (None, vec![true; shards.len()]);
    if shards.len() > 1 && request.needs_statistics() {
        for ((index, slots), is_needed) in shards.iter().zip(&mut needed) {
            let encoded = index.term_statistics(&request, slots, &mut |_| Ok(()))?.encode();
            let own = Statistics::decode(&encoded)?;
            *is_needed = request.needs_part(&own);
            statistics.get_or_insert_with(Statistics::default).merge(own);
        }
    }
    let mut parts = Vec::new();
    for ((index, slots), _) in shards.iter().zip(needed).filter(|(_, is_needed)| *is_needed) {
        let context = Context {
            slots,
            statistics: statistics.as_ref(),
            may_group: shards.len() > 1,
            checkpoint: &mut |_| Ok(()),
            max_result_bytes,
        };
        parts.push(Part::decode(&index.execute(&request, context)?.encode())?);
    }
    let mut out = Vec::new();
    let writer = &mut Writer::new(&mut out, protocol);
    if let Kind::Aggregate | Kind::Hybrid = kind {
        let result = merge_aggregation(&request, parts, &mut |_| Ok(()), max_result_bytes)?;
        if let Some(result) = result.write_unless_cursor(writer) {
            let access = CursorAccess { user: b"", index: b"", now_ms: 0 };
            Cursors::new(0).reply(result, access, usize::MAX, writer)?;
        }
    } else {
        merge(&request, definition, parts)?.write(writer);
    }
    Ok(out)
}
