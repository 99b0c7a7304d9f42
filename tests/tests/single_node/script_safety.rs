//! No script crashes or exhausts a node, either when it first runs or when the log is replayed.

use std::fs;

use quoris_resp::{Reply, encode_command};
use quoris_tests::certificates::Authority;
use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::{seeds, wait};

use super::memory_limits::{
    assert_peak_is_within_limit, cache_arguments, start_on_small_machine, start_with_memory_limit,
};

/// Starts a node whose address space is limited, so that an unbounded allocation aborts it.
fn start_memory_limited_node() -> Node {
    Node::start_with_launcher(&["prlimit", "--as=4000000000"], &["--enable-debug-command", "yes"])
}

fn call(node: &Node, args: &[&str]) -> Reply {
    let reply = RespConnection::connect(node.address()).and_then(|mut conn| conn.call(args));
    reply.unwrap_or_else(|error| panic!("{:.300}: {error}", args.join(" ")))
}

fn eval(node: &Node, script: &str) -> Reply {
    call(node, &["EVAL", script, "0"])
}

#[track_caller]
fn assert_error(reply: &Reply, expected: &str) {
    assert!(reply.as_error().is_some_and(|error| error.contains(expected)), "{reply:?}");
}

#[test]
fn sigterm_during_a_reload_stops_the_node() {
    let mut node = Node::start(&["--busy-reply-threshold", "1"]);
    let mut script = RespConnection::connect(node.address()).expect("failed to connect");
    script
        .send(b"EVAL \"redis.call('SET', 'a', 1) redis.call('FLUSHDB') while true do end\" 0\r\n")
        .expect("failed to send");
    wait::until("the script runs", || {
        query_text(node.address(), "PING").starts_with("BUSY").then_some(())
    });
    assert_eq!(query_text(node.address(), "SCRIPT KILL"), "OK");
    script.reply().expect("the script is answered");
    node.signal("-TERM");
    wait::until("the process exits", || node.has_exited().then_some(()));
}

#[test]
fn reload_survives_files_that_have_become_invalid() {
    let mut node = Node::prepare(&[], &[]);
    let identity = Authority::new("tests").issue("node");
    let files = [
        ("--tls-cert-file", identity.certificate),
        ("--tls-key-file", identity.key),
        ("--aclfile", "user alice on nopass +ping".to_owned()),
        ("--cluster-secret-file", "a-secret-that-is-long-enough-for-a-cluster".to_owned()),
    ];
    let tls_port = free_port();
    let mut flags = format!("--script-time-limit 100 --tls-auth-clients no --tls-port {tls_port}");
    for (flag, contents) in &files {
        let path = node.dir().join(flag);
        fs::write(&path, contents).unwrap();
        flags = format!("{flags} {flag} {}", path.display());
    }
    node.set_arguments(&flags.split(' ').collect::<Vec<_>>());
    node.restart();
    files.iter().for_each(|(flag, _)| fs::remove_file(node.dir().join(flag)).unwrap());

    assert_error(
        &eval(&node, "redis.call('SET', 'k', 1) redis.call('FLUSHDB') while true do end"),
        "script-time-limit",
    );
    wait::until("the node has reloaded", || {
        assert!(!node.has_exited(), "{}", node.log());
        (text(&query(node.address(), "EXISTS k").ok()?) == "0").then_some(())
    });
    assert_eq!(query_text(node.address(), "AUTH alice any"), "OK");
}

/// Scripts that store 100 kB: with a long command, and with a short one that allocates.
const LARGE_WRITES: [&str; 2] = [
    "redis.call('SET', KEYS[1], ('x'):rep(100000)) return KEYS[1]",
    "redis.call('SETRANGE', KEYS[1], 100000, 'x') return KEYS[1]",
];
const PIPELINE_LENGTH: usize = 2000;

