//! Colocation rules, together with migrations, restarts and the tools that copy keys.

use std::sync::atomic::AtomicBool;

use quoris_tests::client::query_text;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::subprocess::{ProcessOutput, cli};
use quoris_tests::wait;
use tempfile::TempDir;

use super::outages::{StopGuard, repeat};
use super::shards::{connect, fill, migrate, scan, start};
use super::{ARGUMENTS, Client};

pub(super) fn address(cluster: &Cluster) -> String {
    cluster.nodes[0].address().to_string()
}

/// Runs `cluster-cli colocate`. A change waits for the end of an earlier migration.
pub(super) fn colocate(cluster: &Cluster, arguments: &str) -> ProcessOutput {
    let line = format!("colocate {arguments} --yes --node {}", address(cluster));
    wait::until("no migration is in progress", || {
        Some(cli(&line.split(' ').collect::<Vec<_>>()))
            .filter(|it| !it.stderr.contains("has not finished"))
    })
}

pub(super) fn assert_refused(output: &ProcessOutput, reason: &str) {
    assert!(output.code == Some(4) && output.stderr.contains(reason), "{output:?}");
}

/// Returns the slot of the only rule with this scope.
pub(super) fn slot_of(cluster: &Cluster, scope: &str) -> String {
    let rules = colocate(cluster, "list").success();
    let rest = rules.split_once(&format!("{scope} is in slot ")).expect("the rule exists").1;
    rest.split(' ').next().expect("a slot follows").to_owned()
}

/// Migrates a slot to the next shard, of a cluster with one node per shard.
pub(super) fn migrate_to_next_shard(cluster: &Cluster, slot: &str) {
    let owner = |node: &usize| {
        let reply = Client::connect(cluster.nodes[*node].address())
            .call(&format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}"));
        reply.contains("key-count")
    };
    let count = cluster.nodes.len();
    let owner = wait::until("one shard owns the slot", || {
        let owners: Vec<_> = (0..count).filter(owner).collect();
        (owners.len() == 1).then(|| owners[0])
    });
    migrate(cluster, &format!("{slot} {slot}"), (owner + 1) % count);
}

/// Uses keys with `prefix` in every way that requires one slot.
pub(super) fn assert_colocated(client: &mut Client, prefix: &str) {
    for (commands, replies) in [
        ("MSET Pa 1 Pb 2 P{x}c 3; RENAME Pa Pd; MGET Pd Pb", "OK; OK; [1 2]"),
        (
            "WATCH Pb; WATCH Pd; MULTI; INCR Pb; INCR P{x}c; EXEC",
            "OK; OK; OK; QUEUED; QUEUED; [3 4]",
        ),
        ("EVAL \"return redis.call('GET', ARGV[1])\" 1 Pb Pd; KEYS P{x}*", "1; [P{x}c]"),
        ("RPUSH Pl b d; SORT Pl BY P* GET P*; BLPOP Px Pl 0", "2; [1 3]; [Pl b]"),
        ("DEL Pb Pd P{x}c Pl", "4"),
    ] {
        let expand = |text: &str| {
            text.replace(" P", &format!(" {prefix}")).replace("[P", &format!("[{prefix}"))
        };
        assert_eq!(client.call(&expand(commands)), expand(replies), "{commands}");
    }
}

