//! Compatibility with Redis and Valkey configuration: known directives, `rename-command`, and roles
//! in ACL files.

use std::fs;

use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::wire::{Wire, ask, say, text};

#[test]
fn the_newest_servers_have_no_directive_that_is_unknown_here() {
    let node = Node::start(&[]);
    for server in [Redis::start_newest(&[]), Redis::start_valkey(&[])].iter().flatten() {
        let theirs = ask(server.address(), "CONFIG GET *").expect("a reply");
        for name in theirs.as_slice().expect("pairs").iter().step_by(2).map(text) {
            let ours = ask(node.address(), &format!("CONFIG GET {name}")).expect("a reply");
            assert_eq!(ours.as_slice().map(<[_]>::len), Some(2), "{name}");
        }
    }
}

#[test]
fn commands_are_renamed_as_in_redis_and_the_log_does_not_depend_on_it() {
    let lines = [["FLUSHALL", ""], ["incr", "up"], ["CONFIG", "secret"], ["decr", "incr"]];
    let flags = lines.map(|[old, new]| ["--rename-command", old, new]).concat();
    let (mut node, redis) = (Node::start(&flags), Redis::start(&flags));
    let [mut ours, mut theirs] =
        [node.address(), redis.address()].map(|it| Wire::connect(it).expect("connect"));
    let requests = "UP n;up n;INCR n;DECR n;FLUSHALL x;CONFIG GET hz;SECRET GET hz;MULTI;UP n;EXEC;\
                    MULTI;FLUSHALL x;EXEC; x";
    for request in requests.split(';') {
        let words: Vec<&str> = request.split(' ').collect();
        assert_eq!(ours.call(&words).unwrap(), theirs.call(&words).unwrap(), "{request}");
    }
    let by_script = ours.call(&["EVAL", "return redis.call('flushall')", "0"]).unwrap();
    assert!(by_script.as_error().is_some(), "{by_script:?}");
    node.kill();
    node.set_arguments(&[]);
    node.restart();
    assert_eq!(say(node.address(), "GET n"), "2");

    let ended = Node::prepare(&[], &["--rename-command", "set", "get"]).run_to_end();
    assert!(ended.stderr.contains("Target command name already exists: get"), "{ended:?}");
}

#[test]
fn roles_go_into_a_file_and_come_out_of_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "user al on nopass role=reader\nrole reader +get ~*\n").unwrap();
    let node = Node::start(&["--aclfile", file.path().to_str().unwrap()]);
    let list = || ask(node.address(), "ACL LIST").unwrap();
    let before = list();
    for line in ["SAVE", "SETROLE reader -get", "SETROLE other", "LOAD", "DRYRUN al get k"] {
        assert_eq!(say(node.address(), &format!("ACL {line}")), "OK", "{line}");
    }
    fs::write(&file, "user al on nopass role=reader\n").unwrap();
    assert!(say(node.address(), "ACL LOAD").contains("role does not exist"));
    assert_eq!(list(), before);
}
