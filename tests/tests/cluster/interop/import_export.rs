//! `cluster-cli import` and `export`.

use quoris_engine::Rng;
use quoris_tests::client::{RespConnection, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::{migration, wait};

use super::servers::{
    BackgroundCli, Client, ForeignCluster, Product, assert_failure, assert_same, assert_success,
    ok, seeds, until_info,
};
use super::writes::Writes;

const STEADY: [&str; 4] = ["--cluster-node-timeout", "2000", "--appendfsync", "no"];

/// Adds a shard and moves the slot of `tag` to it.
fn add_shard(cluster: &mut Cluster, tag: &str) {
    let node = Node::start(&STEADY);
    let (seed, new) = (cluster.nodes[0].address().to_string(), node.address().to_string());
    cli(&["add-shard", "--yes", "--empty", "--node", &seed, &new]).success();
    let slot = query_text(node.address(), &format!("CLUSTER KEYSLOT {tag}"));
    cluster.nodes.push(node);
    migration::start_migration(cluster, &format!("{slot} {slot}"), cluster.nodes.len() - 1);
    migration::wait_until_moved(cluster);
}

/// Removes the shard that was added last. Its node keeps running.
fn remove_shard(cluster: &mut Cluster) -> Node {
    let node = cluster.nodes.pop().unwrap();
    let (seed, old) = (cluster.nodes[0].address().to_string(), node.address().to_string());
    cli(&["remove-shard", "--yes", "--node", &seed, &old]).success();
    node
}

fn import_follows_topology_changes(product: Product) {
    for seed in seeds() {
        let (mut old, mut new) = (ForeignCluster::start(product, 2), Cluster::start(1, 1, &STEADY));
        let (mut writes, mut rng) = (Writes::new(seed), Rng::new(seed));
        let tags = ["classic", "atomic", "flushed"];
        tags.iter().for_each(|tag| writes.round(old.at(0), tag, false));
        // With `--replace`, cluster-cli scans instead of loading an RDB file, and tracks the keys
        // that it has written.
        let options: &[&str] = if rng.below(2) == 0 { &[] } else { &["--replace", "--yes"] };
        let mut import = BackgroundCli::start("import", old.at(0), new.nodes[0].address(), options);
        import.until_following();
        old.add_node();
        old.until_settled();
        let mut changes = vec!["classic", "atomic", "flushed", "shard"];
        while !changes.is_empty() {
            match changes.swap_remove(rng.below(changes.len())) {
                "classic" => {
                    old.begin_migration(&old.slot_of("classic"), 0, 1);
                    old.end_migration(&old.slot_of("classic"), 0, 1);
                }
                "atomic" => old.migrate_atomically("atomic", 0, 1),
                "flushed" => drop(query_text(
                    old.at(0),
                    &format!("CLUSTER FLUSHSLOT {}", old.slot_of("flushed")),
                )),
                _ => add_shard(&mut new, "atomic"),
            }
            let tag = tags[rng.below(tags.len())];
            writes.round(old.at(0), tag, false);
            Client::new(old.at(0)).call(&[
                "DEL",
                &format!("{{{tag}}}1:0:a"),
                &format!("{{{tag}}}2:1:a"),
            ]);
        }
        old.fail_over(1, 2);
        writes.round(old.at(0), "atomic", true);
        let _removed = remove_shard(&mut new);
        assert_success(import.interrupt());
        assert_same(&old.addresses(), &new.addresses());
    }
}

#[test]
fn import_follows_topology_changes_of_redis() {
    import_follows_topology_changes(Product::Redis8);
}

#[test]
fn import_follows_topology_changes_of_valkey() {
    import_follows_topology_changes(Product::Valkey9);
}

#[test]
fn every_write_is_imported_as_a_replica_and_by_tracking() {
    let no_replicas = ["--rename-command", "PSYNC", ""];
    let sources: [(_, &[&str]); 3] =
        [(Product::Redis8, &[]), (Product::Valkey9, &[]), (Product::Redis8, &no_replicas)];
    for (seed, (product, arguments)) in seeds().flat_map(|seed| sources.map(|it| (seed, it))) {
        let (old, new) = (product.start(arguments), Cluster::start(1, 1, &STEADY));
        let (old, mut writes) = (old.address(), Writes::new(seed));
        writes.round(old, "before", false);
        let mut import = BackgroundCli::start("import", old, new.nodes[0].address(), &[]);
        import.until_following();
        writes.round(old, "during", true);
        for line in ["XADD x 1-1 f v", "XGROUP CREATE x g 0"] {
            ok(old, line);
        }
        wait::until("the stream arrives", || {
            (query_text(new.nodes[0].address(), "XLEN x") == "1").then_some(())
        });
        // Client-side caching does not report this.
        ok(old, "XREADGROUP GROUP g c STREAMS x >");
        assert_success(import.interrupt());
        assert_same(&[old], &new.addresses());
    }
}

#[test]
fn cut_over_includes_a_master_that_had_no_slots() {
    let (old, new) = (ForeignCluster::start(Product::Redis8, 3), Cluster::start(1, 1, &STEADY));
    ok(old.at(0), "SET kept 1");
    // The import waits for its first RDB file until the slot has moved.
    ok(old.at(0), "CONFIG SET repl-diskless-sync-delay 1000");
    let import = BackgroundCli::start("import", old.at(0), new.nodes[0].address(), &["--cut-over"]);
    until_info(old.at(0), "connected_slaves:1");
    old.begin_migration(&old.slot_of("k"), 0, 1);
    old.end_migration(&old.slot_of("k"), 0, 1);
    ok(old.at(1), "SET k written");
    ok(old.at(0), "CONFIG SET repl-diskless-sync-delay 0");
    assert_success(import.finish());
    assert_same(&old.addresses(), &new.addresses());
    assert!(query_text(old.at(1), "SET k late").starts_with("NOREPLICAS"));
    old.begin_migration(&old.slot_of("other"), 0, 2);
    old.end_migration(&old.slot_of("other"), 0, 2);
    assert!(query_text(old.at(2), "SET other late").starts_with("NOREPLICAS"));
}

#[test]
fn import_does_not_succeed_while_a_slot_is_open() {
    let (old, new) = (ForeignCluster::start(Product::Redis7, 2), Cluster::start(1, 1, &STEADY));
    ok(old.at(0), "SET k 1");
    old.begin_migration(&old.slot_of("k"), 0, 1);
    let mut import = BackgroundCli::start("import", old.at(0), new.nodes[0].address(), &[]);
    import.until_following();
    assert_failure(import.interrupt(), "migration of slots 7629 is not finished");
}

#[test]
fn keys_that_an_aborted_migration_has_left_behind_are_not_imported() {
    let (old, new) = (ForeignCluster::start(Product::Redis7, 2), Cluster::start(1, 1, &STEADY));
    let (slot, owned) = (old.slot_of("k"), old.slot_of("other"));
    old.begin_migration(&owned, 0, 1);
    old.end_migration(&owned, 0, 1);
    ok(old.at(0), "SET k outdated");
    old.begin_migration(&slot, 0, 1);
    for node in old.addresses() {
        ok(node, &format!("CLUSTER SETSLOT {slot} STABLE"));
    }
    let mut import = BackgroundCli::start("import", old.at(0), new.nodes[0].address(), &[]);
    import.until_following();
    assert_success(import.interrupt());
    assert_eq!(query_text(new.nodes[0].address(), "EXISTS k"), "0");
}

#[test]
fn import_fails_if_data_cannot_arrive() {
    let new = Cluster::start(1, 1, &STEADY);
    let (old, new) = (Product::Redis8.start(&[]), new.nodes[0].address());
    let old = old.address();
    for command in ["ARSET k 0 v", "VADD k VALUES 1 1 e"] {
        let mut import = BackgroundCli::start("import", old, new, &[]);
        import.until_following();
        ok(old, command);
        assert_failure(import.finish(), "RESTORE k (database 0)");
        assert_failure(
            BackgroundCli::start("import", old, new, &["--cut-over"]).finish(),
            "not supported",
        );
        ok(old, "DEL k");
    }
    // The source is demoted, so its master takes writes that a pause would not stop.
    let mut import = BackgroundCli::start("import", old, new, &[]);
    import.until_following();
    ok(old, "REPLICAOF 127.0.0.1 1");
    assert_failure(import.finish(), "is a replica");
    ok(old, "REPLICAOF NO ONE");

    // Ctrl-C before the first file has arrived.
    ok(old, "CONFIG SET repl-diskless-sync-delay 1000");
    until_info(old, "connected_slaves:0");
    let import = BackgroundCli::start("import", old, new, &[]);
    until_info(old, "connected_slaves:1");
    assert_failure(import.interrupt(), "keys of slots 0-16383");
}

#[test]
fn a_merged_key_is_deleted_only_when_all_its_origins_are_gone() {
    let (old, new) = (Product::Redis7.start(&[]), Cluster::start(1, 1, &STEADY));
    let (old, new) = (old.address(), new.nodes[0].address());
    for line in ["SET k 1", "MOVE k 5"] {
        ok(old, line);
    }
    let mut import = BackgroundCli::start("import", old, new, &["--database", "5=0"]);
    import.until_following();
    let mut client = RespConnection::connect(old).unwrap();
    for args in [&["SELECT", "5"][..], &["MOVE", "k", "0"]] {
        client.call(args).unwrap();
    }
    assert_success(import.interrupt());
    assert_eq!(query_text(new, "GET k"), "1");
}

#[test]
fn export_fails_if_two_keys_map_to_one() {
    let (node, target) = (Node::start(&[]), Product::Redis7.start(&[]));
    ok(node.address(), "MSET a:1 A b:1 B");
    let arguments = ["--once", "--rename", "a:=b:"];
    let export = BackgroundCli::start("export", node.address(), target.address(), &arguments);
    assert_failure(export.finish(), "map to the same key");
}

#[test]
fn export_follows_topology_changes() {
    for seed in seeds() {
        let (mut ours, old) =
            (Cluster::start(1, 3, &STEADY), ForeignCluster::start(Product::Redis8, 3));
        let (seed_node, mut writes) = (ours.nodes[0].address(), Writes::new(seed));
        // A Redis cluster has one database.
        writes.without = &["DB 2"];
        let tags = ["a", "b"];
        tags.iter().for_each(|tag| writes.round(seed_node, tag, false));
        let mut export = BackgroundCli::start("export", seed_node, old.at(0), &[]);
        export.until_following();
        let mut rng = Rng::new(seed);
        let mut changes = vec!["shard", "leader", "migration"];
        while !changes.is_empty() {
            match changes.swap_remove(rng.below(changes.len())) {
                "shard" => add_shard(&mut ours, "a"),
                "leader" => {
                    let follower = (0..3).find(|node| !ours.leaders().contains(node)).unwrap();
                    cli(&["failover", "--yes", &ours.nodes[follower].address().to_string()])
                        .success();
                }
                _ => old.migrate_atomically("a", 0, 1),
            }
            let tag = tags[rng.below(tags.len())];
            Client::new(seed_node).call(&[
                "DEL",
                &format!("{{{tag}}}1:0:a"),
                &format!("{{{tag}}}2:1:a"),
            ]);
            writes.round(seed_node, tag, false);
        }
        let _removed = remove_shard(&mut ours);
        old.fail_over(1, 2);
        writes.round(seed_node, "a", false);
        assert_success(export.interrupt());
        assert_same(&ours.addresses(), &old.addresses());
        for master in [0, 2] {
            assert_eq!(query_text(old.at(master), "FUNCTION DELETE kept"), "OK");
        }
    }
}

#[test]
fn every_write_is_exported_to_older_formats() {
    let field_ttls = &["XNACK", "HEXPIRE", "HSETEX", "HGETEX"];
    let targets: [(_, &[&str]); 3] =
        [(Product::Valkey9, &["XNACK"]), (Product::Redis7, field_ttls), (Product::Redis8, &[])];
    for (seed, (product, without)) in seeds().flat_map(|seed| targets.map(|it| (seed, it))) {
        let (node, old) = (Node::start(&STEADY), product.start(&[]));
        let (node, old, mut writes) = (node.address(), old.address(), Writes::new(seed));
        writes.without = without;
        writes.round(node, "before", false);
        assert_success(BackgroundCli::start("export", node, old, &["--once"]).finish());
        assert_same(&[node], &[old]);
        let mut export = BackgroundCli::start("export", node, old, &["--replace", "--yes"]);
        export.until_following();
        writes.round(node, "during", true);
        assert_success(export.interrupt());
        assert_same(&[node], &[old]);
    }
}

#[test]
fn field_ttls_are_exported_to_valkey() {
    let (node, valkey) = (Node::start(&[]), Product::Valkey9.start(&[]));
    let (node, valkey) = (node.address(), valkey.address());
    ok(node, "HSETEX k EX 999 FIELDS 1 f v");
    let mut export = BackgroundCli::start("export", node, valkey, &[]);
    export.until_following();
    ok(node, "HSETEX later EX 999 FIELDS 1 f v");
    assert_success(export.interrupt());
    assert_same(&[node], &[valkey]);
}

#[test]
fn export_fails_if_the_target_cannot_hold_the_data() {
    let stream = ["XADD k 1-1 f v", "XGROUP CREATE k g 0", "XNACK k g FAIL IDS 1 1-1 FORCE"];
    let evicting = ["--maxmemory", "3mb", "--maxmemory-policy", "allkeys-random"];
    let fill = "EVAL for\ti=1,100\tdo\tredis.call('SETRANGE',i,60000,'x')end 0";
    let cases: [(Product, &[&str], &[&str], &str); 4] = [
        (Product::Redis7, &[], &["HSETEX k EX 999 FIELDS 1 f v"], "TTLs of hash fields"),
        (Product::Valkey9, &[], &["SADDEX k EX 999 MEMBERS 1 m"], "members expire"),
        (Product::Valkey9, &[], &stream, "XNACK"),
        (Product::Redis7, &evicting, &[fill], "has evicted"),
    ];
    let node = Node::start(&[]);
    for (product, arguments, commands, mention) in cases {
        ok(node.address(), "FLUSHALL");
        commands.iter().for_each(|line| drop(ok(node.address(), line)));
        let target = product.start(arguments);
        let export = BackgroundCli::start("export", node.address(), target.address(), &["--once"]);
        assert_failure(export.finish(), mention);
    }
}
