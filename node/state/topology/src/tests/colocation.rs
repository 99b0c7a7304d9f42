//! The decisions about changes of the colocation rules.

use quoris_types::colocation::Scope;

use super::nine_node_topology;
use crate::migration::MigrationSpec;
use crate::{Change, ChangeError, ChangeOutcome, ColocationReport, JobId, Topology};

fn colocate(topology: &mut Topology, scope: &str, is_enabled: bool) -> ChangeOutcome {
    topology.apply(Change::Colocate { scope: scope.parse().expect("a scope"), is_enabled })
}

/// Reports the current version from each shard. `has_keys` is in the order of the shards.
fn report(topology: &mut Topology, has_keys: &[bool]) {
    let version = topology.colocation().version;
    for (position, has_keys) in has_keys.iter().copied().enumerate() {
        let (shard, report) =
            (topology.shards()[position].id, ColocationReport { version, has_keys });
        topology.apply(Change::FollowColocation { shard, report });
    }
}

#[test]
fn a_rule_takes_effect_only_if_no_key_would_change_its_shard() {
    let scope: Scope = "db 1".parse().expect("a scope");
    for (has_keys, owner) in
        [([true, false, false], 0), ([false, true, false], 1), ([false, false, true], 2)]
    {
        let topology = &mut nine_node_topology();
        colocate(topology, "db 1", true);
        report(topology, &has_keys[..2]);
        assert!(topology.colocation().rules.is_empty(), "one shard has not reported");
        report(topology, &has_keys);
        let slot = topology.colocation().rule(&scope).expect("the rule was added").slot;
        assert_eq!(topology.shard_of(slot), Some(&topology.shards()[owner]));
        assert_eq!(Topology::restore(&topology.snapshot()).as_ref(), Ok(&*topology));
        for (has_keys, rule_count) in [(has_keys, 1), ([false; 3], 0)] {
            colocate(topology, "db 1", false);
            report(topology, &has_keys);
            assert_eq!(topology.colocation().rules.len(), rule_count);
        }
        colocate(topology, "db 1", true);
        report(topology, &[true, false, true]);
        assert_eq!(
            (&topology.colocation().rules[..], &topology.colocation().pending),
            (&[][..], &None)
        );
    }
}

#[test]
fn a_pending_change_excludes_migrations_and_other_changes_until_it_is_canceled() {
    let topology = &mut nine_node_topology();
    let (from, to) = (topology.shards()[0].id, topology.shards()[1].id);
    let (id, slots) = (JobId::new([1; 20]), topology.slots_of(from));
    let migrate =
        Change::StartMigrations { specs: [MigrationSpec { id, slots, from, to }].into(), at_ms: 0 };
    colocate(topology, "prefix a", true);
    let stale = ColocationReport { version: topology.colocation().version, has_keys: false };
    let pending = ChangeOutcome::Rejected(ChangeError::ColocationPending(
        "prefix a".parse().expect("a scope"),
    ));
    assert_eq!(topology.apply(migrate.clone()), pending);
    assert_eq!(colocate(topology, "db 1", true), pending);
    assert_eq!(colocate(topology, "prefix a", true), ChangeOutcome::Unchanged);
    colocate(topology, "prefix a", false);
    colocate(topology, "prefix a", true);
    let late = Change::FollowColocation { shard: from, report: stale };
    assert_eq!(topology.apply(late), ChangeOutcome::Unchanged);
    colocate(topology, "prefix a", false);
    assert!(matches!(topology.apply(migrate), ChangeOutcome::Applied { .. }));
    assert_eq!(
        colocate(topology, "db 1", true),
        ChangeOutcome::Rejected(ChangeError::MigrationInProgress(id))
    );
}
