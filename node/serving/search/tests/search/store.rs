//! An engine with one index, searched as one shard or as several.

use std::sync::Arc;

use quoris_engine::{Engine, Interests, Seeds, Settings, Stamp, VERSION};
use quoris_resp::{Protocol, Reply, encode_command};
use quoris_search::{Definition, Error, Index, Kind, Outcome, TaskLimits, Update};
use quoris_types::SlotSet;

use crate::shards::{self, slot_sets};

pub struct Store {
    pub engine: Engine,
    pub index: Index,
    pub now_ms: u64,
}

/// Splits a command as `redis-cli` does.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    quoris_resp::split_words(line.as_bytes(), &mut spans, &mut bytes).unwrap();
    spans.iter().map(|span| span.of(&bytes).to_vec()).collect()
}

impl Store {
    pub fn new(definition: &[Vec<u8>]) -> Self {
        Store::of(Definition::parse(definition).unwrap())
    }

    pub fn of(definition: Definition) -> Self {
        let engine = Engine::new(Settings::default(), Seeds { hash: [0; 16] });
        Store {
            index: Index::new(Arc::new(definition), engine.keyspace().hasher().clone()),
            engine,
            now_ms: 1000,
        }
    }

    pub fn empty_index(&self) -> Index {
        Index::new(self.index.definition().clone(), self.engine.keyspace().hasher().clone())
    }

    /// Runs a command whose first argument is a key, and updates the index.
    pub fn write(&mut self, command: &[Vec<u8>]) {
        self.write_unindexed(command);
        self.update([&command[1][..]]);
    }

    pub fn write_unindexed(&mut self, command: &[Vec<u8>]) {
        let mut payload = Vec::new();
        encode_command(&mut payload, command.iter().map(Vec::as_slice));
        let stamp = Stamp { now_ms: self.now_ms, seed: 0, engine_version: VERSION };
        let mut entry = self.engine.begin_entry(stamp, Interests::default());
        entry.run_payload(&payload).unwrap();
        entry.finish();
    }

    pub fn update<'a>(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) {
        shards::apply(&mut self.index, &shards::changes(&self.engine, 0, keys, self.now_ms));
    }

    /// Runs the tasks that are due. Their outcomes are yet to be installed.
    pub fn run_tasks(&mut self) -> Vec<Outcome> {
        let is_idle = self.index.document_count() % 4 == 1;
        let limits = TaskLimits { working_bytes: usize::MAX, may_grow: true, is_idle };
        let tasks: Vec<_> = std::iter::from_fn(|| self.index.begin_task(limits)).collect();
        tasks.iter().map(|task| task.run(&mut |_| Ok(())).unwrap()).collect()
    }

    pub fn install(&mut self, outcomes: Vec<Outcome>) {
        shards::apply(
            &mut self.index,
            &Update { outcomes, now_ms: self.now_ms, ..Update::default() },
        );
    }

    /// Runs tasks until none is due.
    pub fn settle(&mut self) {
        while let outcomes = self.run_tasks()
            && !outcomes.is_empty()
        {
            self.install(outcomes);
        }
    }

    pub fn cache(&self) -> Vec<u8> {
        let mut cache = Vec::new();
        self.index.write_cache(&mut cache).unwrap();
        cache
    }

    /// Replaces the index by one that starts from a cache, and scans `keys`.
    pub fn restart<'a>(&mut self, cache: &[u8], keys: impl IntoIterator<Item = &'a [u8]>) {
        self.index = self.empty_index().read_cache(&mut &*cache, cache.len() as u64).unwrap();
        let scan = shards::changes(&self.engine, 0, keys, self.now_ms);
        shards::apply(&mut self.index, &Update { completes_scan: true, ..scan });
    }

    pub fn failure_count(&self) -> usize {
        self.index.known_keys().iter().filter(|key| !key.is_indexed).count()
    }

    /// Runs a request on several shards.
    pub fn request(
        shards: &[(&Index, &SlotSet)],
        kind: Kind,
        arguments: &[Vec<u8>],
        protocol: Protocol,
    ) -> Result<Vec<u8>, Error> {
        shards::request(shards, (kind, arguments), protocol, 1 << 26)
    }

    /// Runs a request on one shard, and checks that three shards give the same reply.
    pub fn reply(&self, kind: Kind, arguments: &[Vec<u8>], protocol: Protocol) -> Reply {
        let one = Store::request(&[(&self.index, &SlotSet::all())], kind, arguments, protocol);
        if kind != Kind::Info {
            let sets = slot_sets(3);
            let shards: Vec<_> = sets.iter().map(|slots| (&self.index, slots)).collect();
            assert_eq!(Store::request(&shards, kind, arguments, protocol), one);
        }
        match one {
            Ok(bytes) => {
                let (reply, len) = Reply::parse(&bytes).unwrap().unwrap();
                assert_eq!(len, bytes.len());
                reply
            }
            Err(error) => Reply::Error(error.to_string()),
        }
    }
}
