//! Simulated slot migrations, which only edit the fake cluster's topology (its `Plan`).

use quoris_topology::{Plan, ShardId, SlotRange, SlotSet};

/// A job of a fake cluster.
#[derive(Clone, Debug)]
pub struct FakeJob {
    pub id: String,
    slots: Vec<SlotRange>,
    from: ShardId,
    to: ShardId,
    state: &'static str,
    keys_sent: u64,
}

const KEYS_PER_JOB: u64 = 100;

impl FakeJob {
    /// Parses `SLOTSRANGE first last … NODE id …` into one job per target, with IDs starting at
    /// `number`.
    pub fn parse(args: &[&str], plan: &Plan, number: usize) -> Vec<Self> {
        let mut jobs = Vec::new();
        for block in args.split(|arg| *arg == "SLOTSRANGE").skip(1) {
            let [bounds @ .., "NODE", node] = block else {
                panic!("unexpected arguments {args:?}")
            };
            let node = plan
                .node(node.parse().expect("the node ID is valid"))
                .expect("the node is a member");
            let slot = |arg: &str| arg.parse::<u16>().expect("the slot is a number");
            let (bounds, []) = bounds.as_chunks::<2>() else { panic!("half a range in {args:?}") };
            let slots: Vec<SlotRange> = bounds
                .iter()
                .map(|[first, last]| {
                    SlotRange::new(slot(first), slot(last)).expect("the range is valid")
                })
                .collect();
            let first = slots[0].start();
            let owns = |slots: &[SlotRange], slot| slots.iter().any(|range| range.contains(slot));
            let from = plan.shards.iter().find(|shard| owns(&shard.slots, first));
            jobs.push(Self {
                id: format!("{:040x}", number + jobs.len()),
                slots,
                from: from.expect("every slot has an owner").id,
                to: node.shard,
                state: "streaming",
                keys_sent: 0,
            });
        }
        jobs
    }

    /// Advances the job by one step. Returns `true` when this step completes it.
    pub fn advance(&mut self) -> bool {
        if self.state != "streaming" {
            return false;
        }
        self.keys_sent += KEYS_PER_JOB / 5;
        if self.keys_sent < KEYS_PER_JOB {
            return false;
        }
        self.state = "moved";
        true
    }

    /// Applies a `CLUSTER MIGRATION` subcommand.
    pub fn apply(&mut self, verb: &str) {
        self.state = match verb {
            "PAUSE" => "paused",
            "RESUME" => "streaming",
            "CANCEL" => "cancelled",
            _ => panic!("unexpected subcommand {verb}"),
        };
    }

    /// Returns the job's fields in `CLUSTER MIGRATION STATUS`.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let slots: Vec<String> = self.slots.iter().map(ToString::to_string).collect();
        vec![
            ("id", self.id.clone()),
            ("slots", slots.join(" ")),
            ("source", self.from.to_string()),
            ("dest", self.to.to_string()),
            ("state", self.state.into()),
            ("attempt", "1".into()),
            ("keys_total", KEYS_PER_JOB.to_string()),
            ("keys_sent", self.keys_sent.to_string()),
            ("bytes_sent", (self.keys_sent * 1000).to_string()),
            ("bytes_per_second", "1000".into()),
        ]
    }
}

/// Transfers the job's slots to its target in the plan.
pub fn transfer_slots(plan: &mut Plan, job: &FakeJob) {
    let migrated: SlotSet = job.slots.iter().flat_map(|range| range.slots()).collect();
    for shard in &mut plan.shards {
        let owned = shard.slots.iter().flat_map(|range| range.slots());
        let mut slots: SlotSet = owned.filter(|slot| !migrated.contains(*slot)).collect();
        if shard.id == job.to {
            slots.insert_all(&migrated);
        }
        shard.slots = slots.ranges().collect();
    }
}