#[test]
fn colocated_keys_can_be_used_together_across_migrations_and_restarts() {
    let mut cluster = start(3, 1, &[]);
    assert_eq!(colocate(&cluster, "list").success(), "no colocation rules\n");
    colocate(&cluster, "--db 1").success();
    colocate(&cluster, "--prefix key:").success();
    let [plain, db] = &mut [0, 1].map(|node| connect(&cluster, node));
    db.call("SELECT 1");
    let cached = "EVAL \"return 1\" 0; SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    assert_eq!(db.call(cached), "1; [1]");
    let keys = Vec::from_iter(fill(db, 300));
    fill(plain, 300);
    for _ in 0..3 {
        assert_colocated(plain, "key:");
        assert_colocated(db, "");
        let keyless = "EVAL \"return redis.call('GET', 'key:7')\" 0; MULTI; DBSIZE; EXEC";
        assert_eq!(db.call(keyless), "key:7; OK; QUEUED; [300]");
        for scope in ["db 1", "prefix key:"] {
            migrate_to_next_shard(&cluster, &slot_of(&cluster, scope));
        }
        assert_eq!([scan(plain, "COUNT 99"), scan(db, "COUNT 99")], [keys.clone(), keys.clone()]);
    }
    // These slots do not include that of a rule, so no key moves.
    migrate(&cluster, "0 100", cluster.leader_of("a"));
    assert_eq!(query_text(cluster.nodes[0].address(), "SAVE"), "OK");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.wait_until_healthy();
    let client = &mut connect(&cluster, 2);
    assert_eq!(
        client.call("DBSIZE; GET key:1; SELECT 1; DBSIZE; GET key:2"),
        "300; key:1; OK; 300; key:2"
    );
    for command in ["MOVE key:1 0", "COPY key:1 key:2 DB 2"] {
        assert_eq!(client.call(command), "CROSSSLOT The databases have different colocation rules");
    }
    for node in cluster.addresses() {
        let mut client = Client::connect(node);
        let replies = client.call("GET key:1; SELECT 1; SET a 1; EVAL \"return 1\" 0");
        assert_eq!(replies.matches("use the standalone port").count(), 3, "{replies}");
    }
}

#[test]
fn rules_are_refused_if_they_are_invalid_or_overlap() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 1);
    let keys = Vec::from_iter(fill(client, 100));
    assert_refused(&colocate(&cluster, "--db 16"), "out of range");
    assert_eq!(colocate(&cluster, "--prefix key:*").code, Some(2));
    assert_eq!(scan(client, ""), keys);

    // Keys on one shard are kept.
    assert_eq!(client.call("SET job:{a}1 1; SET job:{a}2 2; SELECT 2; SET b 3"), "OK; OK; OK; OK");
    colocate(&cluster, "--prefix job:").success();
    colocate(&cluster, "add --db 2").success();
    colocate(&cluster, "--db 2").success();
    assert_eq!(client.call("GET b; SELECT 0; MGET job:{a}1 job:{a}2"), "3; OK; [1 2]");
    for prefix in ["j", "job:1"] {
        assert_refused(&colocate(&cluster, &format!("--prefix {prefix}")), "overlaps");
    }
    colocate(&cluster, "remove --prefix job:").success();
    assert_eq!(colocate(&cluster, "remove --db 2").success(), "no colocation rules\n");
    assert!(client.call("SORT job:1 BY job:*").starts_with("CROSSSLOT"));
}

#[test]
fn a_change_is_canceled_if_a_shard_is_down() {
    let mut cluster = start(3, 1, &[]);
    let failed = cluster.leader_of("a");
    let gateway = (failed + 1) % 3;
    cluster.nodes.swap(0, gateway);
    let failed = cluster.leader_of("a");
    cluster.nodes[failed].kill();
    assert_refused(&colocate(&cluster, "--prefix job:"), "cannot measure");
    // The shard fails after the preview.
    assert_eq!(query_text(cluster.nodes[0].address(), "CLUSTER COLOCATE ADD PREFIX job:"), "OK");
    let output = colocate(&cluster, "--prefix job: --timeout 1");
    assert!(output.code == Some(5) && output.stderr.contains("was canceled"), "{output:?}");
    assert_eq!(connect(&cluster, 0).call("INCR job:{b}"), "1");
    assert_eq!(colocate(&cluster, "list").success(), "no colocation rules\n");
}

#[test]
fn colocate_reports_no_result_without_a_quorum() {
    let mut cluster = start(3, 1, &[]);
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    assert_refused(&colocate(&cluster, "list"), "may be outdated");
    assert_refused(&colocate(&cluster, "--db 1"), "may be outdated");
}

