//! A new node imports the RDB or AOF files of a Redis server.

use std::fs;
use std::path::PathBuf;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;

const WRITES: [&[&str]; 12] = [
    &["SET", "text", "a\0b"],
    &["SET", "number", "42", "EX", "100000"],
    &["RPUSH", "list", "a", "b", "c"],
    &["HSET", "hash", "field", "value", "other", "1"],
    &["SADD", "numbers", "1", "2", "3"],
    &["SADD", "words", "x"],
    &["ZADD", "sorted", "2.5", "b", "1", "a"],
    &["XADD", "stream", "1-1", "field", "value"],
    &["XGROUP", "CREATE", "stream", "group", "0"],
    &[
        "FUNCTION",
        "LOAD",
        "#!lua name=lib\nredis.register_function('one', function() return 1 end)",
    ],
    &["SELECT", "3"],
    &["SET", "elsewhere", "1"],
];

const READS: [&[&str]; 12] = [
    &["DBSIZE"],
    &["GET", "elsewhere"],
    &["SELECT", "0"],
    &["DBSIZE"],
    &["GET", "text"],
    &["LRANGE", "list", "0", "-1"],
    &["HGETALL", "hash"],
    &["SMEMBERS", "numbers"],
    &["ZRANGE", "sorted", "0", "-1", "WITHSCORES"],
    &["XRANGE", "stream", "-", "+"],
    &["XINFO", "GROUPS", "stream"],
    &["FCALL", "one", "0"],
];

fn call_all(conn: &mut RespConnection, commands: &[&[&str]]) -> Vec<Reply> {
    let replies = commands.iter().map(|args| conn.call(args).expect("the server replies"));
    replies.inspect(|reply| assert!(reply.as_error().is_none(), "{reply:?}")).collect()
}

/// Returns an RDB file written by redis-server, and that server's replies to `READS`.
fn redis_rdb_file() -> (Vec<u8>, Vec<Reply>) {
    let redis = Redis::start(&[]);
    let mut conn = RespConnection::connect(redis.address()).expect("failed to connect");
    call_all(&mut conn, &WRITES);
    let replies = call_all(&mut conn, &READS);
    call_all(&mut conn, &[&["SAVE"]]);
    let dir = conn.call(&["CONFIG", "GET", "dir"]).expect("the server replies");
    let dir = PathBuf::from(text(&dir.as_slice().expect("CONFIG GET returns an array")[1]));
    (fs::read(dir.join("dump.rdb")).expect("failed to read the RDB file"), replies)
}

#[test]
fn new_node_imports_redis_rdb() {
    let (dump, expected) = redis_rdb_file();
    let mut node = Node::prepare(&[], &[]);
    let path = node.data_dir().join("dump.rdb");
    fs::write(&path, &dump).expect("failed to write the file");
    node.restart();
    let read_all = |node: &Node| {
        let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
        call_all(&mut conn, &[&["SELECT", "3"]]);
        call_all(&mut conn, &READS)
    };
    assert_eq!(read_all(&node), expected);
    let ttl = query(node.address(), "TTL number").expect("the server replies").as_integer();
    assert!(ttl.is_some_and(|ttl| (1..=100_000).contains(&ttl)), "{ttl:?}");

    assert_eq!(text(&query(node.address(), "SET number 43").expect("the server replies")), "OK");
    node.kill();
    node.restart();
    assert_eq!(text(&query(node.address(), "GET number").expect("the server replies")), "43");
    node.wait_for_log("ignoring Redis data");
    assert_eq!(fs::read(&path).expect("the RDB file still exists"), dump);
}

/// Writes after the last rewrite are imported too, except for a truncated final command.
#[test]
fn new_node_imports_redis_aof() {
    // With `everysec`, Redis can reply before it has written to the file.
    let redis = Redis::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut conn = RespConnection::connect(redis.address()).expect("failed to connect");
    let (before_rewrite, after_rewrite) = WRITES.split_at(6);
    call_all(&mut conn, before_rewrite);
    call_all(&mut conn, &[&["BGREWRITEAOF"]]);
    quoris_tests::wait::until("the AOF rewrite has finished", || {
        let output = text(&query(redis.address(), "INFO persistence").ok()?);
        output.contains("aof_rewrite_in_progress:0").then_some(())
    });
    call_all(&mut conn, after_rewrite);
    let replies = call_all(&mut conn, &READS);
    let dir = conn.call(&["CONFIG", "GET", "dir"]).expect("the server replies");
    let dir = PathBuf::from(text(&dir.as_slice().expect("CONFIG GET returns an array")[1]));

    let read = |name: &str| {
        fs::read(dir.join("appendonlydir").join(name)).expect("failed to read the AOF part")
    };
    let manifest = read("appendonly.aof.manifest");
    let names = text(&Reply::Bulk(manifest.clone()));
    let names = names.lines().filter_map(|line| line.split(' ').nth(1));
    let mut files: Vec<(&str, Vec<u8>)> = names.map(|name| (name, read(name))).collect();
    let (_, writes) = files.last_mut().expect("the manifest lists at least one file");
    writes.extend(b"*3\r\n$3\r\nSET\r\n$5\r\nnever");
    // Redis 6 used a single AOF file, which Redis 7 adopts as its base.
    let single_file = files.iter().flat_map(|(_, bytes)| bytes.clone()).collect();
    let single_manifest = b"file appendonly.aof seq 1 type b\n".to_vec();
    files.push(("appendonly.aof.manifest", manifest));
    for files in
        [files, vec![("appendonly.aof", single_file), ("appendonly.aof.manifest", single_manifest)]]
    {
        let mut node = Node::prepare(&[], &[]);
        let aof_dir = node.data_dir().join("appendonlydir");
        fs::create_dir(&aof_dir).expect("failed to create the directory");
        for (name, bytes) in files {
            fs::write(aof_dir.join(name), bytes).expect("failed to write the file");
        }
        node.restart();
        let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
        call_all(&mut conn, &[&["SELECT", "3"]]);
        assert_eq!(call_all(&mut conn, &READS), replies);
        node.wait_for_log("truncated write");
    }
}
