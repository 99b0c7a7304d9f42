//! Clients that send a whole scenario as one pipeline, and read late or never. On every port they
//! must get the replies and leave the data that they do with Redis.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use quoris_resp::encode_command;
use quoris_tests::certificates::Authority;
use quoris_tests::client::query_text;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::ports::free_port;
use quoris_tests::{seeds, wait};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::grammar::Grammar;
use super::harness::Harness;
use super::scenario::generate;

const TIMEOUT: Duration = Duration::from_secs(30);
/// More than the kernel buffers in both directions together.
const PADDING_BYTES: usize = 20 << 20;
/// These may block, end the pipeline, or have replies that differ between servers.
const EXCLUDED: [&str; 9] =
    ["blpop", "brpop", "blm", "bz", "block", "wait", "quit", "hello", "subscribe"];
/// Commands that wait on a node, but not in Redis, and so must survive the end of the input.
const EPILOGUE: &str = "RPUSH queue job\r\nBLPOP queue 0\r\n\
    EVAL_RO \"for i = 1, 3e6 do end\" 0\r\nSET done 1\r\n";

/// The next action of a client that has written its pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    Read,
    HalfCloseAndRead,
    StayWithoutReading,
    Close,
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

#[derive(Clone, Copy, Debug)]
struct Target {
    plain: SocketAddr,
    /// If present, the pipeline is sent to this port.
    tls_port: Option<u16>,
}

fn pipeline(grammar: &Grammar, seed: u64, padding_bytes: usize) -> Vec<u8> {
    let (_, mut steps) = generate(grammar, seed);
    steps.retain(|step| !EXCLUDED.iter().any(|name| step.has_command(name.as_bytes())));
    steps.sort_by_key(|step| step.connection);
    let connections = steps.chunk_by(|a, b| a.connection == b.connection);
    let (padding, mut bytes) = (vec![b'x'; 100_000], Vec::new());
    let padding_count = padding_bytes / padding.len() / connections.clone().count();
    for steps in connections {
        for _ in 0..padding_count {
            encode_command(&mut bytes, [&b"ECHO"[..], &padding].into_iter());
        }
        for request in steps.iter().flat_map(|step| &step.requests) {
            encode_command(&mut bytes, request.iter().map(Vec::as_slice));
        }
        bytes.extend(b"RESET\r\n");
    }
    [&bytes, EPILOGUE.as_bytes()].concat()
}

fn encrypt(socket: TcpStream, authority: &Authority) -> Box<dyn Stream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.certificate().as_bytes()).unwrap()).unwrap();
    #[expect(deprecated, reason = "the node uses the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    let tls = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    Box::new(StreamOwned::new(tls, socket))
}

/// Returns the replies, if the client reads them, and the resulting data.
fn run(
    target: Target,
    authority: &Authority,
    behavior: Behavior,
    pipeline: &[u8],
) -> (Option<String>, String) {
    let mut harness = Harness::new(&[target.plain], 0);
    let port = target.tls_port.unwrap_or(target.plain.port());
    let socket = TcpStream::connect((target.plain.ip(), port)).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    let plain = socket.try_clone().unwrap();
    let mut stream =
        if target.tls_port.is_some() { encrypt(plain, authority) } else { Box::new(plain) };
    stream.write_all(pipeline).expect("the server accepts the whole pipeline");
    if behavior == Behavior::Read {
        stream.write_all(b"QUIT\r\n").unwrap();
    }
    stream.flush().unwrap();
    if behavior == Behavior::HalfCloseAndRead {
        socket.shutdown(Shutdown::Write).unwrap();
    }
    let replies = matches!(behavior, Behavior::Read | Behavior::HalfCloseAndRead).then(|| {
        let mut replies = Vec::new();
        // A full socket has no room for the TLS `close_notify` alert.
        if let Err(error) = stream.read_to_end(&mut replies) {
            assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        }
        if behavior == Behavior::Read {
            replies.truncate(replies.len() - "+OK\r\n".len());
        }
        String::from_utf8_lossy(&replies).into_owned()
    });
    if behavior == Behavior::Close {
        drop((stream, socket));
    }
    wait::until("the last command has run", || {
        (query_text(target.plain, "GET done") == "1").then_some(())
    });
    (replies, harness.dump_state())
}