#[test]
fn clients_see_no_error_while_their_keys_are_colocated() {
    let cluster = start(2, 1, &[]);
    let [counter, producer, consumer] = &mut [0, 1, 0].map(|node| connect(&cluster, node));
    fill(counter, 1000);
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _guard = StopGuard(stop);
        let count = |n: u64| {
            let commands = "INCR app:{a}1; EVAL \"return redis.call('INCR', KEYS[1])\" 1 app:{a}2";
            assert_eq!(counter.call(commands), format!("{n}; {n}"));
        };
        let queue = |n: u64| {
            consumer.send("BRPOP app:{a}queue 0");
            assert_eq!(producer.call(&format!("LPUSH app:{{a}}queue {n}")), "1");
            assert_eq!(consumer.read(1), format!("[app:{{a}}queue {n}]"));
        };
        scope.spawn(|| repeat(stop, count));
        scope.spawn(|| repeat(stop, queue));
        colocate(&cluster, "--db 0").success();
        colocate(&cluster, "remove --db 0").success();
        colocate(&cluster, "--prefix app:").success();
        migrate_to_next_shard(&cluster, &slot_of(&cluster, "prefix app:"));
    });
}

#[test]
fn doctor_suggests_the_rule_for_failed_requests() {
    let cluster = start(2, 1, &[]);
    for node in 0..2 {
        let client = &mut connect(&cluster, node);
        client.call("MULTI; GET bull:a; MEMORY USAGE bull:b; EXEC; MGET a b");
        client.call(&vec!["EVAL \"redis.call('GET', 'job:b')\" 1 job:a"; 5000].join("; "));
    }
    let report = cli(&["doctor", &address(&cluster)]).stdout;
    assert!(
        report.contains("2 requests on the standalone port had keys of different slots"),
        "{report}"
    );
    assert_eq!(report.matches("cluster-cli colocate --prefix bull: --node").count(), 1, "{report}");
    assert!(report.contains("10,000 requests across shards ran scripts: prefix job:"), "{report}");
    colocate(&cluster, "--prefix bull:").success();
    colocate(&cluster, "--prefix job:").success();
    wait::until("the advice is gone", || {
        (!cli(&["doctor", &address(&cluster)]).stdout.contains("colocate")).then_some(())
    });
}

#[test]
fn add_shard_colocates_the_databases_that_need_it_and_remove_shard_is_invisible() {
    let cluster = start(1, 1, &[]);
    let [client, other] = &mut [0, 0].map(|node| connect(&cluster, node));
    let keys = Vec::from_iter(fill(other, 200));
    other.call("MGET a b");
    other.call("EVAL \"return redis.call('GET', KEYS[1])\" 1 a");
    let undeclared = "SELECT 5; EVAL \"return redis.call('GET', ARGV[1])\" 0 a; \
                      SELECT 6; SORT ids GET name:*; SELECT 4";
    client.call(undeclared);
    // Scripts count only if they are frequent.
    client.call("SELECT 7; EVAL \"return redis.call('GET', ARGV[1])\" 0 a; SELECT 5");
    client.call(&vec!["EVAL 'return 1' 2 a b"; 10_000].join("; "));
    client.call("SELECT 4");
    fill(client, 200);
    assert_colocated(client, "");
    // On one shard, a prefix can cover existing keys of any slot.
    colocate(&cluster, "--prefix key:1").success();
    let node = Node::start_gateway(&ARGUMENTS);
    let (old, new) = (address(&cluster), node.address().to_string());
    let output = cli(&["add-shard", &new, "--yes", "--node", &old]);
    assert!(
        output.code == Some(0) && output.stderr.contains("database 4 is colocated"),
        "{output:?}"
    );
    let rules = colocate(&cluster, "list").success();
    assert_eq!(["db 0", "db 5", "db 7"].map(|it| rules.contains(it)), [false, true, false]);
    let mut check = || {
        assert_eq!(client.call(undeclared), "OK; nil; OK; []; OK");
        assert_colocated(client, "");
        assert_colocated(other, "key:1:");
        assert_eq!(
            [scan(client, "COUNT 99"), scan(other, "COUNT 99")],
            [keys.clone(), keys.clone()]
        );
        assert_eq!(other.call("MGET key:1 key:199 key:2"), "[key:1 key:199 key:2]");
    };
    check();
    cli(&["remove-shard", &new, "--yes", "--node", &old]).success();
    check();
    colocate(&cluster, "remove --prefix key:1").success();
    check();
}

