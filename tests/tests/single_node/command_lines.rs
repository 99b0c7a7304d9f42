//! Command lines that are common for redis-server.

use std::fs;

use quoris_tests::certificates::Identity;
use quoris_tests::client::{query, query_text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::{cli, run};

#[test]
fn flags_mean_the_same_as_for_redis() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "hz 33\n").unwrap();
    let table: [(&[&str], &str); 10] = [
        (&["--maxmemory 128mb", "--hz 20"], "maxmemory"),
        (&["--save", "--appendonly", "yes"], "save"),
        (&["--save", "60", "1", "--save"], "save"),
        (&["--save 60", "1"], "save"),
        (&["--save \"\"", "--requirepass", ""], "save"),
        (&["--save", "\"\""], "save"),
        (&["--masterauth 'a b'"], "masterauth"),
        (&["--masterauth", "--a 'b"], "masterauth"),
        (&["--include", file.path().to_str().unwrap()], "hz"),
        (&["--tls-protocols", "TLSv1 TLSv1.1 TLSv1.2"], "tls-protocols"),
    ];
    for (flags, directive) in table {
        let (node, redis) = (Node::start(flags), Redis::start_newest(flags));
        let [actual, expected] = [node.address(), redis.address()]
            .map(|address| query(address, &format!("CONFIG GET {directive}")).unwrap());
        assert_eq!(actual, expected, "{flags:?}");
    }
}

#[test]
fn program_name_and_standard_input_are_accepted() {
    let launcher = "exec \"$0\" redis-server \"$@\" - <<END\nrequirepass word\nEND";
    let node = Node::start_with_launcher(&["sh", "-c", launcher], &[]);
    assert_eq!(query_text(node.address(), "AUTH word"), "OK");
}

#[test]
fn password_inside_a_flag_is_masked() {
    let node = Node::start(&["--requirepass hidden", "--user ann on >hidden"]);
    assert_eq!(query_text(node.address(), "AUTH ann hidden"), "OK");
    let line = fs::read_to_string(format!("/proc/{}/cmdline", node.pid().unwrap())).unwrap();
    assert!(!line.contains("hidden"), "{line}");
}

#[test]
fn attempt_to_turn_off_persistence_gets_a_warning() {
    for (flags, warns) in [
        (&["--save", "", "--appendonly", "no"][..], true),
        (&["--save", ""], true),
        (&["--save", "", "--appendonly", "yes"], false),
        (&["--save", "", "--persistence", "none"], false),
    ] {
        let node = Node::start(flags);
        node.wait_for_log(" ready ");
        assert_eq!(node.log().contains("'persistence none'"), warns, "{flags:?}");
    }
    let node = Node::start(&[]);
    assert_eq!(query_text(node.address(), "CONFIG SET appendonly no"), "OK");
    node.wait_for_log("'persistence none'");
}

#[test]
fn one_self_signed_certificate_serves_as_server_ca_and_client() {
    let (mut node, port) = (Node::prepare(&[], &[]), free_port().to_string());
    let write = |name: &str, text: String| {
        fs::write(node.dir().join(name), text).unwrap();
        node.dir().join(name).display().to_string()
    };
    let [own, expired, other] = [3000, 2020, 3000].map(|year| Identity::self_signed("redis", year));
    let ca = write("ca", own.certificate.clone() + &expired.certificate);
    let [own, expired, other] = [("own", own), ("expired", expired), ("other", other)]
        .map(|(name, identity)| write(name, identity.certificate + &identity.key));
    let files = ["--tls-cert-file", &own, "--tls-key-file", &own, "--tls-ca-cert-file", &ca];
    node.set_arguments(&[&files[..], &["--tls-port", &port]].concat());
    node.restart();
    let address = format!("127.0.0.1:{port}");
    for (client, ca, name, is_accepted) in [
        (&own, &own, "localhost", true),
        (&own, &own, "example.com", false),
        (&own, &other, "localhost", false),
        (&other, &own, "localhost", false),
        (&expired, &own, "localhost", false),
    ] {
        let flags = ["--tls", "--cert", client, "--key", client, "--cacert", ca, "--sni", name];
        let output = cli(&[&["ping", &address], &flags[..]].concat());
        assert_eq!(output.code == Some(0), is_accepted, "{flags:?}: {output:?}");
    }
    let flags = ["-p", &port, "--tls", "--cert", &own, "--key", &own, "--cacert", &own, "ping"];
    assert_eq!(run("redis-cli", &flags, "").success().trim(), "PONG");
}
