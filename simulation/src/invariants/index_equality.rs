//! Index equality checker: after the clients have stopped, each index of each replica becomes equal
//! to one that is built afresh from the replica's keys.
//!
//! Source: the correctness criterion of Gupta and Mumick, "Maintenance of Materialized Views:
//! Problems, Techniques, and Applications", IEEE Data Engineering Bulletin 1995.

use std::sync::Arc;

use quoris_commands::Server;
use quoris_search::{Change, Context, Index, Kind, Request, Update, UpdateLimits};
use quoris_shard::testing;
use quoris_types::{Slot, SlotSet};

use super::search::CLASSES;
use crate::nodes::Nodes;
use crate::workload::search::{FIELDS, query};

/// # Errors
/// Names an index that differs, and how.
pub fn check(nodes: &Nodes) -> Result<(), String> {
    for (number, node) in nodes.members() {
        for record in node.shard.cluster().view.topology().indexes().records() {
            compare(&node, record.db, record.id).map_err(|difference| {
                let name = String::from_utf8_lossy(&record.name.0);
                format!("index {name} of node{number} differs from a fresh build: {difference}")
            })?;
        }
    }
    Ok(())
}

fn compare(node: &Server, db: u16, id: u64) -> Result<(), String> {
    let engine = testing::engine(&node.shard).try_borrow().map_err(|_| "the engine is busy")?;
    let index = testing::index(&node.shard, db, id).ok_or("it is missing")?;
    let (definition, keyspace) = (index.definition(), engine.keyspace());
    let mut update = Update { now_ms: engine.last_stamp().now_ms, ..Update::default() };
    let current = index.updated(&update, UpdateLimits::default(), &mut |_| Ok(()));
    for entry in Slot::all().flat_map(|slot| keyspace.database(db).slot_entries_with_staged(slot)) {
        let key = entry.key();
        if definition.covers(key) {
            let document = engine.document(db, key).map(Arc::new);
            update.changes.insert(key.into(), Change { slot: keyspace.key(key).slot, document });
        }
    }
    let empty = Index::new(Arc::clone(definition), keyspace.hasher().clone());
    let fresh = empty.updated(&update, UpdateLimits::default(), &mut |_| Ok(()));
    let indexes = [current, fresh].map(|index| index.expect("it has no limit"));
    let [known, expected] = indexes.each_ref().map(Index::known_keys);
    let mut keys = known.iter().chain(&expected);
    if let Some(it) = keys.find(|it| known.contains(it) != expected.contains(it)) {
        return Err(format!("only one has {} in slot {:?}", it.key.escape_ascii(), it.slot));
    }
    let queries = FIELDS.map(|field| (0..CLASSES).map(move |it| query(field, it..it + 1)));
    for query in queries.into_iter().flatten() {
        let arguments = ["", &query, "WITHSCORES", "LIMIT", "0", "10000"];
        let request = Request::parse(definition, Kind::Search, &arguments).expect("it is valid");
        let [result, expected] = indexes.each_ref().map(|index| {
            let context = Context {
                slots: &SlotSet::all(),
                statistics: None,
                may_group: true,
                checkpoint: &mut |_| Ok(()),
                max_result_bytes: 1 << 30,
            };
            index.execute(&request, context).expect("it has no limit").encode()
        });
        if result != expected {
            return Err(format!("{query} has another result"));
        }
    }
    Ok(())
}
