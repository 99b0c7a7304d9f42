//! Change feeds on real processes. The simulation checks their order under faults.

use std::collections::BTreeMap;

use quoris_resp::Reply;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::{ARGUMENTS, Client, wait_for_gateways};

type Record = BTreeMap<String, String>;

fn start(shards: usize, node_count: usize) -> Cluster {
    let nodes = (0..node_count).map(|_| Node::start_gateway(&ARGUMENTS)).collect();
    let cluster = Cluster::bootstrap(shards, nodes);
    wait_for_gateways(&cluster);
    cluster
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.nodes[0].standalone_address())
}

fn run_cli(cluster: &Cluster, line: &str) -> quoris_tests::subprocess::ProcessOutput {
    let node = cluster.nodes[0].address().to_string();
    cli(&line.split(' ').chain(["--node", &node]).collect::<Vec<_>>())
}

/// Waits until `stream` has `count` records or more, and returns all.
fn records(client: &mut Client, stream: &str, count: usize) -> Vec<Record> {
    let text = |reply: &Reply| reply.as_bytes().expect("it is a string").escape_ascii().to_string();
    let parse = |entry: &Reply| {
        let fields = entry.as_slice().and_then(|it| it[1].as_slice()).expect("it is an entry");
        fields.chunks(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
    };
    wait::until(&format!("{stream} has {count} records"), || {
        let reply = client.0.call(&["XRANGE", stream, "-", "+"]).expect("the server replies");
        Some(reply.as_slice().filter(|entries| entries.len() >= count)?.iter().map(parse).collect())
    })
}

fn summary(record: &Record) -> String {
    let fields = ["event", "key", "type", "value"].into_iter().filter_map(|it| record.get(it));
    fields.cloned().collect::<Vec<_>>().join(" ")
}

/// Runs each command, and checks the records that it adds to the stream `changes`.
fn assert_records(client: &mut Client, cases: &[(&str, &[&str])]) {
    let mut seen = records(client, "changes", 0).len();
    for (commands, expected) in cases {
        client.call(commands);
        let all = records(client, "changes", seen + expected.len());
        let mut added: Vec<_> = all[seen..].iter().map(summary).collect();
        // Only the records of one key are ordered.
        added.sort_by_key(|line| line.split(' ').nth(1).map(str::to_owned));
        assert_eq!(added, *expected, "{commands}");
        seen = all.len();
    }
}

#[test]
fn records_describe_the_state_after_each_command() {
    for shards in [1, 3] {
        let cluster = start(shards, shards);
        let client = &mut connect(&cluster);
        assert_eq!(client.call("FEED.CREATE all changes PREFIX k: VALUES"), "OK");
        let large = format!("SET k:a {}", "x".repeat(4097));
        let script = "EVAL \"redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[1])\" 1 k:n";
        assert_records(
            client,
            &[
                ("SET other 1; SET k:a 1; SET k:a 2 NX; GET k:a", &["set k:a string 1"]),
                ("MSET k:a 2 k:b 3", &["set k:a string 2", "set k:b string 3"]),
                ("RENAME k:a k:c", &["del k:a string 2", "set k:c string 2"]),
                ("DEL k:b k:missing", &["del k:b string 3"]),
                (script, &["set k:n string 1", "set k:n string 2"]),
                ("HSET k:h f v", &[r"set k:h hash *2\r\n$1\r\nf\r\n$1\r\nv\r\n"]),
                ("ZADD k:z 1.5 m", &[r"set k:z zset *2\r\n$1\r\nm\r\n$3\r\n1.5\r\n"]),
                ("JSON.SET k:j $ [1]", &["set k:j ReJSON-RL [1]"]),
                ("XADD k:x * f v", &["set k:x stream"]),
                (&large, &["set k:a string"]),
                ("SET k:t last PX 1", &["set k:t string last", "expired k:t string last"]),
                ("MOVE k:c 1", &["del k:c string 2"]),
                ("FLUSHDB", &["flush"].repeat(shards)),
                ("SET k:a 1", &["set k:a string 1"]),
            ],
        );
    }
}

#[test]
fn stream_is_protected_while_its_feed_exists() {
    for shards in [1, 3] {
        assert_stream_is_protected(&mut connect(&start(shards, shards)));
    }
}

fn assert_stream_is_protected(client: &mut Client) {
    assert_eq!(client.call("FEED.CREATE all changes; SET a 1"), "OK; OK");
    records(client, "changes", 1);
    for command in [
        "DEL changes",
        "UNLINK b changes",
        "SET changes 1",
        "XADD changes * key forged",
        "XSETID changes 99999999999999-0",
        "EXPIRE changes 1",
        "RENAME changes b",
        "RENAME a changes",
        "COPY a changes REPLACE",
        "MOVE changes 1",
        "SWAPDB 0 1",
        "EVAL \"return redis.call('DEL', 'changes')\" 0",
    ] {
        let reply = client.call(command);
        assert!(reply.contains("ERR") || reply.contains("CROSSSLOT"), "{command}: {reply}");
        assert_eq!(client.call("XLEN changes; TTL changes; GET a"), "1; -1; 1", "{command}");
    }
    assert_eq!(client.call("XTRIM changes MAXLEN 0; FEED.DROP all; DEL changes"), "1; OK; 1");
}

#[test]
fn bad_definitions_change_nothing() {
    let cluster = start(3, 3);
    let client = &mut connect(&cluster);
    client.call("SET text 1; ACL SETUSER shop on nopass +@all ~shop:*; FEED.CREATE all changes");
    let before = client.call("FEED.LIST");
    for (command, error) in [
        ("FEED.CREATE new text", "WRONGTYPE"),
        ("FEED.CREATE new changes", "already appends to this stream"),
        ("FEED.CREATE all other", "already exists"),
        ("FEED.CREATE a,b other", "the name of a feed"),
        ("FEED.CREATE new other EVENTS set,", "EVENTS takes"),
        ("FEED.CREATE new other MAXBYTES 1", "MAXBYTES must be"),
        ("FEED.CREATE new other PREFIX", "syntax error"),
        ("FEED.DROP new", "no such feed"),
        ("REPLICAOF 127.0.0.1 1", "ERR"),
    ] {
        let reply = client.call(command);
        assert!(reply.contains(error), "{command}: {reply}");
    }
    let shop = &mut connect(&cluster);
    shop.call("AUTH shop any");
    for command in ["FEED.CREATE new shop:log", "FEED.CREATE new log PREFIX shop:", "FEED.DROP all"]
    {
        assert!(shop.call(command).contains("NOPERM"), "{command}");
    }
    assert!(!shop.call("FEED.LIST").contains("changes"));
    assert_eq!(client.call("FEED.CREATE all changes; FEED.LIST"), format!("OK; {before}"));
    assert_eq!(shop.call("FEED.CREATE new shop:log PREFIX shop:"), "OK");
}

#[test]
fn full_feed_refuses_writes_until_it_is_consumed() {
    let cluster = start(3, 3);
    let client = &mut connect(&cluster);
    client.call("FEED.CREATE all changes PREFIX k: VALUES MAXBYTES 65536");
    client.call("XGROUP CREATE changes readers 0");
    let write = format!("SET k:a {}", "x".repeat(1000));
    let written = (0..1000).take_while(|_| client.call(&write) == "OK").count();
    assert!(client.call(&write).contains("OOM command not allowed while the feed 'all' is full"));
    assert!(client.call("FEED.RECORD k:a all").contains("is full"));
    assert_eq!(client.call("SET other 1; EXISTS k:a; DEL k:missing"), "OK; 1; 0");
    assert!(run_cli(&cluster, "doctor").stdout.contains("the feed all is full"));

    let mut read = 0;
    wait::until("all records are read", || {
        let command = ["XREADGROUP", "GROUP", "readers", "c", "NOACK", "STREAMS", "changes", ">"];
        let reply = client.0.call(&command).expect("the server replies");
        let entries = reply.as_slice().and_then(|it| it[0].as_slice()?[1].as_slice());
        read += entries.map_or(0, <[Reply]>::len);
        (read >= written).then_some(())
    });
    client.wait_for("XLEN changes", "0");
    client.wait_for(&write, "OK");
    assert_eq!(read, written);
}

#[test]
fn dropped_records_leave_a_gap() {
    let cluster = start(1, 1);
    let client = &mut connect(&cluster);
    client.call("FEED.CREATE all changes VALUES MAXBYTES 65536 WHENFULL DROP");
    // Both the outbox and the stream overflow.
    let writes = vec![format!("SET a {}", "x".repeat(1000)); 500].join("; ");
    assert_eq!(client.call(&writes), ["OK"; 500].join("; "));
    let state = wait::until("the outbox is empty", || {
        Some(client.call("INFO feeds")).filter(|text| text.contains("outbox_items=0"))
    });
    let kept = records(client, "changes", 1).iter().filter(|it| it["event"] == "set").count();
    assert!(kept < 500 && state.contains(&format!("dropped_records={}", 500 - kept)), "{state}");
    client.call("XTRIM changes MAXLEN 0");
    assert_eq!(summary(&records(client, "changes", 1)[0]), "gap");
}

#[test]
fn eviction_does_not_overfill_an_outbox() {
    let cluster = start(1, 1);
    let client = &mut connect(&cluster);
    let value = "x".repeat(3000);
    for number in 0..3000 {
        client.call(&format!("SET k:{number} {value}"));
    }
    client.call("FEED.CREATE all changes PREFIX k: VALUES MAXBYTES 65536");
    client.call("CONFIG SET maxmemory-policy allkeys-random maxmemory 1mb");
    wait::until("the feed is full", || {
        client.call("INFO feeds").contains("shards=1").then_some(())
    });
    // The keys of the feed alone exceed the limit, so no other key can stay.
    wait::until("memory is full", || client.call("SET other 1").contains("OOM").then_some(()));
    let key_count: u64 = client.call("DBSIZE").parse().expect("it is a number");
    assert!(key_count > 1, "all keys have moved into the outbox");
}

#[test]
fn records_of_one_transaction_have_bounded_values() {
    const CHANGES: u64 = 40_000;
    let cluster = start(1, 1);
    let client = &mut connect(&cluster);
    client.call(&format!("SET a {}", "x".repeat(4096)));
    client.call("FEED.CREATE all changes VALUES MAXBYTES 1000000000");
    let changes: Vec<_> = (0..CHANGES).map(|it| format!("EXPIRE a {}", 100_000 + it)).collect();
    client.call(&format!("MULTI; {}; EXEC", changes.join("; ")));
    client.wait_for("XLEN changes", &CHANGES.to_string());
    let bytes: u64 = client.call("MEMORY USAGE changes SAMPLES 0").parse().expect("it is a number");
    assert!(((32 << 20)..CHANGES * 2048).contains(&bytes), "{bytes}");
}

#[test]
fn shard_that_resumes_without_its_data_resets_the_feed() {
    let start_node =
        |_| Node::start_gateway(&[&ARGUMENTS[..4], &["--persistence", "none"]].concat());
    let mut cluster = Cluster::bootstrap(2, (0..2).map(start_node).collect());
    wait_for_gateways(&cluster);
    let (with_stream, with_key) = (cluster.leader_of("{a}changes"), cluster.leader_of("{b}key"));
    let client = &mut Client::connect(cluster.nodes[with_stream].standalone_address());
    assert_eq!(client.call("FEED.CREATE all {a}changes; SET {b}key 1"), "OK; OK");
    records(client, "{a}changes", 1);
    cluster.nodes[with_key].kill();
    cluster.nodes[with_key].restart();
    assert_eq!(summary(&records(client, "{a}changes", 2)[1]), "reset");

    cluster.nodes[with_stream].kill();
    cluster.nodes[with_stream].restart();
    wait_for_gateways(&cluster);
    let client = &mut Client::connect(cluster.nodes[with_key].standalone_address());
    assert_eq!(summary(&records(client, "{a}changes", 1)[0]), "reset");
}

#[test]
fn shard_with_undelivered_records_is_not_removed() {
    let mut cluster = start(2, 2);
    let (kept, leaving) = (cluster.leader_of("{a}changes"), cluster.leader_of("{b}key"));
    cluster.nodes.swap(0, kept);
    let leaving = if leaving == 0 { kept } else { leaving };
    let client = &mut connect(&cluster);
    client.call("FEED.CREATE all {a}changes VALUES MAXBYTES 65536");
    let write = format!("SET {{b}}key {}", "x".repeat(1000));
    assert!((0..1000).any(|_| client.call(&write).contains("is full")));
    let remove = format!("remove-shard {} --yes", cluster.nodes[leaving].address());
    let refusal = run_cli(&cluster, &remove).stderr;
    assert!(refusal.contains("records for the full feed all"), "{refusal}");

    let id = Client::connect(cluster.nodes[leaving].address()).call("CLUSTER MYID");
    cluster.nodes[leaving].kill();
    let reply = Client::connect(cluster.nodes[0].address()).call(&format!("CLUSTER FORGET {id}"));
    assert!(reply.contains("may have feed records"), "{reply}");
}

#[test]
fn tools_refuse_to_remove_a_stream() {
    let (source, target) = (start(1, 1), start(1, 1));
    let client = &mut connect(&target);
    client.call("FEED.CREATE all changes PREFIX k:; SET a 1");
    let address = source.nodes[0].address();
    let migrate = format!("MIGRATE {} {} changes 0 1000", address.ip(), address.port());
    assert!(Client::connect(target.nodes[0].address()).call(&migrate).contains("drop the feed"));
    let refusal = run_cli(&target, &format!("import {address} --replace --yes")).stderr;
    assert!(refusal.contains("the target's feeds"), "{refusal}");
    assert_eq!([client.call("DBSIZE"), connect(&source).call("DBSIZE")], ["2", "0"]);
}

#[test]
fn existing_keys_wait_for_the_consumers() {
    let cluster = start(1, 1);
    let client = &mut connect(&cluster);
    for number in 0..200 {
        client.call(&format!("SET k:{number} {}", "x".repeat(3000)));
    }
    let create = "feed create all --prefix k: --stream changes --values --max-bytes 64kb";
    run_cli(&cluster, create).success();
    let node = cluster.nodes[0].address().to_string();
    let arguments: Vec<_> = create.split(' ').chain(["--existing", "--node", &node]).collect();
    std::thread::scope(|scope| {
        let output = scope.spawn(|| cli(&arguments).success());
        wait::until("all keys are recorded", || {
            client.call("XTRIM changes MAXLEN 0");
            output.is_finished().then_some(())
        });
        assert!(output.join().expect("it succeeds").contains("200 existing keys"));
    });
}

#[test]
fn feed_starts_with_the_existing_keys() {
    let cluster = start(3, 3);
    let client = &mut connect(&cluster);
    run_cli(&cluster, "colocate --prefix k:1 --yes").success();
    for number in 0..1000 {
        client.call(&format!("SET k:{number} {number}; SET other:{number} 0"));
    }
    let output =
        run_cli(&cluster, "feed create all --prefix k: --stream changes --values --existing");
    assert!(output.success().contains("recorded 1,000 existing keys"));
    let records = records(client, "changes", 1000);
    let values: BTreeMap<_, _> = records.iter().map(|it| (&it["key"][2..], &it["value"])).collect();
    assert_eq!((records.len(), values.len()), (1000, 1000));
    assert!(values.iter().all(|(number, value)| number == value));

    let list = run_cli(&cluster, "feed list").success();
    assert!(list.contains("k:*") && !list.contains("unknown"), "{list}");
    run_cli(&cluster, "feed drop all --yes").success();
    assert_eq!(run_cli(&cluster, "feed list").success().trim(), "no feeds");
}

#[test]
fn restore_creates_the_feed_and_tells_its_consumers() {
    let (source, target) = (start(3, 3), start(2, 2));
    let client = &mut connect(&source);
    client.call("FEED.CREATE all changes VALUES; XGROUP CREATE changes readers 0; SET a 1");
    records(client, "changes", 1);
    let dir = source.nodes[0].dir().join("backup").display().to_string();
    run_cli(&source, &format!("backup {dir}")).success();
    assert!(run_cli(&target, &format!("restore {dir}")).success().contains("restored feeds: 1"));

    let restored = &mut connect(&target);
    assert_eq!(restored.call("FEED.LIST; SET a 2"), client.call("FEED.LIST; SET a 2"));
    let summaries: Vec<_> = records(restored, "changes", 3).iter().map(summary).collect();
    assert_eq!(summaries, ["set a string 1", "reset", "set a string 2"]);
    let refusal = run_cli(&target, &format!("restore {dir} --replace --yes")).stderr;
    assert!(refusal.contains("feed drop all"), "{refusal}");
}

/// Each counter's records count up without a gap, whatever became of the requests.
#[test]
fn counters_are_recorded_once_through_kills_and_a_resharding() {
    const COUNTERS: usize = 50;
    let mut cluster = start(2, 6);
    connect(&cluster).call("FEED.CREATE all changes PREFIX n: VALUES");
    let increments: Vec<_> = (0..COUNTERS).map(|number| format!("INCR n:{number}")).collect();
    let increments = increments.join("; ");
    for round in 0..10 {
        let victim = cluster.leaders()[round % 2];
        let mut client = Client::connect(cluster.nodes[(victim + 1) % 6].standalone_address());
        client.call(&increments);
        client.send(&increments);
        cluster.nodes[victim].kill();
        client.read(COUNTERS);
        cluster.nodes[victim].restart();
        cluster.wait_until_healthy();
        if round == 5 {
            run_cli(&cluster, "reshard --to A --count 6000 --yes").success();
        }
    }
    let mut counters = BTreeMap::<String, u64>::new();
    for record in records(&mut connect(&cluster), "changes", 20 * COUNTERS) {
        let counter = counters.entry(record["key"].clone()).or_default();
        *counter += 1;
        assert_eq!(record["value"], counter.to_string(), "{record:?}");
    }
    assert_eq!(counters.into_values().collect::<Vec<_>>(), [20; COUNTERS]);
}
