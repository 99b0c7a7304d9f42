//! The definitions of search indexes and the spelling dictionaries: their cost, and how `backup`,
//! `restore`, `import` and `export` copy them.

use std::fs;
use std::process::Command;

use quoris_tests::client::{RespConnection, describe, query, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::subprocess::{Process, cli};
use quoris_tests::{binaries, wait};
use tempfile::TempDir;

use super::backup::{format_time, now_ms, wait_until_archived};

const ARGUMENTS: [&str; 4] = ["--search-timeout", "0", "--databases", "16"];

fn run_all(node: &Node, commands: &[&str]) {
    for command in commands {
        let reply = query(node.address(), command).expect("the server replies");
        assert_eq!(reply.as_error(), None, "{command}");
    }
}

fn create_indexes(node: &Node) {
    run_all(
        node,
        &[
            "HSET doc:1 title apples",
            "FT.CREATE docs PREFIX 1 doc: SCHEMA title TEXT SORTABLE",
            "FT.ALIASADD current docs",
            "FT.SYNUPDATE docs fruit apples Pommes",
            "FT.DICTADD docs apple pear",
            "FT.DICTADD old plum",
            "FT.CREATE old ON JSON SCHEMA $.v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        ],
    );
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    for command in [
        &["SELECT", "3"][..],
        &["FT.CREATE", "a b\n", "SCHEMA", "\u{e9}", "TAG"],
        &["FT.DICTADD", "a b\n", "\u{e9}t\u{e9}", "two words"],
    ] {
        assert_eq!(conn.call(command).expect("the server replies").as_error(), None);
    }
}

fn change_indexes(node: &Node) {
    run_all(
        node,
        &[
            "FT.DROPINDEX old",
            "FT.DICTDEL old plum",
            "FT.DICTDEL docs pear",
            "FT.DICTADD docs quince",
            "FT.ALTER docs SCHEMA ADD price NUMERIC",
            "FT.SYNUPDATE docs other apples manzanas",
            "FT.CREATE new SCHEMA title TEXT IGNOREACCENTS v VECTOR SVS-VAMANA 8 TYPE FLOAT32 DIM 2 \
             DISTANCE_METRIC L2 COMPRESSION LVQ8",
            "FT.ALIASUPDATE current new",
        ],
    );
}

fn definitions(node: &Node) -> String {
    let list = |command| describe(&query(node.address(), command).expect("the server replies"));
    ["FT._DEFINITIONS", "FT._DEFINITIONS DICTIONARIES"].map(list).concat()
}

/// Sends each line's command to the next node, and compares the reply with the text after ` -> `.
fn assert_replies(nodes: &[Node], script: &str) {
    for (line, node) in script.trim().lines().zip(nodes.iter().cycle()) {
        let (command, expected) = line.trim().split_once(" -> ").expect("the line has a reply");
        let reply = query(node.address(), command).expect("the server replies");
        let text = reply.as_error().map_or_else(|| describe(&reply), str::to_owned);
        assert_eq!(text, expected, "{command}");
    }
}

fn assert_searchable(node: &Node) {
    for search in ["FT.SEARCH current apple NOCONTENT", "FT.SEARCH docs pommes NOCONTENT"] {
        let reply = query(node.address(), search);
        assert_eq!(describe(&reply.expect("the server replies")), "[1 doc:1]");
    }
}

#[test]
fn definition_writes_no_more_bytes_when_there_are_many() {
    const COUNT: usize = 400;
    let node = Node::start(&ARGUMENTS);
    let written_bytes = || -> usize {
        let path = format!("/proc/{}/io", node.pid().expect("the node runs"));
        let counters = fs::read_to_string(path).expect("failed to read the I/O counters");
        let count = counters.lines().find_map(|line| line.strip_prefix("wchar: "));
        count.and_then(|count| count.parse().ok()).expect("the written bytes are counted")
    };
    let before = written_bytes();
    for number in 0..COUNT {
        run_all(&node, &[&format!("FT.CREATE i{number} PREFIX 1 {number}: SCHEMA title TEXT")]);
    }
    // The definitions alone take 20 KiB on average.
    let average_bytes = (written_bytes() - before) / COUNT;
    assert!(average_bytes < 4 << 10, "{average_bytes}");
}

#[test]
fn node_without_a_quorum_starts_with_its_latest_definitions() {
    let mut cluster = Cluster::start(1, 3, &ARGUMENTS);
    create_indexes(&cluster.nodes[0]);
    change_indexes(&cluster.nodes[0]);
    let expected = definitions(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].restart();
    assert_eq!(definitions(&cluster.nodes[0]), expected);
}

#[test]
fn spellcheck_uses_the_dictionaries_on_every_node() {
    let cluster = Cluster::start(2, 1, &ARGUMENTS);
    run_all(&cluster.nodes[cluster.leader_of("a")], &["HSET a t garden"]);
    run_all(&cluster.nodes[cluster.leader_of("b")], &["HSET b t gate"]);
    assert_replies(
        &cluster.nodes,
        "FT.CREATE i SCHEMA t TEXT -> OK
        FT.DICTADD more gardens pardon Gaze gate gate -> 4
        FT.DICTADD more gate garde -> 1
        FT.DICTDEL more garde GATE garde -> 1
        FT.DICTDUMP more -> [Gaze gardens gate pardon]
        FT.DICTADD skip Gardn gate -> 2
        FT.SPELLCHECK i gardn TERMS INCLUDE more -> [[TERM gardn [[0.5 garden]]]]
        FT.SPELLCHECK i gardn DISTANCE 2 TERMS include more -> [[TERM gardn [[0.5 garden] [0 gardens] [0 pardon]]]]
        FT.SPELLCHECK i gaze|garden TERMS INCLUDE more -> [[TERM gaze [[0.5 gate] [0 Gaze]]]]
        FT.SPELLCHECK i gardn|gat TERMS INCLUDE more TERMS EXCLUDE skip -> [[TERM gat [[0.5 gate]]]]
        FT.SPELLCHECK i gardn TERMS INCLUDE -> TERM arg is given but no TERM params comes after
        FT.SPELLCHECK i gardn TERMS OTHER more -> bad format, exlude/include operation was not given
        FT.DICTDEL skip Gardn gate -> 2
        FT.DICTDEL skip gate -> 0
        FT.DICTDUMP skip -> []
        FT.SPELLCHECK i gardn TERMS EXCLUDE skip -> Dict does not exist: skip",
    );
}

#[test]
fn flush_removes_the_dictionaries_of_its_databases() {
    let node = Node::start(&ARGUMENTS);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    for (command, expected) in [
        ("FT.DICTADD words zero", "1"),
        ("FT.CREATE words SCHEMA t TEXT", "OK"),
        ("FT.DROPINDEX words", "OK"),
        ("SELECT 1", "OK"),
        ("FT.DICTADD words one", "1"),
        ("FT._DEFINITIONS DICTIONARIES", "[[0 words [zero]] [1 words [one]]]"),
        ("FLUSHDB", "OK"),
        ("FT._DEFINITIONS DICTIONARIES", "[[0 words [zero]]]"),
        ("FLUSHALL", "OK"),
        ("FT._DEFINITIONS DICTIONARIES", "[]"),
    ] {
        let reply = conn.call(&command.split(' ').collect::<Vec<_>>()).expect("the server replies");
        assert_eq!(describe(&reply), expected, "{command}");
    }
}

#[test]
fn words_beyond_the_limits_change_nothing() {
    let node = Node::start(&ARGUMENTS);
    let add = |numbers: std::ops::Range<usize>, width: usize| {
        let words: String = numbers.map(|number| format!(" {number:0width$}")).collect();
        describe(
            &query(node.address(), &format!("FT.DICTADD d short{width}{words}"))
                .expect("the server replies"),
        )
    };
    assert!(add(0..1, 1025).contains("limited to 1024 bytes"));
    assert!(add(0..2048, 1024).contains("limited to 2097152 bytes"));
    assert_eq!(definitions(&node), "[][]");
    assert_eq!(add(0..2000, 1024), "2001");
    assert!(add(2000..2048, 1024).contains("limited to 2097152 bytes"));
    run_all(&node, &["FLUSHALL"]);
    assert_eq!(add(2000..2048, 1024), "49");
}

#[test]
fn restore_creates_the_indexes_of_the_backup_or_of_the_target_time() {
    let dir = TempDir::new().expect("failed to create a temp directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("the path is UTF-8").to_owned();
    let (backup, archive) = (path("backup"), path("archive"));
    fs::create_dir(&archive).expect("failed to create the directory");
    let archiving = ["--archive-dir", &archive, "--archive-timeout", "1"];
    let source = Cluster::start(1, 1, &[&ARGUMENTS[..], &archiving].concat());
    let node = &source.nodes[0];
    create_indexes(node);
    let at_backup = definitions(node);
    cli(&["backup", &backup, &node.address().to_string()]).success();
    change_indexes(node);
    let at_target = definitions(node);
    // The leader logs the definitions shortly after a change.
    wait::until("the last change is archived", || {
        wait_until_archived(&source);
        let until = format_time(now_ms(&source));
        let point = ["--until", &until, "--archive", &archive];
        let scratch = Node::start(&ARGUMENTS);
        cli(&[&["restore", &backup, &scratch.address().to_string()], &point[..]].concat())
            .success();
        (definitions(&scratch) == at_target).then(|| assert_searchable(&scratch))
    });

    let target = Cluster::start(2, 1, &ARGUMENTS);
    let (node, address) = (&target.nodes[0], target.nodes[0].address().to_string());
    cli(&["restore", &backup, &address, "--data-only"]).success();
    assert_eq!(definitions(node), "[][]");
    run_all(node, &["FT.CREATE docs SCHEMA other TAG", "FT.DICTADD docs other"]);
    cli(&["restore", &backup, &address, "--replace", "--yes"]).success();
    assert_eq!(definitions(node), at_backup);
    assert_searchable(node);
}

#[test]
fn import_copies_the_indexes_and_their_later_changes() {
    let (source, target) = (Node::start(&ARGUMENTS), Node::start(&ARGUMENTS));
    create_indexes(&source);
    let [from, to] = [&source, &target].map(|node| node.address().to_string());
    let mut command = Command::new(binaries::cli());
    command.args(["import", &from, &to]);
    let mut import = Process::spawn(command, "");
    wait::until("the first copy is complete", || {
        import.output().contains("replicating").then_some(())
    });
    assert_eq!(definitions(&target), definitions(&source));
    change_indexes(&source);
    import.signal("-INT");
    import.finish().success();
    assert_eq!(definitions(&target), definitions(&source));
    assert_searchable(&target);
}

#[test]
fn import_keeps_searching_a_temporary_index_of_the_target() {
    let (source, target) = (Node::start(&ARGUMENTS), Node::start(&ARGUMENTS));
    let [from, to] = [&source, &target].map(|node| node.address().to_string());
    run_all(&source, &["FT.CREATE brief TEMPORARY 1000 SCHEMA t TEXT", "HSET a t x"]);
    let mut command = Command::new(binaries::cli());
    command.args(["import", &from, &to]);
    let mut import = Process::spawn(command, "");
    wait::until("the index of the target has been searched", || {
        let statistics = query_text(target.address(), "INFO commandstats");
        statistics.contains("cmdstat_ft.search").then_some(())
    });
    wait::until("the first copy is complete", || {
        import.output().contains("replicating").then_some(())
    });
    import.signal("-INT");
    import.finish().success();
    assert_eq!(definitions(&target), definitions(&source));
}

#[test]
fn indexes_follow_filtered_and_renamed_keys() {
    let (source, target) = (Node::start(&ARGUMENTS), Node::start(&ARGUMENTS));
    create_indexes(&source);
    let [from, to] = [&source, &target].map(|node| node.address().to_string());
    let split = cli(&["export", &from, &to, "--once", "--rename", "doc:1=one"]);
    assert!(split.code == Some(4) && split.stderr.contains("index docs (--rename"), "{split:?}");

    let selection = ["--exclude", "*:tmp", "--rename", "doc:=page:", "--database", "3=4"];
    cli(&[&["export", &from, &to, "--once"], &selection[..]].concat()).success();
    let expected = definitions(&source).replace("doc:", "page:").replace("[3 ", "[4 ");
    assert_eq!(definitions(&target), expected);
    let reply = query(target.address(), "FT.SEARCH current apple NOCONTENT");
    assert_eq!(describe(&reply.expect("the server replies")), "[1 page:1]");
}

#[test]
fn export_reports_the_indexes_that_its_user_cannot_see() {
    let (source, target) = (Node::start(&ARGUMENTS), Node::start(&ARGUMENTS));
    create_indexes(&source);
    run_all(&source, &["ACL SETUSER default resetkeys ~doc:*"]);
    let [from, to] = [&source, &target].map(|node| node.address().to_string());
    let output = cli(&["export", &from, &to, "--once"]);
    assert!(output.code == Some(4) && output.stderr.contains("may not read"), "{output:?}");
}

#[test]
fn export_lists_the_indexes_for_a_target_without_search() {
    let (source, redis) = (Node::start(&ARGUMENTS), Redis::start(&[]));
    create_indexes(&source);
    let [from, to] = [source.address(), redis.address()].map(|it| it.to_string());
    assert_eq!(cli(&["export", &from, &to, "--once"]).code, Some(4));
    let output = cli(&["export", &from, &to, "--once", "--allow-omissions"]);
    let warnings = output.stderr.matches("not copied: search index docs (no search module)");
    assert!(output.code == Some(0) && warnings.count() == 1, "{output:?}");
    assert!(output.stderr.contains("spelling dictionary docs (no search module)"), "{output:?}");
    assert_eq!(query_text(redis.address(), "HGET doc:1 title"), "apples");
}