/// Pipelines `script` on distinct keys. Returns the number of calls that did not get `-OOM`.
fn pipeline_large_writes(node: &Node, script: &str) -> usize {
    let (digest, mut pipeline) = (text(&call(node, &["SCRIPT", "LOAD", script])), Vec::new());
    for key in 0..PIPELINE_LENGTH {
        let args = ["EVALSHA", &digest, "1", &key.to_string()];
        encode_command(&mut pipeline, args.iter().map(|arg| arg.as_bytes()));
    }
    let mut connection = RespConnection::connect(node.address()).unwrap();
    connection.send(&pipeline).unwrap();
    let succeeds = |key: &usize| {
        let reply = connection.reply().unwrap();
        match reply.as_error() {
            Some(_) => assert_error(&reply, "OOM"),
            None => assert_eq!(text(&reply), key.to_string()),
        }
        reply.as_error().is_none()
    };
    (0..PIPELINE_LENGTH).filter(succeeds).count()
}

fn key_count(node: &Node) -> usize {
    query_text(node.address(), "DBSIZE").parse().unwrap()
}

#[test]
fn pipelined_scripts_stop_at_maxmemory() {
    for script in LARGE_WRITES {
        let node = Node::start(&["--maxmemory", "40mb", "--maxmemory-policy", "noeviction"]);
        let stored = pipeline_large_writes(&node, script);
        // 420 values are 40 MiB, and one entry may exceed the limit.
        assert!((150..=440).contains(&stored), "{stored} values were stored by {script}");
        assert_eq!(key_count(&node), stored);
    }
}

#[test]
fn keys_are_evicted_between_pipelined_scripts() {
    for script in LARGE_WRITES {
        let node = Node::start(&cache_arguments("40mb", "allkeys-lru", &[]));
        assert_eq!(pipeline_large_writes(&node, script), PIPELINE_LENGTH, "{script}");
        // A write waits for the evictions that have been proposed.
        assert_eq!(query_text(node.address(), "SET k v"), "OK");
        let (remaining, evicted) = (key_count(&node), info::<u64>(node.address(), "evicted_keys"));
        assert!((150..=440).contains(&remaining), "{remaining} keys after {evicted:?} evictions");
    }
}

/// Runs `script`, which stores 100 kB, on new keys until it gets `-OOM`.
fn fill_with_script(node: &Node, script: &str, argument: &str) {
    let mut connection = RespConnection::connect(node.address()).unwrap();
    let is_rejected = |key: u32| {
        let reply = connection.call(&["EVAL", script, "1", &key.to_string(), argument]).unwrap();
        reply.as_error().inspect(|_| assert_error(&reply, "OOM")).is_some()
    };
    assert!((0..2500).any(is_rejected), "no call got -OOM: {script}");
}

/// Redis lets this script exceed `maxmemory`, because its first write does not allocate.
const DELETE_THEN_SET: &str = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1])";

#[test]
fn scripts_that_start_with_a_deletion_stop_at_the_hard_limit() {
    let node = Node::start(&["--maxmemory", "20mb", "--appendfsync", "no"]);
    fill_with_script(&node, DELETE_THEN_SET, &"x".repeat(100_000));
    // 545 values are the hard limit of 52 MiB.
    assert!((210..=570).contains(&key_count(&node)), "{} keys", key_count(&node));
    // A rejected script has no effect.
    assert_error(&call(&node, &["EVAL", DELETE_THEN_SET, "1", "0", "new"]), "OOM");
    assert_eq!(query_text(node.address(), "STRLEN 0"), "100000");
    assert_eq!(query_text(node.address(), "FLUSHALL SYNC"), "OK");
    wait::until("scripts write again", || {
        call(&node, &["EVAL", DELETE_THEN_SET, "1", "0", "new"]).is_null().then_some(())
    });
}

#[test]
fn scripts_that_may_exceed_maxmemory_stop_at_the_process_limit() {
    for prefix in ["redis.call('DEL', KEYS[1])", "#!lua flags=allow-oom\n"] {
        for script in LARGE_WRITES {
            let node = start_on_small_machine(&["--appendfsync", "no"]);
            fill_with_script(&node, &format!("{prefix} {script}"), "");
            assert_peak_is_within_limit(&node);
        }
    }
}

