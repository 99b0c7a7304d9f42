//! Long-running scripts: `-BUSY` replies, `SCRIPT KILL`, and isolation from concurrent
//! writes.

use std::rc::Rc;

use quoris_commands::Server;
use quoris_gateway::session::ConnectionState;

use crate::support::{Client, wait_until_parked, with_node};

const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";
const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL... script: \
    694a5fe1ddb97a4c6a1bf299d9537c7d3d0f84e7, on @user_script:1.\r\n";
const INFINITE_LOOP: &[u8] = b"EVAL_RO \"while true do end\" 0\r\n";
const NOT_BUSY: &str = "-NOTBUSY No scripts in execution right now.\r\n";
/// Other clients wait indefinitely instead of receiving `-BUSY`.
const NEVER_BUSY: &[&str] = &["--busy-reply-threshold", "0"];
/// Other clients receive `-BUSY` after 1 ms.
const QUICKLY_BUSY: &[&str] = &["--busy-reply-threshold", "1"];

/// Sends `script` on a new connection and waits until it is running.
async fn start_script(server: &Rc<Server>, script: &[u8]) -> Client {
    let mut client = Client::connect(server).await;
    client.send(script).await;
    wait_for_script(server, true).await;
    client
}

/// Waits until `is_running_script` equals `expected`.
async fn wait_for_script(server: &Server, expected: bool) {
    while server.gateway.service.is_running_script() != expected {
        tokio::task::yield_now().await;
    }
}

#[test]
fn client_that_closes_during_its_read_only_script_pops_nothing() {
    with_node(QUICKLY_BUSY, |server| async move {
        let mut other = Client::connect(&server).await;
        other.assert_reply("RPUSH queue job", ":1\r\n").await;
        let requests = [INFINITE_LOOP, b"BLPOP queue 0\r\n"].concat();
        let mut worker = start_script(&server, &requests).await;
        tokio::time::sleep(server.gateway.cluster.peers.timing().election_max).await;
        worker.shutdown_write().await;
        other.assert_reply("PING", BUSY).await;
        other.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        worker.expect(KILLED).await;
        assert!(worker.read_to_end().await.starts_with("-TRYAGAIN "));
        other.assert_reply("LLEN queue", ":1\r\n").await;
    });
}

#[test]
fn clients_get_busy_until_script_is_killed() {
    with_node(QUICKLY_BUSY, |server| async move {
        let mut other = Client::connect(&server).await;
        other.assert_reply("SET a 1", "+OK\r\n").await;
        other.assert_reply("SCRIPT KILL", NOT_BUSY).await;
        let mut client = start_script(&server, INFINITE_LOOP).await;
        for line in ["GET a", "SET a 2", "PING", "EVAL_RO \"return 1\" 0", "SHUTDOWN"] {
            other.assert_reply(line, BUSY).await;
        }
        other.assert_reply("GET", "-ERR wrong number of arguments for 'get' command\r\n").await;
        other.assert_reply("WATCH a", "+OK\r\n").await;
        other.assert_reply("MULTI", "+OK\r\n").await;
        other.assert_reply("GET a", BUSY).await;
        let aborted = format!("-EXECABORT Transaction discarded because of: {}", &BUSY[1..]);
        other.assert_reply("EXEC", &aborted).await;
        other.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        client.expect(KILLED).await;
        other.assert_reply("SCRIPT KILL", NOT_BUSY).await;
        other.assert_reply("GET a", "$1\r\n1\r\n").await;
        client
            .assert_reply("EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 a", "$1\r\n1\r\n")
            .await;
    });
}

#[test]
fn clients_wait_below_busy_threshold() {
    with_node(NEVER_BUSY, |server| async move {
        let (mut writer, mut reader) =
            (Client::connect(&server).await, Client::connect(&server).await);
        let mut client = start_script(&server, INFINITE_LOOP).await;
        writer.send(b"SET a 1\r\nGET a\r\n").await;
        reader.send(b"MULTI\r\nECHO x\r\nEXEC\r\n").await;
        reader.expect("+OK\r\n").await;
        let mut killer = Client::connect(&server).await;
        killer.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        client.expect(KILLED).await;
        writer.expect("+OK\r\n$1\r\n1\r\n").await;
        reader.expect("+QUEUED\r\n*1\r\n$1\r\nx\r\n").await;
    });
}

