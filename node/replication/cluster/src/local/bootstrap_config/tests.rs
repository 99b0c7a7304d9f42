//! Tests of accepting bootstrap plans (a cluster's initial nodes, shards and slots) and resetting
//! nodes, with a power failure after every disk operation.

use std::sync::Arc;

use quoris_storage::{MemoryDisk, Meta, OpenMode};
use quoris_types::version::FIRST;

use super::*;
use crate::fixture;

/// Yields 1, 2, 3, …
#[derive(Default)]
struct CountingEntropy(std::cell::Cell<u64>);

impl Entropy for CountingEntropy {
    fn next_u64(&self) -> u64 {
        self.0.replace(self.0.get() + 1) + 1
    }
}

struct Node {
    disk: MemoryDisk,
    number: u8,
}

impl Node {
    fn new() -> Self {
        Self::with_number(1)
    }

    fn with_number(number: u8) -> Self {
        Self { disk: MemoryDisk::new(), number }
    }

    /// Simulates a process start and calls `run` with the disk, metadata and data directory.
    fn start<R>(&self, run: impl FnOnce(&Arc<dyn Disk>, &Meta, &DataDir) -> R) -> R {
        self.try_start(run).unwrap()
    }

    fn try_start<R>(
        &self,
        run: impl FnOnce(&Arc<dyn Disk>, &Meta, &DataDir) -> R,
    ) -> anyhow::Result<R> {
        let disk = self.disk.mount();
        let id = *fixture::node(self.number).as_bytes();
        let data = DataDir::open(&disk, Path::new("/node"), id)?;
        let meta = Meta::open(Arc::clone(&disk), &data.meta_dir())?;
        Ok(run(&disk, &meta, &data))
    }

    fn load(&self) -> anyhow::Result<BootstrapConfig> {
        self.load_with_secret(None)
    }

    /// Loads the bootstrap configuration with `secret` as the content of `cluster-secret-file`.
    fn load_with_secret(&self, secret: Option<&str>) -> anyhow::Result<BootstrapConfig> {
        let (address, secret) = (fixture::address(1), secret.and_then(Secret::new));
        Ok(self.try_start(|disk, meta, data| {
            BootstrapConfig::load(disk, meta, data, &address, secret, &CountingEntropy::default())
        })??)
    }

    /// Writes the files and metadata that Raft groups would leave.
    fn write_group_state(&self) {
        self.start(|disk, meta, data| {
            for dir in [data.aof_dir(), data.snapshots_dir()] {
                disk.create_dir_all(&dir).unwrap();
                disk.open(&dir.join("left"), OpenMode::CreateNew).unwrap();
                disk.sync_dir(&dir).unwrap();
            }
            meta.put(b"raft/topology/vote", b"1").unwrap();
            meta.put(b"node/hash-seed", b"1").unwrap();
            meta.flush().unwrap();
        });
    }

    fn group_state_count(&self) -> usize {
        self.start(|disk, meta, data| {
            let files = [data.aof_dir(), data.snapshots_dir()]
                .iter()
                .map(|dir| disk.list(dir).map_or(0, |names| names.len()))
                .sum::<usize>();
            files + meta.scan(b"raft/").len()
        })
    }

    fn accept(&self, plan: &Plan) -> anyhow::Result<()> {
        Ok(self.try_start(|disk, _, data| store_plan(&**disk, data.path(), plan))??)
    }
}

#[test]
fn new_node_is_standalone_with_stable_ids() {
    let node = Node::new();
    let first = node.load().unwrap();
    assert!(first.is_standalone());
    assert_eq!(first.shard().members, [fixture::node(1)]);
    assert_eq!(first.secret(), node.load().unwrap().secret());
    assert_eq!(first.secret().reveal().len(), 64);
    assert!(first.bootstraps_shard() && first.bootstraps_topology());
    assert_eq!(first.plan(), node.load().unwrap().plan());
    let topology = node.start(|_, meta, _| first.initial_topology(meta));
    assert_eq!(topology.assigned_slot_count(), 16384);
}

