//! Decides which shard keeps each slot after logs have lost their last entries.
//!
//! A migration writes to three logs: the source's, the target's and the topology's. After a
//! recovery any of them may have forgotten some of its steps, so two shards may serve a slot, or
//! none. Each shard's copy of a slot gets a [`Rank`], and the highest wins.

use std::collections::BTreeMap;

use quoris_storage::TERMS_PER_GENERATION;
use quoris_topology::migration::Phase;
use quoris_topology::recovery::protocol::{ChangedSlots, SlotReport, SlotState};
use quoris_topology::{Migration, SLOT_COUNT, ShardId, Slot, SlotSet, Topology};

/// The owner of each slot, and the changes that the shards need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ownership {
    pub owners: BTreeMap<ShardId, SlotSet>,
    /// The slots of which no surviving shard has a copy.
    pub missing: SlotSet,
    /// The slots whose copy may lack more than the last writes, because the current one was lost.
    pub outdated: SlotSet,
    pub(crate) to_serve: BTreeMap<ShardId, SlotSet>,
    pub(crate) to_drop: BTreeMap<ShardId, SlotSet>,
}

/// How current a shard's copy of a slot is, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The target of a finished transfer, whose log may have lost some of the keys.
    PartlyStaged,
    /// A former owner that has forgotten that it gave the slot away.
    FormerOwner,
    /// The source of a migration, with the keys as it sealed them.
    Sealed,
    /// The owner according to the topology.
    Owner,
    /// The target of a migration whose outcome the topology has forgotten.
    AheadOfTopology,
    /// The owner according to a log that has lost nothing.
    Confirmed,
}

/// The state of all slots in one shard.
struct ShardSlots<'a> {
    id: ShardId,
    /// Whether the log was forced, and so may have lost entries.
    was_forced: bool,
    changed: Vec<Option<&'a ChangedSlots>>,
    occupied: SlotSet,
}

impl<'a> ShardSlots<'a> {
    fn new(id: ShardId, report: &'a SlotReport, topology: &Topology) -> Self {
        let mut changed = vec![None; SLOT_COUNT];
        for group in &report.changed {
            let slots = group.slots.iter().flat_map(|range| range.slots());
            slots.for_each(|slot| changed[slot.index()] = Some(group));
        }
        ShardSlots {
            id,
            was_forced: report.term.0 / TERMS_PER_GENERATION > topology.fence().generation,
            changed,
            occupied: report.occupied.iter().flat_map(|range| range.slots()).collect(),
        }
    }

    fn change(&self, slot: Slot) -> Option<&'a ChangedSlots> {
        self.changed[slot.index()]
    }
}

/// All that is known about one slot.
struct Evidence<'a> {
    slot: Slot,
    topology: &'a Topology,
    shards: &'a [ShardSlots<'a>],
    /// The owner according to the topology.
    owner: Option<ShardId>,
    /// The last migration that moved the slot, if the topology remembers one.
    last_move: Option<&'a Migration>,
}

impl Evidence<'_> {
    /// `None` if the shard has no usable copy.
    fn rank(&self, shard: &ShardSlots<'_>) -> Option<Rank> {
        let is_owner = self.owner == Some(shard.id);
        let is_occupied = shard.occupied.contains(self.slot);
        let Some(change) = shard.change(self.slot) else {
            // A target that has forgotten a whole migration has never seen the slot.
            let was_source = self.last_move.map(|job| job.from == shard.id);
            return match (is_owner, is_occupied, was_source) {
                (true, true, _) | (true, _, None) => Some(Rank::Owner),
                (false, true, _) | (false, _, Some(true)) => Some(Rank::FormerOwner),
                _ => None,
            };
        };
        let is_unfinished_restore =
            change.job.recovery_generation() > Some(self.topology.fence().generation);
        match change.state {
            SlotState::Dropped => None,
            SlotState::Served if is_unfinished_restore => None,
            SlotState::Served if !shard.was_forced => Some(Rank::Confirmed),
            SlotState::Served | SlotState::Sealed if is_owner => Some(Rank::Owner),
            SlotState::Served | SlotState::Sealed if self.is_ahead(shard.id, change) => {
                Some(Rank::AheadOfTopology)
            }
            SlotState::Served => Some(Rank::FormerOwner),
            SlotState::Sealed => Some(Rank::Sealed),
            SlotState::Staged if !self.is_transferred(change) => None,
            SlotState::Staged if shard.was_forced => Some(Rank::PartlyStaged),
            SlotState::Staged => Some(Rank::Confirmed),
        }
    }

    /// Whether a change in a shard that is not the recorded owner is newer than the topology.
    fn is_ahead(&self, shard: ShardId, change: &ChangedSlots) -> bool {
        if let Some(job) = self.topology.migration(change.job) {
            return job.phase == Phase::Started;
        }
        // The job is either too new or too old for the topology's history.
        let owner = self.shards.iter().find(|other| Some(other.id) == self.owner);
        owner.and_then(|owner| owner.change(self.slot)).is_some_and(|own| own.job == change.job)
            || self.last_move.is_none_or(|job| job.from != shard)
    }

    /// Whether the attempt that staged the slot is known to have sent all keys.
    fn is_transferred(&self, staged: &ChangedSlots) -> bool {
        let is_moved = self.topology.migration(staged.job).is_some_and(|job| {
            job.phase == Phase::Moved && u64::from(job.attempt) == staged.attempt
        });
        let mut changes = self.shards.iter().filter_map(|shard| shard.change(self.slot));
        is_moved
            || changes.any(|change| {
                change.state == SlotState::Dropped
                    && (change.job, change.attempt) == (staged.job, staged.attempt)
            })
    }
}