#[test]
fn script_cannot_catch_kill() {
    with_node(NEVER_BUSY, |server| async move {
        for script in [
            "while true do pcall(function() while true do end end) end",
            "while true do coroutine.wrap(function() while true do end end)() end",
            "local t = setmetatable({}, {__index = function() while true do end end}) return t.x",
            "table.sort({1, 2, 3}, function() while true do end end)",
            "string.gsub('aaa', 'a', function() while true do end end)",
            "xpcall(function() error('x') end, function() while true do end end)",
        ] {
            let request = format!("EVAL_RO \"{script}\" 0\r\n");
            let mut client = start_script(&server, request.as_bytes()).await;
            let mut killer = Client::connect(&server).await;
            killer.assert_reply("SCRIPT KILL", "+OK\r\n").await;
            let reply = client.read_line().await;
            assert!(reply.starts_with("-ERR Script killed by user"), "{script}: {reply}");
            assert!(reply.ends_with("on @user_script:1."), "{script}: {reply}");
            killer.assert_reply("EVAL_RO \"return 1\" 0", ":1\r\n").await;
        }
    });
}

#[test]
fn long_script_reads_consistent_state() {
    with_node(NEVER_BUSY, |server| async move {
        let mut writer = Client::connect(&server).await;
        writer.assert_reply("SET n 0", "+OK\r\n").await;
        let script = "local n = redis.call('GET', 'n') \
            for i = 1, 20000000 do end \
            return {n == redis.call('GET', 'n'), redis.call('EXISTS', 'short')}";
        let request = format!("EVAL_RO \"{script}\" 0\r\n");
        // Some writes are still being committed when the script starts.
        let increments = "INCR n\r\n".repeat(1000);
        writer.send(format!("SET short 1 PX 1\r\n{increments}").as_bytes()).await;
        let mut client = start_script(&server, request.as_bytes()).await;
        writer.send(b"GET n\r\n").await;
        let reply = client.read_line().await;
        assert_eq!(reply, "*2");
        client.expect(":1\r\n").await;
        writer.expect("+OK\r\n").await;
        for n in 1..=1000 {
            writer.expect(&format!(":{n}\r\n")).await;
        }
        writer.expect("$4\r\n1000\r\n").await;
    });
}

#[test]
fn disconnect_kills_running_script() {
    with_node(NEVER_BUSY, |server| async move {
        let client = start_script(&server, INFINITE_LOOP).await;
        let mut other = Client::connect(&server).await;
        other.send(b"SET a 1\r\n").await;
        drop(client);
        other.expect("+OK\r\n").await;
        wait_for_script(&server, false).await;
    });
}

#[test]
fn client_that_disconnects_during_its_first_blocking_attempt_pops_nothing() {
    with_node(NEVER_BUSY, |server| async move {
        let mut clients = Vec::new();
        for _ in 0..4 {
            let mut client = Client::connect(&server).await;
            client.assert_reply("PING", "+PONG\r\n").await;
            clients.push(client);
        }
        let [mut consumer, mut producer, mut reader, mut operator] =
            clients.try_into().ok().expect("there are four clients");
        // The node reads these together, and the script keeps it from applying their entry. The
        // pop is part of it because it follows a write.
        consumer.send(b"DEL queue\r\nBLPOP queue 0\r\n").await;
        producer.send(b"RPUSH queue job\r\n").await;
        reader.send(INFINITE_LOOP).await;
        wait_for_script(&server, true).await;
        wait_until_parked(&server, |state| state == ConnectionState::FirstAttempt, 1).await;
        wait_until_parked(&server, |state| state == ConnectionState::Batch, 1).await;
        drop(consumer);
        // Each round trip lets the node poll all of its sockets.
        for _ in 0..20 {
            operator.assert_reply("UNWATCH", "+OK\r\n").await;
        }
        operator.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        producer.expect(":1\r\n").await;
        producer.assert_reply("RPUSH queue other", ":2\r\n").await;
    });
}

#[test]
fn pipeline_continues_after_killed_script() {
    with_node(NEVER_BUSY, |server| async move {
        let pipeline =
            [&b"SET a 1\r\n"[..], INFINITE_LOOP, b"CLIENT REPLY SKIP\r\nPING\r\nGET a\r\n"];
        let mut client = start_script(&server, &pipeline.concat()).await;
        let mut killer = Client::connect(&server).await;
        killer.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        // The write shares its commit with the script.
        client.expect("+OK\r\n").await;
        client.expect(KILLED).await;
        client.expect("$1\r\n1\r\n").await;
    });
}