/// Returns the node and its TLS ports: the cluster port and the standalone port.
fn start_node(authority: &Authority, arguments: &[&str]) -> (Node, [u16; 2]) {
    let (mut node, identity) = (Node::prepare(&[], &[]), authority.issue("node"));
    let [certificate, key] = [("crt", identity.certificate), ("key", identity.key)].map(|file| {
        let path = node.dir().join(file.0);
        std::fs::write(&path, file.1).unwrap();
        path.display().to_string()
    });
    let ports = [free_port(), free_port()];
    let [cluster_port, standalone_port] = ports.map(|port| port.to_string());
    let common = [
        ["--tls-port", &cluster_port],
        ["--standalone-tls-port", &standalone_port],
        ["--tls-cert-file", &certificate],
        ["--tls-key-file", &key],
        ["--tls-auth-clients", "no"],
        ["--appendfsync", "no"],
        // An election would abort watches, and a pop behind a slow response would be rejected.
        ["--cluster-node-timeout", "30000"],
    ];
    node.set_arguments(&[common.as_flattened(), arguments].concat());
    node.enable_standalone_port();
    node.restart();
    (node, ports)
}

/// Each of `ports` is a plain address and the corresponding TLS port.
fn compare_behaviors(authority: &Authority, ports: &[(SocketAddr, u16)]) {
    use Behavior::{Close, HalfCloseAndRead, Read, StayWithoutReading};
    let (redis, grammar) = (Redis::start_newest(&[]), Grammar::parse(&[include_str!("grammar")]));
    let reference = Target { plain: redis.address(), tls_port: None };
    // A client that closes its socket with unread replies also discards its own unsent input.
    let cases = [
        (0, &[HalfCloseAndRead, Close][..], 4),
        (PADDING_BYTES, &[Read, HalfCloseAndRead, StayWithoutReading], 1),
    ];
    for (padding_bytes, behaviors, seed_count) in cases {
        for seed in seeds::range(1, seed_count) {
            let pipeline = pipeline(&grammar, seed, padding_bytes);
            let (expected_replies, expected_data) = run(reference, authority, Read, &pipeline);
            let targets = ports.iter().flat_map(|&(plain, tls_port)| {
                [None, Some(tls_port)].map(|tls_port| Target { plain, tls_port })
            });
            for (target, behavior) in targets.flat_map(|a| behaviors.iter().map(move |b| (a, *b))) {
                println!("seed {seed}, {} bytes, {target:?}, {behavior:?}", pipeline.len());
                let (replies, data) = run(target, authority, behavior, &pipeline);
                if replies.is_some() && replies != expected_replies {
                    let abridge = |it: Option<String>| it.map(|it| it.replace("xxxxxxxxxx", ""));
                    panic!("{:?}\nfrom Redis: {:?}", abridge(replies), abridge(expected_replies));
                }
                assert_eq!(data, expected_data);
            }
        }
    }
}

#[test]
fn single_node_runs_whole_pipelines_on_every_port() {
    let authority = Authority::new("tests");
    let (node, tls) = start_node(&authority, &["--cluster-enabled", "no"]);
    compare_behaviors(&authority, &[(node.address(), tls[0]), (node.standalone_address(), tls[1])]);
}

#[test]
fn follower_runs_whole_pipelines() {
    let authority = Authority::new("tests");
    let start = |_| start_node(&authority, &[]);
    let (nodes, tls): (_, Vec<_>) = (0..3).map(start).unzip();
    let cluster = Cluster::bootstrap(1, nodes);
    let node = cluster.followers_of("key")[0];
    compare_behaviors(&authority, &[(cluster.nodes[node].standalone_address(), tls[node][1])]);
}
