//! Slot ownership checker. According to the shard logs, a slot has at most one owner at any time
//! and exactly one at the end of the run. A shard holds keys only of slots that it owns or is
//! migrating.
//!
//! A shard owns a slot that it received at bootstrap or by migration for as long as its own log
//! marks the slot as served. During a migration the slot is *staged* on the target, which receives
//! its keys, and then *sealed* on the source, which stops serving it. The checker runs after every
//! simulation step and uses each shard's most advanced replica, because the others may lag.
//!
//! Sources: `docs/design/membership.md` on slot migration, and the "disjoint shards" invariant of
//! the Verdi and `IronFleet` sharded key-value stores (Hawblitzel et al., "`IronFleet`: Proving
//! Practical Distributed Systems Correct", SOSP 2015, section 5.2).

use std::collections::BTreeMap;

use quoris_engine::{Engine, SLOT_COUNT, Slot, SlotState, SlotStates};
use quoris_topology::Topology;
use quoris_types::LogIndex;

use crate::faults::divergence::INJECTED_KEY;

/// The latest observed slot states of all shards.
#[derive(Debug, Default)]
pub struct SlotOwnership {
    shards: BTreeMap<String, ShardSlots>,
    /// The IDs of the shards that are lost.
    excluded: Vec<String>,
}

/// The slot states of one shard as of a log index.
#[derive(Debug)]
struct ShardSlots {
    index: LogIndex,
    states: SlotStates,
    /// For each slot, whether the shard received it at bootstrap.
    initial: Vec<bool>,
}

impl ShardSlots {
    fn owns(&self, slot: Slot) -> bool {
        let is_assigned = self.initial[slot.index()] || self.states.attempt(slot).is_some();
        is_assigned && self.states.state(slot) == SlotState::Served
    }
}

impl SlotOwnership {
    /// Creates the checker from the topology of a freshly bootstrapped cluster.
    pub fn from_topology(topology: &Topology) -> SlotOwnership {
        let shards = topology.shards().iter().map(|shard| {
            let mut initial = vec![false; SLOT_COUNT];
            let slots = topology.slots_of(shard.id);
            let slots = slots.iter().flat_map(|range| range.slots());
            slots.for_each(|slot| initial[slot.index()] = true);
            (
                shard.id.to_string(),
                ShardSlots { index: LogIndex::FIRST, states: SlotStates::default(), initial },
            )
        });
        SlotOwnership { shards: shards.collect(), excluded: Vec::new() }
    }

    /// Ignores a lost shard from now on, because a recovery gives its slots to others.
    pub fn exclude(&mut self, shard: String) {
        self.shards.remove(&shard);
        self.excluded.push(shard);
    }

    /// Records the slot states of a replica that has applied its log up to `index`. Ignores lagging
    /// replicas.
    ///
    /// # Errors
    /// Returns an error if a slot has several owners or the replica holds keys of a foreign slot.
    pub fn observe(&mut self, shard: &str, index: LogIndex, engine: &Engine) -> Result<(), String> {
        if self.excluded.iter().any(|excluded| excluded == shard) {
            return Ok(());
        }
        let initial = || vec![false; SLOT_COUNT];
        let new = || ShardSlots {
            index: LogIndex::FIRST,
            states: SlotStates::default(),
            initial: initial(),
        };
        let shard_slots = self.shards.entry(shard.to_owned()).or_insert_with(new);
        if index <= shard_slots.index {
            return Ok(());
        }
        shard_slots.index = index;
        let states = engine.keyspace().slots();
        if shard_slots.states == *states {
            return Ok(());
        }
        shard_slots.states = states.clone();
        self.check_single_owner()?;
        self.check_keys(shard, engine)
    }

    fn check_single_owner(&self) -> Result<(), String> {
        for slot in Slot::all() {
            let owners = self.shards.iter().filter(|(_, shard_slots)| shard_slots.owns(slot));
            let owners: Vec<_> =
                owners.map(|(shard, shard_slots)| (shard, shard_slots.index)).collect();
            if owners.len() > 1 {
                return Err(format!("slot {} has several owners: {owners:?}", slot.number()));
            }
        }
        Ok(())
    }

    /// Checks that each slot is served by the shard that the topology assigns it to. Valid only
    /// when no migration is in progress.
    ///
    /// # Errors
    /// Returns an error that names an unserved slot.
    pub fn check_served(&self, topology: &Topology) -> Result<(), String> {
        for (shard, expected) in SlotOwnership::from_topology(topology).shards {
            let serves =
                |slot| self.shards.get(&shard).is_some_and(|shard_slots| shard_slots.owns(slot));
            if let Some(slot) = Slot::all().find(|slot| expected.owns(*slot) && !serves(*slot)) {
                return Err(format!("shard {shard} does not serve its slot {}", slot.number()));
            }
        }
        Ok(())
    }