#[test]
fn backups_imports_and_exports_keep_colocated_keys() {
    let source = start(3, 1, &[]);
    colocate(&source, "--db 1").success();
    colocate(&source, "--prefix key:1").success();
    let client = &mut connect(&source, 0);
    let keys = Vec::from_iter(fill(client, 300));
    // This is restored in chunks.
    assert_eq!(client.call("SETRANGE key:1 2000000 x; SELECT 1"), "2000001; OK");
    fill(client, 300);
    let assert_complete = |mut client: Client| {
        assert_eq!(client.call("STRLEN key:1"), "2000001");
        for db in ["0", "1"] {
            client.call(&format!("SELECT {db}"));
            assert_eq!(scan(&mut client, "COUNT 99"), keys, "database {db}");
            assert_eq!(
                client.call("SUNION key:1x key:1y; MGET key:10 key:2"),
                "[]; [key:10 key:2]"
            );
        }
    };
    let dir = TempDir::new().expect("failed to create a temp directory");
    let dir = dir.path().to_str().expect("the path is UTF-8");
    cli(&["backup", dir, &address(&source)]).success();
    let restored = start(2, 1, &[]);
    cli(&["restore", dir, &address(&restored), "--yes"]).success();
    assert_complete(connect(&restored, 1));

    let single = Redis::start(&[]);
    cli(&["export", &address(&source), &single.address().to_string(), "--once"]).success();
    assert_complete(Client::connect(single.address()));

    let nodes = [(); 2].map(|()| Node::start_gateway(&ARGUMENTS));
    let [first, second] = [0, 1].map(|node| nodes[node].address().to_string());
    cli(&["create", &first, &second, "--replicas", "0", "--colocate-db", "1", "--yes"]).success();
    let single = single.address().to_string();
    cli(&["import", &single, &first, "--colocate-prefix", "key:1", "--cutover", "--yes"]).success();
    assert_complete(Client::connect(nodes[1].standalone_address()));
}

#[test]
fn scripts_cannot_act_on_one_shard_of_a_distributed_database() {
    let mut cluster = start(2, 1, &[]);
    colocate(&cluster, "--db 1").success();
    colocate(&cluster, "--prefix job:").success();
    let client = &mut connect(&cluster, 1);
    let mut run = |db: u16, call: &str, keys: &str| {
        client.call(&format!("SELECT {db}; SET job:1 1"));
        client.call(&format!("EVAL \"return redis.call({call})\" {keys}"))
    };
    for (db, call, keys) in [
        (0, "'RANDOMKEY'", "0"),
        (0, "'FLUSHDB'", "1 job:1"),
        (1, "'FLUSHALL'", "0"),
        (1, "'SWAPDB', 2, 3", "0"),
    ] {
        assert!(run(db, call, keys).starts_with("CROSSSLOT"), "{call}");
    }
    let reply = run(0, "'SORT', 'ids', 'GET', 'name:*'", "1 ids");
    assert!(reply.contains("cluster-cli colocate --db 0"), "{reply}");
    assert_eq!([run(0, "'KEYS', '*'", "0"), run(0, "'KEYS', 'job:*'", "1 a")], ["[job:1]"; 2]);
    assert_eq!(run(0, "'SORT', 'job:ids', 'GET', 'job:*'", "1 job:ids"), "[]");
    assert_eq!(run(0, "'KEYS', 'job:*'", "1 job:1"), "[job:1]");
    assert_eq!([run(1, "'DBSIZE'", "0"), run(1, "'FLUSHDB'", "0")], ["1", "OK"]);
    // No rule would allow these.
    for commands in ["SWAPDB 2 3", "MULTI; GET a; SELECT 2; DBSIZE; EXEC"] {
        assert!(client.call(commands).ends_with("hash to the same slot"), "{commands}");
    }

    // A colocated database does not need the other shard to load its scripts.
    let is_on_first = slot_of(&cluster, "db 1").parse::<u16>().expect("a slot") < 8192;
    let owner = cluster.leader_of(if is_on_first { "b" } else { "a" });
    let client = &mut connect(&cluster, owner);
    client.call("SELECT 1");
    cluster.nodes[1 - owner].signal("-STOP");
    // The gateway has not noticed the failure yet.
    let sha = client.call("SCRIPT LOAD 'return 6'");
    assert_eq!(client.call(&format!("EVALSHA {sha} 0")), "6");
    cluster.nodes[1 - owner].kill();
    let sha = client.call("SCRIPT LOAD 'return 7'");
    assert_eq!(client.call(&format!("SCRIPT EXISTS {sha}; EVALSHA {sha} 0")), "[1]; 7");
}

