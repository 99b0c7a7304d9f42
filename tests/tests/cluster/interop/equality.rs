//! `import` and `export` leave the target equal to the source, or say why not.

use std::net::SocketAddr;
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::Duration;

use quoris_engine::Rng;
use quoris_tests::client::{RespConnection, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::{ProcessOutput, cli};

use super::interposer::{self, array};
use super::servers::{
    BackgroundCli, Client, Product, assert_same, assert_success, items, query_ok, seeds,
    start_server,
};
use super::writes::WriteGenerator;

pub const FLAGS: [&str; 6] =
    ["--appendfsync", "no", "--databases", "16", "--cluster-node-timeout", "2000"];

pub fn run(command: &str, from: SocketAddr, to: SocketAddr, options: &str) -> ProcessOutput {
    let [from, to] = [from, to].map(|address| address.to_string());
    cli(&[command, &from, &to].into_iter().chain(options.split(' ')).collect::<Vec<_>>())
}

pub fn run_all(server: SocketAddr, lines: &[&str]) {
    lines.iter().for_each(|line| drop(query_ok(server, line)));
}

pub fn keys(server: SocketAddr) -> Vec<String> {
    let mut keys: Vec<_> = items(&query_ok(server, "KEYS *")).iter().map(text).collect();
    keys.sort_unstable();
    keys
}

/// Creates, changes and deletes keys and function libraries from a small set of names.
fn write_randomly(server: SocketAddr, rng: &mut Rng) {
    let mut client = Client::new(server);
    for _ in 0..60 {
        let (key, value) = (format!("k{}", rng.below(40)), rng.below(1000).to_string());
        let library = format!("lib{}", rng.below(4));
        let code = format!(
            "#!lua name={library}\nredis.register_function('{library}', function() return {value} end)"
        );
        let db = rng.below(3).to_string();
        let args: &[&str] = match rng.below(40) {
            0 => &["FLUSHDB"],
            1..4 => &["SELECT", &db],
            4..6 => &["FUNCTION", "LOAD", "REPLACE", &code],
            6..8 => &["FUNCTION", "DELETE", &library],
            8..16 => &["DEL", &key],
            16..20 => &["LPOP", &key],
            20..26 => &["RPUSH", &key, &value],
            26..30 => &["HSET", &key, &db, &value],
            30..32 => &["PEXPIREAT", &key, "9999999999999"],
            32..34 => &["MOVE", &key, &db],
            _ => &["SET", &key, &value],
        };
        client.call(args);
    }
}

/// Starts a copy again and again, while and between random writes, and ends it at random times.
fn check_interrupted_copies(
    command: &str,
    source: &[SocketAddr],
    target: &[SocketAddr],
    seed: u64,
) {
    let mut rng = Rng::new(seed);
    write_randomly(target[0], &mut rng);
    for round in 0..6 {
        write_randomly(source[0], &mut rng);
        let mut copy = BackgroundCli::start(command, source[0], target[0], &["--replace", "--yes"]);
        let must_succeed = round % 3 == 2;
        if must_succeed {
            copy.wait_until_replicating();
        }
        write_randomly(source[0], &mut rng);
        sleep(Duration::from_millis(rng.below(400) as u64));
        let side = [source, target][rng.below(2)];
        let class = ["normal", "replica"][rng.below(2)];
        if rng.below(2) == 0 {
            query_ok(side[rng.below(side.len())], &format!("CLIENT KILL TYPE {class}"));
        }
        write_randomly(source[0], &mut rng);
        if !must_succeed && rng.below(2) == 0 {
            // This kills the process.
            drop(copy);
            continue;
        }
        let (code, output) = copy.interrupt();
        assert!(code == Some(0) || !must_succeed, "{output}");
        if code == Some(0) {
            assert_same(source, target);
        }
    }
}

#[test]
fn interrupted_imports_are_equal_or_fail() {
    for seed in seeds() {
        let (redis, quoris) = (start_server(Product::Redis8, &[]), Cluster::start(2, 1, &FLAGS));
        check_interrupted_copies("import", &[redis.address()], &quoris.addresses(), seed);
    }
}

#[test]
fn interrupted_exports_are_equal_or_fail() {
    for seed in seeds() {
        let (redis, quoris) = (start_server(Product::Redis7, &[]), Cluster::start(2, 1, &FLAGS));
        check_interrupted_copies("export", &quoris.addresses(), &[redis.address()], seed);
    }
}

#[test]
fn rollback_deletes_what_was_deleted_after_the_cutover() {
    let (redis, node) = (start_server(Product::Redis7, &[]), Node::start(&FLAGS));
    let (old, new) = (redis.address(), node.address());
    run_all(old, &["RPUSH jobs a b", "MSET session 1 user 1"]);
    run("import", old, new, "--cutover").success();
    run_all(new, &["LPOP jobs 2", "DEL session"]);
    query_ok(old, "CONFIG SET min-replicas-to-write 0");

    let listing = "deletes 2 keys that only the target has\n  jobs (database 0)\n  session";
    let unconfirmed = run("export", new, old, "--once --replace");
    assert!(unconfirmed.code == Some(4) && unconfirmed.stderr.contains(listing), "{unconfirmed:?}");
    assert!(run("export", new, old, "--once --replace --dry-run").success().contains(listing));
    run("export", new, old, "--once --merge --yes").success();
    assert_eq!(keys(old), ["jobs", "session", "user"]);
    run("export", new, old, "--once --replace --yes --exclude session").success();
    assert_eq!(keys(old), ["session", "user"]);
    run("export", new, old, "--once --replace --yes").success();
    assert_same(&[new], &[old]);
}

#[test]
fn export_never_replaces_an_index_that_redis_has() {
    let (redis, node) = (start_server(Product::Redis7, &[]), Node::start(&FLAGS));
    let (changes, received) = channel();
    let old = interposer::start(redis.address(), move |args| match args {
        ["FT._LIST"] => Some(array("docs")),
        ["FT.INFO", _] => Some(array(
            "index_options [ ] index_definition [ key_type HASH prefixes [ doc: ] default_score 1 ] \
             attributes [ [ identifier title attribute title type TEXT WEIGHT 1 ] ]",
        )),
        ["FT.SYNDUMP" | "FT.ALIASLIST", _] => Some(array("")),
        // This only asks whether the server has the type.
        ["FT.SUGLEN"] => None,
        [name, ..] if name.starts_with("FT.") => {
            changes.send(args.join(" ")).unwrap();
            Some("+OK\r\n".into())
        }
        _ => None,
    });
    let new = node.address();
    let export = || {
        let output = run("export", new, old, "--once --replace --yes");
        (output.code, received.try_iter().collect::<Vec<_>>().join("; "))
    };
    run("import", old, new, "--cutover").success();
    assert_eq!(export(), (Some(0), String::new()));
    query_ok(new, "FT.ALTER docs SCHEMA ADD price NUMERIC");
    assert_eq!(export(), (Some(0), "FT.ALTER docs SCHEMA ADD price NUMERIC".into()));
    run_all(new, &["FT.DROPINDEX docs", "FT.CREATE docs PREFIX 1 doc: SCHEMA title TAG"]);
    assert_eq!(export(), (Some(4), String::new()));
}

#[test]
fn keys_of_unsupported_types_are_named_and_can_be_left_out() {
    for option in ["--exclude vectors", "--allow-omissions"] {
        let (redis, node) = (start_server(Product::Redis8, &[]), Node::start(&FLAGS));
        let (old, new) = (redis.address(), node.address());
        run_all(old, &["MSET a 1 b 2", "VADD vectors VALUES 1 1 e"]);
        for (options, code) in [("--dry-run", 0), ("--cutover", 4)] {
            let output = run("import", old, new, options);
            let is_named = output.stderr.contains("type vectorset, such as vectors (database 0)");
            assert!(output.code == Some(code) && is_named, "{output:?}");
        }
        assert_eq!(query_text(new, "DBSIZE"), "0");
        run("import", old, new, &format!("--cutover {option}")).success();
        assert_eq!(keys(new), ["a", "b"]);
    }
}

#[test]
fn values_that_the_target_cannot_decode_are_read_by_type() {
    for seed in seeds() {
        let (redis, node) = (start_server(Product::Redis8, &[]), Node::start(&FLAGS));
        let (server, new) = (redis.address(), node.address());
        let large_payload = format!("${}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
        let old = interposer::start(server, move |args| match args {
            ["DUMP", "large"] => Some(large_payload.clone()),
            ["DUMP", _] => Some("$7\r\nunknown\r\n".into()),
            ["TYPE", "bits"] => Some("+bitmap\r\n".into()),
            ["GET" | "STRLEN", "bits"] => Some("-WRONGTYPE\r\n".into()),
            _ => None,
        });
        let mut writes = WriteGenerator::new(seed);
        writes.excluded = &["XNACK", "IDMP"];
        writes.send_all_cases(server, "before", false);
        run_all(server, &["SETBIT bits 5 1", "SETBIT bits 900003 1", "SETBIT bits 2000000 0"]);
        query_ok(server, "SETRANGE large 600000 x");
        let mut connection = RespConnection::connect(server).unwrap();
        for number in 0..70 {
            let (field, value) = (["f", "g"][number % 3 / 2], "v".repeat(number * number * 4));
            connection.call(&["XADD", "stream", "*", field, &value]).unwrap();
        }
        // With `--merge`, every value is read with `DUMP` instead of from an RDB file.
        let mut import = BackgroundCli::start("import", old, new, &["--merge"]);
        import.wait_until_replicating();
        writes.send_all_cases(server, "during", false);
        assert_success(import.interrupt());
        assert_same(&[server], &[new]);
        run("compare", old, new, "--rounds 1").success();

        query_ok(server, "XADD deduplicated IDMP producer 1 * f v");
        let output = run("import", old, new, "--cutover --merge --yes --match deduplicated");
        assert!(
            output.code == Some(5) && output.stderr.contains("cannot copy deduplicated"),
            "{output:?}"
        );
    }
}