#[test]
fn shutdown_nosave_interrupts_script() {
    with_node(NEVER_BUSY, |server| async move {
        let client = start_script(&server, INFINITE_LOOP).await;
        let mut other = Client::connect(&server).await;
        other.send(b"SHUTDOWN NOSAVE\r\n").await;
        assert_eq!(other.read_to_end().await, "");
        client.read_to_end().await;
    });
}

#[test]
fn time_limit_ends_scripts_in_and_outside_transactions() {
    with_node(&["--script-time-limit", "10"], |server| async move {
        let mut client = Client::connect(&server).await;
        let error = "-ERR Script killed because it exceeded script-time-limit\r\n";
        for command in ["EVAL", "EVAL_RO"] {
            let script = format!("{command} \"while true do end\" 0");
            client.assert_reply(&script, error).await;
            client.send(format!("MULTI\r\n{script}\r\nECHO after\r\n").as_bytes()).await;
            let replies = format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n{error}$5\r\nafter\r\n");
            client.assert_reply("EXEC", &replies).await;
        }
    });
}

#[test]
fn killing_a_script_that_has_not_written_keeps_the_rest_of_its_batch() {
    with_node(NEVER_BUSY, |server| async move {
        let pipeline = "SET a 1\r\nEVAL \"while #redis.call('KEYS', 'job:*') == 0 do end\" 0\r\n\
            EVAL \"return redis.call('INCR', 'a')\" 0\r\n";
        let mut client = start_script(&server, pipeline.as_bytes()).await;
        let mut killer = Client::connect(&server).await;
        // The batch can also yield between two scripts.
        loop {
            killer.send(b"SCRIPT KILL\r\n").await;
            if killer.read_line().await == "+OK" {
                break;
            }
        }
        client.expect("+OK\r\n").await;
        let reply = client.read_line().await;
        assert!(reply.starts_with("-ERR Script killed by user"), "{reply}");
        client.expect(":2\r\n").await;
        killer.assert_reply("GET a", "$1\r\n2\r\n").await;
    });
}

