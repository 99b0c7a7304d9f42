//! No request ends a shard.

use quoris_tests::proxy::MUTE;

use super::Shard;

#[test]
fn reads_that_followers_cannot_or_should_not_run_are_not_logged() {
    let mut shard = Shard::start(&[]);
    let mut client = shard.connect();
    for read in ["KEYS unlogged*", "SCAN 0 MATCH unlogged*", "MEMORY USAGE unlogged"] {
        assert_eq!(client.call("SET k v"), "OK");
        let reply = client.call(read);
        assert_eq!(client.call(&format!("SET k v; {read}; SET k v")), format!("OK; {reply}; OK"));
        assert_eq!(
            client.call(&format!("SET k v; MULTI; {read}; EXEC; SET k v")),
            format!("OK; OK; QUEUED; [{reply}]; OK")
        );
        assert_eq!(
            client.call(&format!("MULTI; SET k v; {read}; EXEC")),
            format!("OK; QUEUED; QUEUED; [OK {reply}]")
        );
        assert_eq!(client.call("SET k v; GET named-key; SET k v"), "OK; nil; OK");
    }
    let leader = &mut shard.cluster.nodes[shard.leader];
    leader.terminate().expect("the node stops");
    let segments = std::fs::read_dir(leader.data_dir().join("aof")).expect("the log exists");
    let log: Vec<_> = segments.flatten().flat_map(|file| std::fs::read(file.path())).collect();
    let is_logged = |text| log.iter().any(|bytes| String::from_utf8_lossy(bytes).contains(text));
    assert!(is_logged("named-key") && !is_logged("unlogged"));
    assert_eq!(client.call("GET k"), "v");
}

#[test]
fn reply_to_an_unlogged_read_in_a_transaction_survives_a_failover() {
    let mut shard = Shard::start(&[]);
    let mut client = shard.connect();
    client.send(&format!("MULTI; INCR n; KEYS *; MEMORY USAGE {MUTE}; EXEC"));
    shard.connect_to_leader().wait_for("GET n", "1");
    shard.kill_leader();
    assert_eq!(client.read(5), "OK; QUEUED; QUEUED; QUEUED; [1 [n] nil]");
    shard.assert_one_request_recovered();
}
