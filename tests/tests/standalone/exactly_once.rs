//! Each test covers one way in which a failure could lose or repeat a command.
//!
//! A request that contains [`MUTE`] is executed, but the leader's response never reaches the gateway.

use quoris_tests::client::info;
use quoris_tests::proxy::MUTE;
use quoris_tests::wait;

use super::Shard;

/// Sends `commands` through the follower, and kills the leader once `probe` returns `expected` there.
/// Returns the replies, which must have come from the session table.
fn replies_after_failover(
    shard: &mut Shard,
    commands: &str,
    (probe, expected): (&str, &str),
) -> String {
    let (mut client, commands) = (shard.connect(), commands.replace("KEY", MUTE));
    client.send(&commands);
    shard.connect_to_leader().wait_for(&probe.replace("KEY", MUTE), expected);
    shard.kill_leader();
    let replies = client.read(commands.split("; ").count());
    shard.assert_one_request_recovered();
    replies
}

fn read_back(shard: &Shard, command: &str) -> String {
    shard.connect().call(&format!("{command} {MUTE}"))
}

#[test]
fn reads_between_writes_keep_their_replies() {
    let shard = &mut Shard::start(&[]);
    let commands = "INCR KEY; GET KEY; INCRBY KEY 10; STRLEN other; GET other";
    assert_eq!(replies_after_failover(shard, commands, ("GET KEY", "11")), "1; 1; 11; 0; nil");
    assert_eq!(read_back(shard, "GET"), "11");
}

#[test]
fn stored_replies_use_the_protocol_and_database_of_the_client() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    client.call("HELLO 3; SELECT 2; HSET hash f v");
    client.send(&format!("INCR {MUTE}; HGETALL hash; INCR {MUTE}"));
    shard.connect_to_leader().wait_for(&format!("SELECT 2; GET {MUTE}"), "OK; 2");
    shard.kill_leader();
    assert_eq!(client.read(3), "1; {f v}; 2");
    shard.assert_one_request_recovered();
}

#[test]
fn script_is_not_run_again() {
    let shard = &mut Shard::start(&[]);
    let commands = "EVAL \"return {redis.call('INCR', ARGV[1]), 'a'}\" 0 KEY; GET KEY; INCR KEY";
    assert_eq!(replies_after_failover(shard, commands, ("GET KEY", "2")), "[1 a]; 1; 2");
    assert_eq!(read_back(shard, "GET"), "2");
}

#[test]
fn committed_transaction_is_not_reported_as_aborted() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    assert_eq!(client.call("WATCH watched"), "OK");
    client.send(&format!("MULTI; INCR {MUTE}; ECHO local; SELECT 1; INCR b; GET b; EXEC"));
    shard.connect_to_leader().wait_for(&format!("GET {MUTE}"), "1");
    shard.kill_leader();
    assert_eq!(client.read(7), "OK; QUEUED; QUEUED; QUEUED; QUEUED; QUEUED; [1 local OK 1 1]");
    assert_eq!(client.call("GET b"), "1");
    shard.assert_one_request_recovered();
}

#[test]
fn election_aborts_watch() {
    let shard = &mut Shard::start(&[]);
    let (mut first, mut second) = (shard.connect(), shard.connect());
    assert_eq!([first.call("WATCH a"), second.call("WATCH a")], ["OK", "OK"]);
    shard.kill_leader();
    assert_eq!(second.call("WATCH b"), "OK");
    for client in [&mut first, &mut second] {
        assert_eq!(client.call("MULTI; INCR c; EXEC"), "OK; QUEUED; nil");
    }
    assert_eq!(first.call("WATCH a; MULTI; INCR c; EXEC"), "OK; OK; QUEUED; [1]");
}

#[test]
fn element_popped_for_a_blocked_client_is_delivered_after_its_timeout() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    let id = client.call("CLIENT ID");
    client.send(&format!("BRPOP {MUTE} 0"));
    let leader = shard.cluster.nodes[shard.leader].address();
    wait::until("it blocks", || (info(leader, "total_blocking_keys") == Some(1)).then_some(()));
    assert_eq!(shard.connect_to_leader().call(&format!("LPUSH {MUTE} job second")), "2");
    shard.kill_leader();
    assert_eq!(shard.connect().call(&format!("CLIENT UNBLOCK {id} TIMEOUT")), "1");
    assert_eq!(client.read(1), format!("[{MUTE} job]"));
    shard.assert_one_request_recovered();
    assert_eq!(read_back(shard, "LLEN"), "1");
}

#[test]
fn blocked_commands_survive_a_failover() {
    let shard = &mut Shard::start(&[]);
    let (mut pop, mut read) = (shard.connect(), shard.connect());
    assert_eq!(pop.call("XADD stream 1-1 old entry"), "1-1");
    pop.send("BRPOP list 0");
    read.send("XREAD BLOCK 0 STREAMS stream $");
    shard.wait_for_field("blocked_clients", 2);
    // The entry is added before the read is sent again, so `$` must have been resolved already.
    shard.cluster.nodes[shard.gateway].signal("-STOP");
    shard.proxies[shard.leader].set_blocked(true);
    assert_eq!(shard.connect_to_leader().call("XADD stream 2-1 new entry"), "2-1");
    shard.kill_leader();
    shard.cluster.nodes[shard.gateway].signal("-CONT");
    assert_eq!(read.read(1), "[[stream [[2-1 [new entry]]]]]");
    assert_eq!(shard.connect().call("LPUSH list job"), "1");
    assert_eq!(pop.read(1), "[list job]");
}

