//! Search over hashes and JSON documents: definitions, indexes, queries and the merging of results.
//!
//! A [`Definition`] holds the arguments of `FT.CREATE`. Each replica derives an [`Index`] from it. An
//! index never changes: [`Index::updated`] takes the covered keys that have, and returns the next one.
//! Between updates, the replica runs the [tasks](Index::begin_task) that are due. Any of this, and any
//! request, can run on any thread.
//!
//! # Requests
//!
//! The coordinator and each shard parse the same arguments into a [`Request`].
//!
//! 1. If the request [needs statistics](Request::needs_statistics) and there are several shards, each
//!    computes [`Index::term_statistics`], and the coordinator [merges](Statistics::merge) them.
//! 2. Each shard runs [`Index::execute`] for its slots, which gives a [`Part`].
//! 3. The coordinator calls [`merge`], and writes the [`Reply`].
//!
//! For `FT.AGGREGATE` and `FT.HYBRID`, step 3 is [`merge_aggregation`]. The coordinator passes
//! the [`Aggregation`] to [`Cursors::reply`], which writes the reply and keeps the rows of a cursor.
//! [`Cursors::read`] and [`Cursors::delete`] execute `FT.CURSOR`. The node has one [`Cursors`], and
//! calls [`Cursors::expire`] periodically.
//!
//! # Invariants
//!
//! * Results, their order and their scores depend only on the documents: not on their division among
//!   shards, the order of updates, or the CPU. Ties break by key. Only `KNN` on a large `HNSW` field
//!   is approximate: it can miss a neighbor, but its distances are exact.
//! * A result is complete, or the request fails. Nothing is truncated, not even the expansion of a
//!   prefix.
//! * An update takes time in proportion to its documents.
//! * The crate has no files, threads or clocks. A job calls its [`Checkpoint`] about every 50 µs.
//!
//! # Examples
//!
//! ```
//! use std::sync::Arc;
//!
//! use quoris_engine::{Engine, Interests, Seeds, Settings, Stamp};
//! use quoris_resp::{Protocol, Writer};
//! use quoris_search::{Change, Context, Definition, Index, Kind, Request, Update, merge};
//! use quoris_types::{Slot, SlotSet};
//!
//! let mut engine = Engine::new(Settings::default(), Seeds { hash: [0; 16] });
//! let mut entry = engine.begin_entry(Stamp::default(), Interests::default());
//! entry.run_payload(b"*4\r\n$4\r\nHSET\r\n$1\r\nk\r\n$1\r\nt\r\n$6\r\napples\r\n").unwrap();
//! entry.finish();
//!
//! let definition = Arc::new(Definition::parse(&["fruit", "SCHEMA", "t", "TEXT"])?);
//! let change = Change { slot: Slot::of_key(b"k"), document: engine.document(0, b"k").map(Arc::new) };
//! let update = Update { changes: [(Box::from(*b"k") as Box<[u8]>, change)].into(), ..Update::default() };
//! let empty = Index::new(definition.clone(), engine.keyspace().hasher().clone());
//! let index = empty.updated(&update, Default::default(), &mut |_| Ok(())).unwrap();
//!
//! let request = Request::parse(&definition, Kind::Search, &["fruit", "apple", "NOCONTENT"])?;
//! let context = Context {
//!     slots: &SlotSet::all(),
//!     statistics: None,
//!     may_group: true,
//!     checkpoint: &mut |_| Ok(()),
//!     max_result_bytes: 1 << 20,
//! };
//! let part = index.execute(&request, context)?;
//! let mut out = Vec::new();
//! merge(&request, &definition, vec![part])?.write(&mut Writer::new(&mut out, Protocol::Resp2));
//! assert_eq!(out, b"*2\r\n:1\r\n$1\r\nk\r\n");
//! # Ok::<(), quoris_search::Error>(())
//! ```
#![expect(clippy::similar_names, reason = "much of the code has both a `word` and its `work`")]

mod aggregate;
mod arguments;
mod bit_set;
mod cache;
mod codec;
mod definition;
mod error;
mod index;
mod info;
mod part;
mod phonetic;
mod query;
mod request;
mod search;
mod segment;
mod select;
mod shape;
mod spelling;
mod text;
mod value;
mod vector;
mod work;

pub use aggregate::{Aggregation, CursorAccess, Cursors, merge_aggregation};
pub use definition::{Definition, Synonyms};
pub use error::{Error, Interrupted, Result};
pub use index::{
    Change, Changes, Index, KnownKey, Outcome, Task, TaskLimits, Update, UpdateError, UpdateLimits,
};
pub use info::Progress;
pub use part::{Part, Reply, merge};
pub use request::{Context, Kind, Request};
pub use select::Statistics;
pub use work::Checkpoint;
