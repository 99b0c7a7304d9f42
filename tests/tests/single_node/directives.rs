//! Compatibility with Redis and Valkey configuration: known directives, `rename-command`, and roles
//! in ACL files.

use std::fs;

use quoris_tests::client::{RespConnection, query, query_text, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;

#[test]
fn all_redis_and_valkey_directives_are_known() {
    let node = Node::start(&[]);
    for server in [Redis::start_newest(&[]), Redis::start_valkey(&[])] {
        let reference = query(server.address(), "CONFIG GET *").expect("the server replies");
        for name in
            reference.as_slice().expect("CONFIG GET returns an array").iter().step_by(2).map(text)
        {
            let quoris =
                query(node.address(), &format!("CONFIG GET {name}")).expect("the server replies");
            assert_eq!(quoris.as_slice().map(<[_]>::len), Some(2), "{name}");
        }
    }
}

#[test]
fn rename_command_matches_redis_and_does_not_affect_log() {
    let lines = [["FLUSHALL", ""], ["incr", "up"], ["CONFIG", "secret"], ["decr", "incr"]];
    let flags = lines.map(|[old, new]| ["--rename-command", old, new]).concat();
    let (mut node, redis) = (Node::start(&flags), Redis::start(&flags));
    let [mut quoris, mut reference] = [node.address(), redis.address()]
        .map(|address| RespConnection::connect(address).expect("failed to connect"));
    let requests = "UP n;up n;INCR n;DECR n;FLUSHALL x;CONFIG GET hz;SECRET GET hz;MULTI;UP n;EXEC;\
                    MULTI;FLUSHALL x;EXEC; x";
    for request in requests.split(';') {
        let args: Vec<&str> = request.split(' ').collect();
        assert_eq!(quoris.call(&args).unwrap(), reference.call(&args).unwrap(), "{request}");
    }
    let by_script = quoris.call(&["EVAL", "return redis.call('flushall')", "0"]).unwrap();
    assert!(by_script.as_error().is_some(), "{by_script:?}");
    node.kill();
    node.set_arguments(&[]);
    node.restart();
    assert_eq!(query_text(node.address(), "GET n"), "2");

    let result = Node::prepare(&[], &["--rename-command", "set", "get"]).run_until_exit();
    assert!(result.stderr.contains("Target command name already exists: get"), "{result:?}");
}

#[test]
fn roles_round_trip_through_aclfile() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "user al on nopass role=reader\nrole reader +get ~*\n").unwrap();
    let node = Node::start(&["--aclfile", file.path().to_str().unwrap()]);
    let list = || query(node.address(), "ACL LIST").unwrap();
    let before = list();
    for line in ["SAVE", "SETROLE reader -get", "SETROLE other", "LOAD", "DRYRUN al get k"] {
        assert_eq!(query_text(node.address(), &format!("ACL {line}")), "OK", "{line}");
    }
    fs::write(&file, "user al on nopass role=reader\n").unwrap();
    assert!(query_text(node.address(), "ACL LOAD").contains("role does not exist"));
    assert_eq!(list(), before);
}