#[test]
fn broken_stream_to_the_same_leader_repeats_nothing() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    client.send(&format!("INCR {MUTE}"));
    shard.connect_to_leader().wait_for(&format!("GET {MUTE}"), "1");
    shard.proxies[shard.leader].set_blocked(true);
    shard.proxies[shard.leader].set_blocked(false);
    assert_eq!(client.read(1), "1");
    shard.assert_one_request_recovered();
    assert_eq!(shard.connect_to_leader().call(&format!("GET {MUTE}")), "1");
}

#[test]
fn oversized_reply_is_reported_as_lost_and_not_repeated() {
    let shard = &mut Shard::start(&[]);
    assert_eq!(shard.connect().call("SETRANGE large 9000000 x"), "9000001");
    let replies = replies_after_failover(shard, "INCR KEY; GETDEL large", ("EXISTS large", "0"));
    let lost = "ERR the command was executed, but its reply was lost";
    assert!(replies.split("; ").all(|reply| reply.starts_with(lost)), "{replies}");
    assert_eq!(read_back(shard, "GET"), "1");
}

#[test]
fn stored_replies_are_released_while_another_client_blocks() {
    let shard = Shard::start(&[]);
    let (mut blocked, mut client) = (shard.connect(), shard.connect());
    blocked.send("BRPOP empty 0");
    shard.wait_for_field("blocked_clients", 1);
    client.call("SETRANGE large 100000 x; GETDEL large");
    // `INFO` waits until the follower has applied that write.
    client.call("INFO server");
    shard.wait_for_field("quoris_forwarding_stored_bytes", 0);
}

#[test]
fn expired_session_closes_the_clients_with_writes_in_doubt() {
    let shard = &mut Shard::start(&[]);
    let (mut writer, mut idle) = (shard.connect(), shard.connect());
    writer.send(&format!("INCR {MUTE}"));
    let mut leader = shard.connect_to_leader();
    leader.wait_for(&format!("GET {MUTE}"), "1");
    shard.cluster.nodes[shard.gateway].signal("-STOP");
    shard.proxies[shard.leader].set_blocked(true);
    shard.proxies[shard.leader].set_blocked(false);
    assert_eq!(leader.call("CONFIG SET standalone-timeout 100"), "OK");
    let address = shard.cluster.nodes[shard.leader].address();
    wait::until("the session has expired", || {
        (info(address, "quoris_forwarding_sessions") == Some(2)).then_some(())
    });
    shard.cluster.nodes[shard.gateway].signal("-CONT");
    writer.assert_closed();
    assert_eq!(idle.call("INCR other"), "1");
    assert_eq!(leader.call(&format!("GET {MUTE}")), "1");
}

#[test]
fn failover_invalidates_client_caches() {
    let shard = &mut Shard::start(&[]);
    let mut client = shard.connect();
    client.call("HELLO 3; CLIENT TRACKING ON; GET cached");
    shard.kill_leader();
    // Once when the stream ends, and once when the next has been opened.
    assert_eq!(client.read(2), "[invalidate nil]; [invalidate nil]");
    assert_eq!(client.call("GET cached"), "nil");
    assert_eq!(shard.connect().call("SET cached 1"), "OK");
    assert_eq!(client.read(1), "[invalidate [cached]]");
}

#[test]
fn messages_of_scripts_and_transactions_come_from_the_log() {
    let shard = &mut Shard::start(&[]);
    let mut subscriber = shard.connect();
    subscriber.call("SUBSCRIBE news");
    let mut publisher = shard.connect_to(shard.leader);
    publisher.wait_for("PUBSUB NUMSUB news", "[news 1]");
    shard.connect_to_leader().call("PUBLISH news plain");
    assert_eq!(subscriber.read(1), "[message news plain]");
    publisher.call("EVAL \"redis.call('PUBLISH', 'news', 'script')\" 0");
    publisher.call("MULTI; SET a 1; PUBLISH news transaction; EXEC");
    shard.kill_leader();
    assert_eq!(subscriber.read(2), "[message news script]; [message news transaction]");
    assert_eq!(
        shard.connect().call("MULTI; SET a 2; PUBLISH news last; EXEC"),
        "OK; QUEUED; QUEUED; [OK 1]"
    );
    assert_eq!(subscriber.read(1), "[message news last]");
}

#[test]
fn subscriber_is_disconnected_if_its_node_skips_log_entries() {
    let shard = &mut Shard::start(&["--repl-backlog-size", "0", "--aof-segment-size", "16kb"]);
    let mut subscriber = shard.connect();
    subscriber.call("SUBSCRIBE news");
    shard.cluster.nodes[shard.gateway].signal("-STOP");
    shard.proxies[shard.gateway].set_blocked(true);
    let mut leader = shard.connect_to_leader();
    let address = shard.cluster.nodes[shard.leader].address();
    let missed = info::<u64>(address, "quoris_last_index").expect("the field exists") + 10;
    wait::until("the leader has purged entries that the follower lacks", || {
        leader.call(&format!("SET filler {}; SAVE", "x".repeat(20_000)));
        (info(address, "repl_backlog_first_byte_offset") > Some(missed)).then_some(())
    });
    shard.proxies[shard.gateway].set_blocked(false);
    shard.cluster.nodes[shard.gateway].signal("-CONT");
    subscriber.assert_closed();
}

#[test]
fn killed_script_is_not_sent_to_the_next_leader() {
    let shard = Shard::start(&["--busy-reply-threshold", "50", "--script-time-limit", "0"]);
    let (mut client, mut other) = (shard.connect(), shard.connect());
    client.send("INCR a; EVAL \"redis.call('SET', 'lost', 1) redis.call('FLUSHDB') while true do end\" 0; INCR a");
    other.wait_for("SCRIPT KILL", "OK");
    let replies = client.read(3);
    assert!(replies.starts_with("1; ERR Script killed") && replies.ends_with("; 2"), "{replies}");
    assert_eq!(client.call("EXISTS lost"), "0");
}