#[test]
fn scripts_can_delete_keys_at_the_process_limit() {
    for script in LARGE_WRITES {
        let node = start_on_small_machine(&["--appendfsync", "no"]);
        fill_with_script(&node, script, "");
        assert_eq!(text(&eval(&node, "return redis.call('DEL', '0')")), "1");
    }
}

#[test]
fn pipelined_scripts_may_write_more_than_the_script_memory_limit() {
    let mut node = start_memory_limited_node();
    let script = "redis.call('SET', 'k', ('x'):rep(200000)) redis.call('INCR', 'n') return KEYS[1]";
    assert_eq!(pipeline_large_writes(&node, script), PIPELINE_LENGTH);
    node.kill();
    node.restart();
    assert_eq!(query_text(node.address(), "GET n"), PIPELINE_LENGTH.to_string());
}

/// CVE-2025-46817.
#[test]
fn unpack_rejects_a_range_that_overflows() {
    let mut node = start_memory_limited_node();
    for range in [
        "0, 2147483647",
        "-2, 2147483647",
        "-2147483648, 0",
        "'0', '2147483647'",
        "2147483648, 5",
        "0.5, 6442450943",
    ] {
        let script = format!("redis.call('INCR', 'runs') return unpack({{}}, {range})");
        assert_error(&eval(&node, &script), "too many results to unpack");
    }
    node.kill();
    node.restart();
    assert_eq!(query_text(node.address(), "GET runs"), "6");
}

#[test]
fn library_functions_do_not_allocate_without_bound() {
    const SETUP: &str = "local s, t = ('x'):rep(1e7), {} for i = 1, 1000 do t[i] = s end ";
    // A script may use a tenth of the free memory, and takes seconds to fill a larger limit.
    let node = start_with_memory_limit(1000, &[]);
    assert_eq!(query_text(node.address(), "CONFIG SET script-time-limit 0"), "OK");
    for script in [
        "return string.gsub(('x'):rep(1e6), '.+', ('%0'):rep(1e5))".to_owned(),
        format!("{SETUP} return struct.pack(('s'):rep(1000), unpack(t))"),
        format!("{SETUP} return cmsgpack.pack(unpack(t))"),
    ] {
        assert_error(&eval(&node, &script), "more memory than a script may have");
    }
    assert!(eval(&node, &format!("{SETUP} redis.log(redis.LOG_NOTICE, unpack(t))")).is_null());
    let library = "#!lua name=large\n\
        local text = 'x' for i = 1, 23 do text = text .. text end \
        for i = 1, 1000 do redis.register_function{\
        function_name = 'f' .. i, callback = function() end, description = text} end";
    assert_error(
        &call(&node, &["FUNCTION", "LOAD", library]),
        "more memory than a script may have",
    );
}

/// Lua allocates this error message outside any protected call.
#[test]
fn nested_coroutines_overflow_the_c_stack_with_no_memory_left() {
    let script = "
        local kept, count, threads = {}, 0, {}
        for i = 1, 5000 do kept[i] = false end
        for i = 1, 250 do
            threads[i] = coroutine.create(function()
                pcall(pcall, pcall, coroutine.yield)
                coroutine.yield()
                coroutine.resume(threads[i + 1])
            end)
            coroutine.resume(threads[i])
        end
        local pieces = {}
        for i = 0, 26 do pieces[i] = i == 0 and 'x' or pieces[i - 1] .. pieces[i - 1] end
        local function keep(piece) kept[count + 1] = piece .. (count + 0.5) count = count + 1 end
        for i = 26, 0, -1 do while count < 4999 and pcall(keep, pieces[i]) do end end
        coroutine.resume(threads[1])
        return 1";
    let node = start_memory_limited_node();
    eval(&node, script);
    assert_eq!(query_text(node.address(), "PING"), "PONG");
}