    /// Checks that a replica holds no keys of slots that its shard neither owns nor is migrating.
    ///
    /// # Errors
    /// Returns an error that names the slot.
    pub fn check_keys(&self, shard: &str, engine: &Engine) -> Result<(), String> {
        let Some(shard_slots) = self.shards.get(shard) else { return Ok(()) };
        let keyspace = engine.keyspace();
        if keyspace.colocation().moving().is_some() {
            return Ok(());
        }
        let databases: Vec<_> = (0..keyspace.database_count())
            .map(|number| keyspace.database(number))
            .filter(|database| !database.is_empty())
            .collect();
        for slot in Slot::all() {
            let state = shard_slots.states.state(slot);
            let is_migrating =
                matches!(state, SlotState::Staged | SlotState::Sealed | SlotState::Retained);
            if is_migrating || shard_slots.owns(slot) {
                continue;
            }
            let entries = databases.iter().flat_map(|it| it.slot_entries(slot));
            let count = entries.filter(|entry| entry.key() != INJECTED_KEY.as_bytes()).count();
            if count > 0 {
                let number = slot.number();
                return Err(format!(
                    "shard {shard} holds {count} keys of slot {number}: {state:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quoris_engine::{Interests, Seeds, Settings, Stamp};
    use quoris_resp::encode_command;

    use super::*;

    /// Two shards, the first of which owns all slots.
    fn owners() -> SlotOwnership {
        let shard_slots = |is_first| ShardSlots {
            index: LogIndex(0),
            states: SlotStates::default(),
            initial: vec![is_first; SLOT_COUNT],
        };
        SlotOwnership {
            shards: [("one".to_owned(), shard_slots(true)), ("two".to_owned(), shard_slots(false))]
                .into(),
            excluded: Vec::new(),
        }
    }

    fn engine() -> Engine {
        Engine::new(Settings::default(), Seeds { hash: [1; 16] })
    }

    fn apply_command(engine: &mut Engine, line: &str) {
        let mut payload = Vec::new();
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        encode_command(&mut payload, args.into_iter());
        let stamp = Stamp { now_ms: 1, seed: 1, engine_version: quoris_engine::VERSION };
        let mut applier = engine.begin_entry(stamp, Interests::default());
        assert_eq!(applier.run_payload(&payload).expect("the payload is valid"), 0, "{line}");
        applier.finish();
    }

    fn transition_slots(engine: &mut Engine, transition: &str) {
        apply_command(engine, &format!("quoris.slots {transition} {} 1 100-200", "07".repeat(20)));
    }

    #[test]
    fn correct_migration_never_has_two_owners() {
        let (mut owners, mut source, mut target) = (owners(), engine(), engine());
        let steps = [(2, "stage"), (1, "seal"), (2, "serve"), (1, "drop")];
        for (index, (shard, transition)) in (1..).zip(steps) {
            let (name, engine) =
                if shard == 1 { ("one", &mut source) } else { ("two", &mut target) };
            transition_slots(engine, transition);
            assert_eq!(owners.observe(name, LogIndex(index), engine), Ok(()), "{transition}");
        }
    }

    #[test]
    fn detects_target_serving_before_source_seals() {
        let (mut owners, mut target) = (owners(), engine());
        transition_slots(&mut target, "stage");
        assert_eq!(owners.observe("two", LogIndex(1), &target), Ok(()));
        transition_slots(&mut target, "serve");
        let error = owners
            .observe("two", LogIndex(2), &target)
            .expect_err("the source has not sealed them");
        assert!(error.contains("slot 100 has several owners"), "{error}");
    }

    #[test]
    fn ignores_lagging_replica() {
        let (mut owners, mut source, lagging) = (owners(), engine(), engine());
        transition_slots(&mut source, "seal");
        assert_eq!(owners.observe("one", LogIndex(5), &source), Ok(()));
        assert_eq!(owners.observe("one", LogIndex(4), &lagging), Ok(()));
        assert_eq!(owners.shards["one"].states, *source.keyspace().slots());
    }

    #[test]
    fn detects_keys_in_foreign_slot() {
        let (owners, mut engine) = (owners(), engine());
        apply_command(&mut engine, &format!("set {INJECTED_KEY} 1"));
        assert_eq!(owners.check_keys("two", &engine), Ok(()));
        apply_command(&mut engine, "set key value");
        assert_eq!(owners.check_keys("one", &engine), Ok(()));
        let error = owners.check_keys("two", &engine).expect_err("the shard owns no slots");
        assert!(error.contains("1 keys of slot"), "{error}");
    }
}