impl Ownership {
    /// Chooses the owners from the reports of all surviving shards.
    pub(crate) fn resolve(topology: &Topology, reports: &BTreeMap<ShardId, SlotReport>) -> Self {
        let shards: Vec<_> =
            reports.iter().map(|(id, report)| ShardSlots::new(*id, report, topology)).collect();
        let mut last_moves = vec![None; SLOT_COUNT];
        let jobs = topology.finished_migrations().iter().chain(topology.migrations());
        for job in jobs.filter(|job| job.phase == Phase::Moved) {
            job.slots().for_each(|slot| last_moves[slot.index()] = Some(job));
        }
        let mut ownership = Ownership::default();
        for slot in Slot::all() {
            let owner = topology.shard_of(slot).map(|shard| shard.id);
            let last_move = last_moves[slot.index()];
            ownership.decide(&Evidence { slot, topology, shards: &shards, owner, last_move });
        }
        ownership
    }

    fn decide(&mut self, evidence: &Evidence<'_>) {
        let slot = evidence.slot;
        let ranked = evidence.shards.iter().filter_map(|it| Some((evidence.rank(it)?, it.id)));
        // The plan has announced a restore for the slots of a lost shard, which an outdated copy
        // must not prevent.
        let is_lost = evidence.shards.iter().all(|shard| Some(shard.id) != evidence.owner);
        let best = ranked.max().filter(|(rank, _)| !is_lost || *rank >= Rank::Sealed);
        let add = |sets: &mut BTreeMap<ShardId, SlotSet>, shard| {
            _ = sets.entry(shard).or_default().insert(slot)
        };
        match best {
            Some((rank, winner)) => {
                add(&mut self.owners, winner);
                if rank < Rank::Sealed {
                    self.outdated.insert(slot);
                }
            }
            None => _ = self.missing.insert(slot),
        }
        for shard in evidence.shards {
            let is_winner = best.is_some_and(|(_, winner)| winner == shard.id);
            // A shard serves a slot that it has never changed as soon as it is routed there.
            let may_serve = shard.occupied.contains(slot) || evidence.owner == Some(shard.id);
            match (is_winner, shard.change(slot).map(|change| change.state)) {
                (true, Some(SlotState::Sealed | SlotState::Staged)) => {
                    add(&mut self.to_serve, shard.id)
                }
                (true, _) | (false, Some(SlotState::Dropped)) => {}
                (false, None) if !may_serve => {}
                (false, _) => add(&mut self.to_drop, shard.id),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quoris_topology::migration::{MigrationSpec, Step};
    use quoris_topology::{Address, Change, ClusterId, JobId, Node, NodeId, Plan, SlotRange};
    use quoris_types::Term;

    use super::*;

    const SOURCE: ShardId = ShardId::new([1; 20]);
    const TARGET: ShardId = ShardId::new([2; 20]);
    const JOB: JobId = JobId::new([9; 20]);

    /// The states that a migration takes each shard through. `None` is the initial one.
    const SOURCE_STATES: [Option<SlotState>; 3] =
        [None, Some(SlotState::Sealed), Some(SlotState::Dropped)];
    const TARGET_STATES: [Option<SlotState>; 3] =
        [None, Some(SlotState::Staged), Some(SlotState::Served)];

    fn slots() -> Vec<SlotRange> {
        vec![SlotRange::new(0, 0).expect("the range is valid")]
    }

    /// The topology after the first `steps` of the three changes that move slot 0.
    fn topology(steps: usize) -> Topology {
        let address =
            |port| Address { host: "h".into(), port, bus_port: port + 1, ..Address::default() };
        let plan =
            Plan::single_node(ClusterId::new([0; 20]), NodeId::new([1; 20]), SOURCE, address(1));
        let mut topology = Topology::from_plan(&plan.expect("the plan is valid"));
        topology.apply(Change::AddShard(Node::new(NodeId::new([2; 20]), TARGET, address(3))));
        let advance = |step| Change::AdvanceMigration { id: JOB, step, at_ms: 0 };
        let specs = vec![MigrationSpec { id: JOB, slots: slots(), from: SOURCE, to: TARGET }];
        let changes = [
            Change::StartMigrations { specs, at_ms: 0 },
            advance(Step::Begin { attempt: 1, leader_token: 1, reason: String::new() }),
            advance(Step::Move { attempt: 1, keys: 0, bytes: 0 }),
        ];
        changes.into_iter().take(steps).for_each(|change| _ = topology.apply(change));
        topology
    }

    fn report(state: Option<SlotState>, has_keys: bool, was_forced: bool) -> SlotReport {
        let changed =
            state.map(|state| ChangedSlots { state, job: JOB, attempt: 1, slots: slots() });
        SlotReport {
            term: if was_forced { Term(TERMS_PER_GENERATION + 1) } else { Term(1) },
            changed: changed.into_iter().collect(),
            occupied: if has_keys { slots() } else { Vec::new() },
        }
    }

    fn owner(ownership: &Ownership) -> Option<ShardId> {
        let slot = slots()[0].start();
        ownership.owners.iter().find(|(_, slots)| slots.contains(slot)).map(|(shard, _)| *shard)
    }

    #[test]
    fn the_newest_complete_copy_wins_whatever_each_log_has_lost() {
        let cases = (0..4).flat_map(|it| {
            (0..3).flat_map(move |source| (0..3).map(move |target| (it, source, target)))
        });
        for (steps, source, target) in cases {
            let reports = BTreeMap::from([
                (SOURCE, report(SOURCE_STATES[source], source < 2, true)),
                (TARGET, report(TARGET_STATES[target], target == 2, true)),
            ]);
            let ownership = Ownership::resolve(&topology(steps), &reports);
            let expected = match (source, target) {
                (_, 2) | (2, 1) => Some(TARGET),
                (0 | 1, _) => Some(SOURCE),
                _ => None,
            };
            let case = format!("topology {steps}, source {source}, target {target}");
            assert_eq!(owner(&ownership), expected, "{case}");
            assert_eq!(ownership.missing.len(), usize::from(expected.is_none()), "{case}");
            let drops_source = expected == Some(TARGET) && source < 2;
            assert_eq!(ownership.to_drop.contains_key(&SOURCE), drops_source, "{case}");
        }
    }

    #[test]
    fn a_complete_transfer_to_an_intact_target_outranks_a_source_that_lost_its_seal() {
        let reports = BTreeMap::from([
            (SOURCE, report(None, true, true)),
            (TARGET, report(Some(SlotState::Staged), false, false)),
        ]);
        let ownership = Ownership::resolve(&topology(3), &reports);
        assert_eq!(owner(&ownership), Some(TARGET));
        assert!(ownership.to_serve.contains_key(&TARGET) && ownership.outdated.is_empty());
    }

    #[test]
    fn an_incomplete_transfer_from_a_lost_shard_is_no_copy() {
        let reports = BTreeMap::from([(TARGET, report(Some(SlotState::Staged), false, false))]);
        let ownership = Ownership::resolve(&topology(2), &reports);
        assert_eq!(ownership.missing.len(), SLOT_COUNT);
        assert!(ownership.to_drop.contains_key(&TARGET));
    }

    #[test]
    fn a_former_owner_does_not_replace_the_backup_of_a_lost_shard() {
        let reports = BTreeMap::from([(SOURCE, report(None, true, true))]);
        let ownership = Ownership::resolve(&topology(3), &reports);
        assert_eq!(ownership.missing.len(), 1);
        assert!(ownership.to_drop.contains_key(&SOURCE));
    }

    #[test]
    fn an_interrupted_restore_is_no_copy() {
        let mut target = report(Some(SlotState::Served), true, false);
        target.changed[0].job = JobId::for_recovery(1);
        let ownership = Ownership::resolve(&topology(0), &BTreeMap::from([(TARGET, target)]));
        assert_eq!(ownership.missing.len(), SLOT_COUNT);
    }
}
