//! Unauthenticated peers can neither run commands nor exhaust resources, on any listener.
//!
//! The environment variables `FROM` (the first seed) and `SEEDS` (their number) select the runs of
//! the randomized test.

#![allow(clippy::disallowed_methods, reason = "drives real processes in real time")]

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quoris_tests::certificates::Authority;
use quoris_tests::client::{RespConnection, info, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::seeds;
use quoris_tests::subprocess::run;
use quoris_tests::{http, wait};
use serde_json::json;

use super::admin::wait_until_ready;

const PASSWORD: &str = "hunter2";

/// Limits a node's file descriptors. The user namespace keeps root from raising the limit. Where
/// namespaces are forbidden, as in a container, raising it is forbidden too.
fn with_descriptors(limit: &str) -> Vec<&str> {
    let is_allowed = run("unshare", &["--map-root-user", "true"], "").code == Some(0);
    let namespace: &[&str] = if is_allowed { &["unshare", "--map-root-user"] } else { &[] };
    [namespace, &["prlimit", limit]].concat()
}

/// A node with a password and every kind of listener.
struct Target {
    node: Node,
    admin_port: u16,
    tls_port: u16,
}

impl Target {
    fn start(launcher: &[&str], arguments: &[&str]) -> Target {
        let (admin_port, tls_port) = (free_port(), free_port());
        let mut node = Node::prepare(launcher, &[]);
        let identity = Authority::new("tests").issue("node");
        let (certificate, key) = (node.dir().join("node.crt"), node.dir().join("node.key"));
        fs::write(&certificate, identity.certificate).unwrap();
        fs::write(&key, identity.key).unwrap();
        let flags = format!(
            "--bind 127.0.0.1 --requirepass {PASSWORD} --admin-port {admin_port} --tls-port {tls_port} \
             --tls-auth-clients no --tls-cert-file {} --tls-key-file {}",
            certificate.display(),
            key.display()
        );
        node.set_arguments(&[&flags.split(' ').collect::<Vec<_>>(), arguments].concat());
        node.restart();
        wait_until_ready(admin_port);
        Target { node, admin_port, tls_port }
    }

    fn port(&self) -> u16 {
        self.node.address().port()
    }

    fn login(&self) -> RespConnection {
        let mut conn = RespConnection::connect(self.node.address()).unwrap();
        assert_eq!(text(&conn.call(&["AUTH", PASSWORD]).unwrap()), "OK");
        conn
    }

    fn assert_probes_answer(&self) {
        for path in ["/healthz", "/readyz"] {
            // Shorter than the header timeout, so that the test fails if the probe has to wait for
            // a connection slot.
            let mut probe =
                send(self.admin_port, format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
            probe.set_nonblocking(false).unwrap();
            probe.set_read_timeout(Some(Duration::from_secs(8))).unwrap();
            let mut reply = String::new();
            probe.read_to_string(&mut reply).expect("the probe is answered");
            assert_eq!(reply.split(' ').nth(1), Some("200"), "{path}: {reply}");
        }
    }
}

/// Connects and sends as much of `bytes` as the socket takes without blocking.
fn send(port: u16, bytes: &[u8]) -> TcpStream {
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(30)).unwrap();
    stream.set_nonblocking(true).unwrap();
    let _ = stream.write_all(bytes);
    stream
}

/// Discards what has arrived, and returns whether the node has closed the connection.
fn is_closed(mut stream: &TcpStream) -> bool {
    let copied = io::copy(&mut stream, &mut io::sink());
    !copied.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// The largest request allowed before authentication, without its last argument.
fn unfinished_request() -> Vec<u8> {
    format!("*10\r\n{}", format!("$16384\r\n{}\r\n", "x".repeat(16_384)).repeat(9)).into_bytes()
}

#[test]
fn probes_are_answered_during_keep_alive_and_slowloris_floods() {
    let target = Target::start(&with_descriptors("--nofile=300:300"), &[]);
    for request in [
        "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "GET /healthz HTTP/1.1\r\nHost: loc",
        "POST /api/login HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 99\r\n\r\n{",
    ] {
        let _flood: Vec<_> =
            (0..150).map(|_| send(target.admin_port, request.as_bytes())).collect();
        target.assert_probes_answer();
    }
}

#[test]
fn unauthenticated_connections_do_not_hold_client_slots() {
    let target = Target::start(&[], &["--maxclients", "3"]);
    let ports = [target.port(), target.tls_port];
    let flood: Vec<_> = (0..200).map(|number| send(ports[number % 2], b"")).collect();
    let mut unauthenticated = RespConnection::connect(target.node.address()).unwrap();
    assert!(text(&unauthenticated.call(&["PING"]).unwrap()).starts_with("NOAUTH"));
    let _clients = [target.login(), target.login(), target.login()];
    assert!(flood.iter().filter(|stream| is_closed(stream)).count() > 0);
    // The limit also applies to a connection that was accepted before it was reached.
    let maxclients_error = "ERR max number of clients reached";
    assert_eq!(text(&unauthenticated.call(&["AUTH", PASSWORD]).unwrap()), maxclients_error);
    assert_eq!(
        text(&RespConnection::connect(target.node.address()).unwrap().reply().unwrap()),
        maxclients_error
    );
}

#[test]
fn traffic_does_not_extend_the_authentication_timeout() {
    let target = Target::start(&[], &["--authentication-timeout", "3"]);
    let mut client = target.login();
    assert_eq!(text(&client.call(&["RESET"]).unwrap()), "RESET");
    let (idle, mut active) = (send(target.port(), b""), send(target.port(), b""));
    wait::until("both connections are closed", || {
        let _ = active.write_all(b"RESET\r\nAUTH wrong\r\n");
        (is_closed(&active) && is_closed(&idle)).then_some(())
    });
    assert_eq!(text(&client.call(&["AUTH", PASSWORD]).unwrap()), "OK");
}

#[test]
fn unauthenticated_connections_cannot_accumulate_buffers() {
    let target = Target::start(&[], &[]);
    // Rules out the timeout as the reason for closing.
    target.login().call(&["CONFIG", "SET", "authentication-timeout", "0"]).unwrap();
    let request = unfinished_request();
    let flood: Vec<_> = (0..100).map(|_| send(target.port(), &request)).collect();
    wait::until("at most 4 MiB of input is buffered", || {
        let open = flood.iter().filter(|stream| !is_closed(stream)).count();
        (open * request.len() <= 5 << 20).then_some(())
    });
    let mut non_reading = send(target.port(), b"");
    let commands = format!("{}\r\n", "x".repeat(100)).repeat(1000);
    wait::until("a connection that never reads is closed", || {
        let error = non_reading.write_all(commands.as_bytes()).err()?;
        (error.kind() != io::ErrorKind::WouldBlock).then_some(())
    });
    target.login();
}

#[test]
fn a_foreign_host_name_needs_a_real_password_on_every_route() {
    let admin_port = free_port();
    let flags =
        ["--admin-port", &admin_port.to_string(), "--cluster-announce-hostname", "db.example"];
    let node = Node::start(&flags);
    wait_until_ready(admin_port);
    let foreign_host = "Host: evil.example\r\n";
    let login = |headers: &str, body| http::post_api(admin_port, "login", headers, &body);
    let metrics = |headers: &str| http::get(admin_port, "/metrics", headers)[9..12].to_owned();

    assert_eq!(login(foreign_host, json!({"password": "any"})).0, 403);
    assert_eq!(metrics(foreign_host), "403");
    // default:any
    assert_eq!(metrics(&format!("{foreign_host}Authorization: Basic ZGVmYXVsdDphbnk=\r\n")), "403");
    assert_eq!(metrics("Origin: http://evil.example\r\n"), "403");
    assert_eq!(metrics("Host: DB.example:9121\r\n"), "200");
    let session = login("", json!({})).1["session"].as_str().unwrap().to_owned();
    for path in ["run", "status", "directives"] {
        let headers = format!("{foreign_host}Quoris-Session: {session}\r\n");
        assert_eq!(
            http::post_api(admin_port, path, &headers, &json!({"commands": [["PING"]]})).0,
            403
        );
    }

    assert_eq!(query_text(node.address(), "ACL SETUSER guest on nopass +@all"), "OK");
    assert_eq!(query_text(node.address(), "CONFIG SET requirepass word"), "OK");
    assert_eq!(login(foreign_host, json!({"user": "guest", "password": "any"})).0, 403);
    assert_eq!(login(foreign_host, json!({"password": "word"})).0, 200);
}

#[test]
fn a_node_without_enough_descriptors_refuses_to_start() {
    let launcher = with_descriptors("--nofile=48:48");
    let result = Node::prepare(&launcher, &[]).run_until_exit();
    assert!(result.code == Some(1) && result.stderr.contains("raise ulimit -n"), "{result:?}");
}

#[test]
fn a_limit_of_1024_files_allows_800_clients_and_leaves_room_for_a_peer() {
    let launcher = with_descriptors("--nofile=1024:1024");
    let target = Target::start(&launcher, &["--aof-segment-size", "16kb"]);
    let mut clients: Vec<_> = (0..800).map(|_| target.login()).collect();
    let _flood: Vec<_> = (0..100).map(|_| send(target.port(), b"")).collect();
    for command in [&["SET", "filler", &"x".repeat(17_000)][..], &["SET", "key", "1"], &["SAVE"]] {
        assert_eq!(text(&clients[0].call(command).unwrap()), "OK");
    }
    target.assert_probes_answer();

    let nodes = (0..2).map(|_| Node::start_with_launcher(&launcher, &[])).collect::<Vec<_>>();
    let limit = |node: &Node| info::<usize>(node.address(), "maxclients").unwrap();
    let alone = limit(&nodes[0]);
    let cluster = Cluster::bootstrap(2, nodes);
    assert!(limit(&cluster.nodes[0]) < alone);
}

/// `SplitMix64`.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % bound
    }

    /// A message in one of the node's protocols, possibly truncated or corrupted.
    fn payload(&mut self) -> Vec<u8> {
        let mut bytes = match self.below(11) {
            0 => Vec::new(),
            1 => (0..=self.below(64)).map(|_| self.below(256) as u8).collect(),
            2 => unfinished_request(),
            3 => b"SET canary 0\r\nAUTH wrong\r\nHELLO 3\r\nRESET\r\nFLUSHALL\r\n".repeat(20),
            4 => b"SHUTDOWN NOSAVE\r\nPSYNC ? -1\r\nMULTI\r\nDEL canary\r\nEXEC\r\n".to_vec(),
            // The start of a TLS ClientHello of 60 KiB.
            5 => [&b"\x16\x03\x01\x40\x00\x01\x00\xf0\x00"[..], &vec![3; 16_380]].concat(),
            6 => b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec(),
            7 => b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(10),
            8 => b"GET /metrics HTTP/1.1\r\nHost: evil.example\r\n\r\n".to_vec(),
            9 => format!("GET / HTTP/1.1\r\nCookie: {}", "x".repeat(100_000)).into_bytes(),
            _ => b"POST /api/run HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
                   Content-Length: 31\r\n\r\n{\"commands\":[[\"DEL\",\"canary\"]]}"
                .to_vec(),
        };
        let offset = self.below(bytes.len() + 1);
        match self.below(4) {
            0 => bytes.truncate(offset),
            1 => bytes.insert(offset, self.below(256) as u8),
            _ => {}
        }
        bytes
    }
}

#[test]
fn clients_probes_and_storage_keep_working_under_random_hostile_traffic() {
    for seed in seeds::range(1, 2) {
        println!("seed {seed}");
        let mut rng = Random(seed);
        let target =
            Target::start(&with_descriptors("--nofile=300:300"), &["--aof-segment-size", "16kb"]);
        let ports = [target.port(), target.tls_port, target.admin_port, target.node.bus_port()];
        let mut client = target.login();
        assert_eq!(text(&client.call(&["SET", "canary", "1"]).unwrap()), "OK");
        let mut connections = VecDeque::new();
        for round in 0..8 {
            // Concentrates on one listener, with more connections than the node has descriptors.
            let target_port = ports[(seed as usize + round) % ports.len()];
            let shared_payload = rng.payload();
            for _ in 0..350 {
                connections.push_back(match rng.below(10) {
                    0 => send(ports[rng.below(ports.len())], &rng.payload()),
                    1 => send(target_port, &rng.payload()),
                    _ => send(target_port, if round < 4 { b"G" } else { &shared_payload }),
                });
                if connections.len() > 400 {
                    connections.pop_front();
                }
            }
            // Each value fills a segment.
            let reply = client.call(&["SET", "filler", &"x".repeat(17_000)]).unwrap();
            assert_eq!(text(&reply), "OK");
            target.assert_probes_answer();
            assert_eq!(text(&target.login().call(&["GET", "canary"]).unwrap()), "1");
        }
        assert_eq!(text(&client.call(&["SAVE"]).unwrap()), "OK");
        let log = target.node.log();
        assert!(log.lines().count() < 100 && !log.contains("os error 24"), "{log}");
    }
}