#[test]
fn script_sees_node_state_and_subscribers_after_a_write() {
    with_node(&[], |server| async move {
        let (mut client, mut subscriber) =
            (Client::connect(&server).await, Client::connect(&server).await);
        subscriber
            .assert_reply("SUBSCRIBE news", "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
            .await;
        let script = "redis.call('SET', 'a', 1) return {redis.call('PUBLISH', 'news', 'x'), \
            redis.call('PUBSUB', 'NUMSUB', 'news')[2], redis.call('INFO', 'keyspace'):match('keys=%d')}";
        client
            .assert_reply(&format!("EVAL \"{script}\" 0"), "*3\r\n:1\r\n:1\r\n$6\r\nkeys=1\r\n")
            .await;
        subscriber.expect("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n").await;
    });
}

#[test]
fn messages_of_scripts_and_transactions_arrive_in_order() {
    with_node(&[], |server| async move {
        let (mut client, mut subscriber) =
            (Client::connect(&server).await, Client::connect(&server).await);
        subscriber.assert_reply("SUBSCRIBE c", "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n").await;
        let script = "EVAL \"return redis.call('PUBLISH', 'c', ARGV[1])\" 0";
        let requests =
            format!("{script} 1\r\nMULTI\r\nPUBLISH c 2\r\n{script} 3\r\nPUBLISH c 4\r\nEXEC\r\n");
        client.send(requests.as_bytes()).await;
        for number in 1..=4 {
            subscriber
                .expect(&format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n{number}\r\n"))
                .await;
        }
    });
}

#[test]
fn script_that_only_reads_needs_no_log_entry() {
    with_node(&[], |server| async move {
        let mut client = Client::connect(&server).await;
        let script = "EVAL \"return redis.call('EXISTS', 'a')\" 0";
        client.assert_reply(script, ":0\r\n").await;
        client.assert_reply("SET a 1", "+OK\r\n").await;
        let entries = server.shard.stats().entries_proposed.get();
        client.assert_reply(script, ":1\r\n").await;
        assert_eq!(server.shard.stats().entries_proposed.get(), entries);
    });
}

#[test]
fn read_only_function_can_be_inspected_and_killed() {
    with_node(QUICKLY_BUSY, |server| async move {
        let mut other = Client::connect(&server).await;
        let library = "#!lua name=lib\\nredis.register_function{function_name='endless', \
            callback=function() while true do end end, flags={'no-writes'}}";
        other.assert_reply(&format!("FUNCTION LOAD \"{library}\""), "$3\r\nlib\r\n").await;
        let mut client = start_script(&server, b"FCALL_RO endless 0\r\n").await;
        let busy = BUSY.replace("SCRIPT KILL", "FUNCTION KILL");
        other.assert_reply("FUNCTION LIST", &busy).await;
        other.assert_reply("SCRIPT KILL", &busy).await;
        let command = "$7\r\ncommand\r\n*3\r\n$8\r\nFCALL_RO\r\n$7\r\nendless\r\n$1\r\n0\r\n";
        let running = "*4\r\n$14\r\nrunning_script\r\n*6\r\n$4\r\nname\r\n$7\r\nendless\r\n";
        let expected = format!("{running}{command}$11\r\nduration_ms\r\n");
        other.assert_reply("FUNCTION STATS", &expected).await;
        assert!(other.read_line().await.starts_with(':'));
        let engines = "*4\r\n$15\r\nlibraries_count\r\n:1\r\n$15\r\nfunctions_count\r\n:1\r\n";
        let engines = format!("$7\r\nengines\r\n*2\r\n$3\r\nLUA\r\n{engines}");
        other.expect(&engines).await;
        other.assert_reply("FUNCTION KILL", "+OK\r\n").await;
        client
            .expect(
                "-ERR Script killed by user with FUNCTION KILL... script: endless, \
                on @user_function:2.\r\n",
            )
            .await;
        other.assert_reply("FUNCTION KILL", NOT_BUSY).await;
        other
            .assert_reply(
                "FUNCTION STATS",
                &format!("*4\r\n$14\r\nrunning_script\r\n$-1\r\n{engines}"),
            )
            .await;
        let mut eval = start_script(&server, INFINITE_LOOP).await;
        other.assert_reply("FUNCTION STATS", BUSY).await;
        other.assert_reply("FUNCTION KILL", BUSY).await;
        other.assert_reply("SCRIPT KILL", "+OK\r\n").await;
        eval.expect(KILLED).await;
    });
}

#[test]
fn no_writes_flag_makes_any_call_killable() {
    with_node(NEVER_BUSY, |server| async move {
        let mut other = Client::connect(&server).await;
        let script = "#!lua flags=no-writes\\nif #ARGV == 0 then while true do end end \
            return redis.call('INCR', 'a')";
        let read_only_error = "-ERR Write commands are not allowed from read-only scripts. script: \
            5dafab82ab439233319cb86eb0934cdede1c58f9, on @user_script:2.\r\n";
        let sha = "5dafab82ab439233319cb86eb0934cdede1c58f9";
        let library = "#!lua name=lib\\nredis.register_function{function_name='endless', \
            callback=function() while true do end end, flags={'no-writes'}}";
        other.assert_reply(&format!("FUNCTION LOAD \"{library}\""), "$3\r\nlib\r\n").await;
        other.assert_reply(&format!("EVAL \"{script}\" 0 x"), read_only_error).await;
        other.assert_reply(&format!("SCRIPT EXISTS {sha}"), "*1\r\n:1\r\n").await;
        for call in [format!("EVAL \"{script}\" 0\r\n"), format!("EVALSHA {sha} 0\r\n")] {
            let mut client = start_script(&server, call.as_bytes()).await;
            other.assert_reply("SCRIPT KILL", "+OK\r\n").await;
            let reply = client.read_line().await;
            assert!(reply.starts_with("-ERR Script killed by user with SCRIPT KILL"), "{reply}");
        }
        let mut client = start_script(&server, b"FCALL endless 0\r\n").await;
        other.assert_reply("FUNCTION KILL", "+OK\r\n").await;
        let reply = client.read_line().await;
        assert!(reply.starts_with("-ERR Script killed by user with FUNCTION KILL"), "{reply}");
        other.assert_reply("GET a", "$-1\r\n").await;
    });
}