#[test]
fn accepted_plan_wipes_old_groups_at_next_start() {
    let node = Node::new();
    node.write_group_state();
    node.accept(&fixture::plan(3)).unwrap();
    let config = node.load().unwrap();
    assert!(!config.is_standalone());
    assert_eq!(*config.plan(), fixture::plan(3));
    assert_eq!(config.shard_group().0, config.plan().shards[0].id.to_string());
    assert!(config.hash_seed().is_some());
    assert_eq!(node.group_state_count(), 0);
    let seed_record = node.start(|_, meta, _| meta.get(b"node/hash-seed"));
    assert!(seed_record.is_some(), "only the groups are wiped");
}

#[test]
fn version_is_that_of_the_stored_topology_or_else_of_the_plan() {
    let node = Node::new();
    let is_refused = || BootstrapConfig::check_version(&node.disk, Path::new("/node")).is_err();
    let store = |plan: &Plan| {
        node.start(|_, meta, _| store_topology(meta, &Topology::from_plan(plan)).unwrap());
    };
    let at_first_version = |plan: &Plan| Plan { cluster_version: FIRST, ..plan.clone() };
    assert!(!is_refused());
    let standalone = node.load().unwrap().plan().clone();
    assert!(!is_refused());
    store(&at_first_version(&standalone));
    assert!(is_refused());

    let plan = fixture::plan(3);
    node.accept(&plan).unwrap();
    assert!(!is_refused(), "the standalone cluster is about to be wiped");
    store(&standalone);
    node.accept(&at_first_version(&plan)).unwrap();
    assert!(is_refused());
    store(&plan);
    assert!(!is_refused(), "the cluster has been finalized");
    store(&at_first_version(&plan));
    assert!(is_refused());
    node.start(|disk, _, data| schedule_reset(&**disk, data.path(), &plan).unwrap());
    assert!(!is_refused());
}

#[test]
fn changing_secret_keeps_hash_seed() {
    let node = Node::new();
    assert_eq!(node.load_with_secret(Some("own")).unwrap().hash_seed(), None);
    node.accept(&fixture::plan(3)).unwrap();
    let seed = node.load().unwrap().hash_seed();
    for secret in ["one", "other"] {
        let config = node.load_with_secret(Some(secret)).unwrap();
        assert_eq!(config.secret().reveal(), secret);
        assert_eq!(config.hash_seed(), seed);
    }
}

#[test]
fn formed_node_keeps_group_state_across_restarts() {
    let node = Node::new();
    node.accept(&fixture::plan(3)).unwrap();
    node.load().unwrap();
    node.write_group_state();
    node.load().unwrap();
    assert_eq!(node.group_state_count(), 3);
}

/// Injects a power failure after each disk operation, starting when the plan arrives.
#[test]
fn crash_while_forming_leaves_node_standalone_or_formed() {
    // Whether a run has ended standalone, and whether one has ended in the cluster.
    let mut outcomes_seen = [false; 2];
    for op_count in 0.. {
        let node = Node::new();
        node.write_group_state();
        node.load().unwrap();
        node.disk.cut_power_after(op_count);
        let accepted = node.accept(&fixture::plan(3)).is_ok();
        let finished = accepted && node.load().is_ok();
        node.disk.crash(op_count);
        let after = node.load().unwrap();
        assert!(!(accepted && after.is_standalone()), "an accepted plan was lost at {op_count}");
        outcomes_seen[usize::from(!after.is_standalone())] = true;
        if after.is_standalone() {
            assert_eq!(
                node.group_state_count(),
                3,
                "a standalone node lost its data at {op_count}"
            );
            node.accept(&fixture::plan(3)).unwrap();
        }
        assert_eq!(*node.load().unwrap().plan(), fixture::plan(3));
        assert_eq!(node.group_state_count(), 0, "at {op_count}");
        if finished {
            break;
        }
    }
    assert_eq!(outcomes_seen, [true; 2]);
}