#[test]
fn every_reply_type_converts_to_a_lua_value() {
    let node = start_memory_limited_node();
    assert_eq!(query_text(node.address(), "DEBUG SET-DISABLE-DENY-SCRIPTS 1"), "OK");
    let sample = |protocol: u8, kind: &str| {
        eval(
            &node,
            &format!("redis.setresp({protocol}) return redis.call('DEBUG', 'PROTOCOL', '{kind}')"),
        )
    };
    assert_eq!(text(&sample(3, "attrib")), "Some real reply following the attribute");
    for kind in
        "string integer double bignum null array set map push verbatim true false".split(' ')
    {
        sample(2, kind);
        sample(3, kind);
    }
    // Commands that are normally refused to scripts can send several replies.
    for command in ["'SUBSCRIBE', 'a', 'b'", "'MONITOR'", "'MULTI'"] {
        eval(&node, &format!("redis.setresp(3) return redis.pcall({command})"));
    }
    assert_eq!(query_text(node.address(), "PING"), "PONG");
}

/// Calls every function that scripts can reach with random boundary arguments. `SEEDS` sets the
/// number of rounds.
#[test]
fn library_functions_survive_boundary_arguments() {
    const NAMES: &str = "
        local names = {}
        for name, value in pairs(_G) do
            if type(value) == 'function' then names[#names + 1] = name end
            if type(value) == 'table' and name ~= '_G' and name ~= 'server' then
                for field, member in pairs(value) do
                    if type(member) == 'function' then names[#names + 1] = name .. '.' .. field end
                end
            end
        end
        return names";
    const VALUES: &str = r"0, 1, -1, 0.5, 2^31 - 1, 2^31, -2^31, 2^32, 2^63, -2^63, 1e300, 1/0, 0/0,
        '', 'a', '2147483647', '\0', '%', '%0', '[', '(', '%b', '%99.99f', 'c0', 'i0', '!64i32', '\221',
        '[[', {}, {1, 2, 3}, {[2^31] = 1}, {{}}, true, cjson.null, type, function() end";
    let node = start_memory_limited_node();
    let names = eval(&node, NAMES);
    let names: Vec<String> =
        names.as_slice().expect("the value is an array").iter().map(text).collect();
    assert!(names.len() > 100, "{names:?}");
    assert_eq!(query_text(node.address(), "CONFIG SET script-time-limit 200"), "OK");
    for seed in seeds::range(1, 1) {
        // `insert` and `rep` do work in proportion to a numeric argument; other tests cover them.
        for name in names.iter().filter(|name| !["table.insert", "string.rep"].contains(&&***name))
        {
            let script = format!(
                "math.randomseed({seed}) for round = 1, 1000 do
                    local values = {{{VALUES}}}
                    local function any() return values[math.random(#values)] end
                    local first = round % 2 == 0 and {{1, 2, 3}} or any()
                    pcall(function() {name}(unpack({{first, any(), any(), any()}}, 1, round % 5)) end)
                end"
            );
            eval(&node, &script);
        }
    }
}

#[test]
fn undone_transaction_publishes_and_caches_nothing() {
    let node = Node::start(&["--script-time-limit", "2000"]);
    let [mut subscriber, mut client] =
        [(); 2].map(|()| RespConnection::connect(node.address()).unwrap());
    subscriber.call(&["SUBSCRIBE", "news"]).unwrap();
    let endless = ["EVAL", "redis.call('INCR', 'n') while true do end", "0"];
    for request in [
        &["MULTI"][..],
        &["EVAL", "return 1", "0"],
        &["PUBLISH", "news", "undone"],
        &endless,
        &["EXEC"],
    ] {
        client.call(request).unwrap();
    }
    assert!(client.call(&["GET", "n"]).unwrap().is_null());
    assert!(query_text(node.address(), "INFO memory").contains("number_of_cached_scripts:0"));
    let next = format!("{:?}", subscriber.call(&["PING"]).unwrap());
    assert_eq!(next, format!("{:?}", subscriber.call(&["PING"]).unwrap()), "a message came first");
}