#[test]
fn scripts_follow_the_number_of_shards_without_a_restart() {
    let cluster = start(1, 1, &[]);
    let (client, script) = (&mut connect(&cluster, 0), "EVAL \"return redis.call('FLUSHALL')\" 0");
    let node = Node::start_gateway(&ARGUMENTS);
    let (old, new) = (address(&cluster), node.address().to_string());
    cli(&["add-shard", &new, "--yes", "--node", &old]).success();
    assert!(client.call(script).starts_with("CROSSSLOT"));
    cli(&["remove-shard", &new, "--yes", "--node", &old]).success();
    client.wait_for(script, "OK");
    wait::until("PUBLISH fails", || {
        quoris_tests::client::query(node.standalone_address(), "PUBLISH a b")
            .ok()?
            .as_error()?
            .starts_with("CLUSTERDOWN")
            .then_some(())
    });
}

#[test]
fn add_shard_names_a_gateway_whose_counts_are_unknown() {
    let mut cluster = start(1, 3, &[]);
    cluster.nodes[2].kill();
    let node = Node::start_gateway(&ARGUMENTS);
    let (old, new) = (address(&cluster), node.address().to_string());
    let output = cli(&["add-shard", &new, "--dry-run", "--node", &old]);
    assert!(format!("{output:?}").contains("were not checked"), "{output:?}");
}

#[test]
fn rules_for_existing_keys_get_different_slots() {
    let cluster = start(3, 1, &[]);
    connect(&cluster, 0).call("SET e:{b} 1; SELECT 4; SET b 1");
    colocate(&cluster, "--prefix e:").success();
    colocate(&cluster, "--db 4").success();
    assert_ne!(slot_of(&cluster, "prefix e:"), slot_of(&cluster, "db 4"));
}

#[test]
fn add_shard_requires_a_choice_for_database_0() {
    let cluster = start(1, 1, &[]);
    assert_eq!(connect(&cluster, 0).call("SORT a BY b*"), "[]");
    let node = Node::start_gateway(&ARGUMENTS);
    let (old, new) = (address(&cluster), node.address().to_string());
    assert_refused(&cli(&["add-shard", &new, "--yes", "--node", &old]), "--no-colocate");
    cli(&["add-shard", &new, "--no-colocate", "--yes", "--node", &old]).success();
    assert_eq!(colocate(&cluster, "list").success(), "no colocation rules\n");
}

#[test]
fn export_stops_when_a_rule_changes() {
    let (cluster, target) = (start(2, 1, &[]), Redis::start(&[]));
    connect(&cluster, 0).call("SET a 1");
    let (from, to) = (address(&cluster), target.address().to_string());
    let export = std::thread::spawn(move || cli(&["export", &from, &to, "--yes"]));
    Client::connect(target.address()).wait_for("GET a", "1");
    colocate(&cluster, "--db 2").success();
    let output = export.join().expect("the export has ended");
    assert!(output.code == Some(5) && output.stderr.contains("colocation rules"), "{output:?}");
}