#[test]
fn invitee_bootstraps_only_a_new_shard() {
    let mut topology = Topology::from_plan(&fixture::plan(6));
    let term = quoris_topology::Term(1);
    let shard = topology.shards()[1].id;
    let me = fixture::node(7);
    let leader = topology.shards()[1].members[0];
    topology.apply(quoris_topology::Change::SetLeader { shard, node: leader, term });
    for is_new_shard in [false, true] {
        let shard = if is_new_shard { ShardId::new([0xee; 20]) } else { shard };
        let node_record = quoris_topology::Node::new(me, shard, fixture::address(7));
        let mut topology = topology.clone();
        topology.apply(if is_new_shard {
            quoris_topology::Change::AddShard(node_record)
        } else {
            quoris_topology::Change::AddNode(node_record)
        });
        let secret = quoris_topology::Secret("c0ffee".into());
        let plan = Plan::invitation(&topology, me, (secret, false), [7; 16]).unwrap();
        let invitee = Node::with_number(7);
        invitee.accept(&plan).unwrap();
        let config = invitee.load().unwrap();
        assert_eq!(
            (config.bootstraps_shard(), config.bootstraps_topology()),
            (is_new_shard, false)
        );
        assert_eq!((config.hash_seed(), config.shard().id), (Some([7; 16]), shard));
        assert_eq!(config.secret().reveal(), "c0ffee");
    }
}

/// Injects a power failure after each disk operation, starting when the reset is requested.
#[test]
fn removed_node_resets_with_new_id() {
    for op_count in 0.. {
        let node = Node::new();
        node.accept(&fixture::plan(3)).unwrap();
        let old = node.load().unwrap();
        node.write_group_state();
        node.start(|_, meta, _| store_removal(meta)).unwrap();
        node.disk.cut_power_after(op_count);
        let schedule_result =
            node.try_start(|disk, _, data| schedule_reset(&**disk, data.path(), old.plan()));
        let is_scheduled = schedule_result.is_ok_and(|is_scheduled| is_scheduled.is_ok());
        let finished = is_scheduled && node.load().is_ok();
        node.disk.crash(op_count);
        let after = node.load().unwrap();
        if after.node_id() == old.node_id() {
            assert!(!is_scheduled, "an acknowledged reset was lost at {op_count}");
            assert_eq!(node.group_state_count(), 3, "at {op_count}");
            assert!(node.start(|_, meta, _| was_removed(meta)));
            continue;
        }
        assert!(after.is_standalone(), "at {op_count}");
        assert_eq!(node.group_state_count(), 0, "at {op_count}");
        assert!(!node.start(|_, meta, _| was_removed(meta)));
        assert_eq!(node.load().unwrap().node_id(), after.node_id(), "at {op_count}");
        if finished {
            break;
        }
    }
}

#[test]
fn foreign_or_unsupported_bootstrap_file_is_rejected() {
    let load_error = |bytes: &[u8]| {
        let node = Node::new();
        node.start(|disk, _, data| {
            replace_private_file(&**disk, &data.path().join(FILE_NAME), bytes).unwrap();
        });
        node.load().unwrap_err().to_string()
    };
    assert!(load_error(b"{}").starts_with("/node/bootstrap.json: missing field"));
    let mut foreign = BootstrapFile { format: 1, stage: Stage::Formed, plan: fixture::plan(3) };
    foreign.plan = Plan::single_node(
        ClusterId::new([9; 20]),
        fixture::node(9),
        ShardId::new([9; 20]),
        fixture::address(9),
    )
    .unwrap();
    let text = load_error(&serde_json::to_vec(&foreign).unwrap());
    assert!(text.contains("does not include node 0101"), "{text}");
    foreign.format = 2;
    let text = load_error(&serde_json::to_vec(&foreign).unwrap());
    assert!(text.contains("unsupported format 2"), "{text}");
}

#[test]
fn restart_uses_last_stored_topology() {
    let node = Node::new();
    node.accept(&fixture::plan(3)).unwrap();
    let config = node.load().unwrap();
    node.start(|_, meta, _| {
        let mut topology = config.initial_topology(meta);
        let mut new_address = fixture::address(2);
        new_address.port = 7777;
        let change = quoris_topology::Change::SetAddress {
            node: fixture::node(2),
            address: new_address.clone(),
        };
        topology.apply(change);
        store_topology(meta, &topology).unwrap();
        let reloaded = config.initial_topology(meta);
        assert_eq!(reloaded.node(fixture::node(2)).unwrap().address(), new_address);
        // A stored topology of another cluster is ignored.
        store_topology(meta, &Topology::from_plan(&fixture::plan(6))).unwrap();
        let planned = config.initial_topology(meta);
        assert_eq!(planned, Topology::from_plan(config.plan()));
    });
}
