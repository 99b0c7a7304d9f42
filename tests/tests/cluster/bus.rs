//! Bus connections: key exchange, reconnect backoff, slow handshakes and unauthenticated floods.
//!
//! Timing assertions are lower bounds, which a slow machine cannot violate.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::wait;
use rustls::NamedGroup;
use rustls::server::Acceptor;

const TLS_ARGS: &[&str] = &["--tls-cluster", "yes", "--cluster-node-timeout", "1000"];

/// The HTTP/2 client preface and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Connection prefixes that stall before the first byte, in TLS, in the preface and before the
/// first request.
const INCOMPLETE_HANDSHAKES: [&[u8]; 5] = [b"", b"\x16", b"x", b"PRI * HTTP", PREFACE];

/// Adds a member whose bus port is the returned listener. Returns the invitation too.
fn invite(inviter: &Node, id: &str, port: u16, placement: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
    listener.set_nonblocking(true).expect("failed to set the blocking mode");
    let bus_port = listener.local_addr().expect("the socket is bound").port();
    let command = format!("CLUSTER INVITE {id} 127.0.0.1 {port} {bus_port} {placement}");
    let reply = wait::until("the invitation is recorded", || {
        query(inviter.address(), command.trim_end()).ok().filter(|reply| reply.as_error().is_none())
    });
    (listener, text(&reply))
}

/// Adds a member that is only a listening socket, and returns that socket.
fn fake_peer(inviter: &Node, number: u8) -> TcpListener {
    invite(inviter, &format!("{number:02x}").repeat(20), free_port(), "NEWSHARD").0
}

fn accept(listener: &TcpListener) -> TcpStream {
    wait::until("the node connects", || listener.accept().ok()).0
}

fn bus_address(node: &Node) -> SocketAddr {
    (node.address().ip(), node.bus_port()).into()
}

#[test]
fn key_exchange_uses_x25519() {
    let node = Node::start(TLS_ARGS);
    let mut stream = accept(&fake_peer(&node, 1));
    let mut acceptor = Acceptor::default();
    let accepted = loop {
        assert_ne!(acceptor.read_tls(&mut stream).expect("failed to read the ClientHello"), 0);
        if let Some(accepted) = acceptor.accept().expect("the ClientHello is valid") {
            break accepted;
        }
    };
    assert_eq!(accepted.client_hello().named_groups(), Some(&[NamedGroup::X25519][..]));
}

/// Closes every connection to `peer` until `duration` after `started`, and checks their number.
fn assert_backs_off(
    peer: &TcpListener,
    traffic_classes: u128,
    started: Instant,
    duration: Duration,
) {
    let mut attempts = 0;
    while started.elapsed() < duration {
        accept(peer);
        attempts += 1;
    }
    // Each class has six short delays and then at least 500 ms between attempts.
    let limit = traffic_classes * (7 + started.elapsed().as_millis() / 500);
    assert!(attempts <= limit, "{attempts} attempts in {:?}", started.elapsed());
}

#[test]
fn reconnects_back_off_when_a_peer_closes_every_connection() {
    let node = Node::start(&[]);
    let started = Instant::now();
    // The node connects for pings and for pub/sub.
    assert_backs_off(&fake_peer(&node, 1), 2, started, Duration::from_secs(10));
}

/// Heartbeats and log replication retry far more often than pings do.
#[test]
fn a_leader_backs_off_when_its_follower_closes_every_connection() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "1000"]);
    let leader = cluster.leader_of("key");
    let [follower, other] = [1, 2].map(|step| (leader + step) % 3);
    cluster.nodes[other].kill();
    cluster.nodes[follower].kill();
    let started = Instant::now();
    let peer = TcpListener::bind(bus_address(&cluster.nodes[follower])).expect("the port is free");
    peer.set_nonblocking(true).expect("failed to set the blocking mode");
    assert_backs_off(&peer, 5, started, Duration::from_secs(5));
}

#[test]
fn concurrent_handshakes_are_limited() {
    let node = Node::start(&["--tls-cluster", "yes", "--cluster-node-timeout", "6000"]);
    let started = Instant::now();
    let peers: Vec<_> = (1..=12).map(|number| fake_peer(&node, number)).collect();
    let mut streams = Vec::new();
    // Eight for pings and eight for pub/sub. The next one waits for half the node timeout.
    wait::until("a 17th handshake starts", || {
        for (stream, _) in peers.iter().filter_map(|peer| peer.accept().ok()) {
            stream.set_nonblocking(true).expect("failed to set the blocking mode");
            streams.push(stream);
        }
        let has_hello = |stream: &&TcpStream| stream.peek(&mut [0]).is_ok_and(|count| count > 0);
        (streams.iter().filter(has_hello).count() > 16).then_some(())
    });
    assert!(started.elapsed() >= Duration::from_secs(3), "{:?}", started.elapsed());
}

/// Forwards a connection after a delay that is longer than the timeouts of pings and heartbeats.
fn forward_delayed(client: TcpStream, target: SocketAddr) -> io::Result<()> {
    fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    }
    thread::sleep(Duration::from_millis(1200));
    let server = TcpStream::connect(target)?;
    thread::scope(|scope| {
        scope.spawn(|| copy(&server, &client));
        copy(&client, &server)
    })?;
    drop(client);
    Ok(())
}

#[test]
fn handshake_may_outlast_its_rpc() {
    let (leader, joiner) = (Node::start(TLS_ARGS), Node::start(TLS_ARGS));
    let id = query_text(joiner.address(), "CLUSTER MYID");
    let (proxy, invitation) = invite(&leader, &id, joiner.address().port(), "");
    proxy.set_nonblocking(false).expect("failed to set the blocking mode");
    let target = bus_address(&joiner);
    thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            thread::spawn(move || forward_delayed(client, target));
        }
    });
    let mut conn = RespConnection::connect(joiner.address()).expect("failed to connect");
    assert_eq!(
        text(&conn.call(&["CLUSTER", "FORM", &invitation]).expect("the server replies")),
        "OK"
    );
    wait::until("the new node is a voter", || {
        (info(leader.address(), "quoris_voters") == Some(2)).then_some(())
    });
}

/// Opens a connection that sends one of `INCOMPLETE_HANDSHAKES` and then stalls.
fn stalled_connection(address: SocketAddr, number: usize) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(30))?;
    stream.write_all(INCOMPLETE_HANDSHAKES[number % INCOMPLETE_HANDSHAKES.len()])?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn is_open(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0; 1024]) {
        Ok(count) => count > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}

fn open_fd_count(node: &Node) -> usize {
    let directory = format!("/proc/{}/fd", node.pid().expect("the node is running"));
    std::fs::read_dir(directory).expect("failed to list the node's file descriptors").count()
}

fn open_socket_count(node: &Node) -> usize {
    let directory = format!("/proc/{}/fd", node.pid().expect("the node is running"));
    let entries = std::fs::read_dir(directory).expect("failed to list the node's file descriptors");
    let targets = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
}

#[test]
fn a_node_that_reloads_closes_its_connections() {
    const RELOADS: usize = 12;
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 1) redis.call('FLUSHDB') while true do end";
    // With one node per shard, the same node leads after each reload.
    let cluster = Cluster::start(3, 1, &["--script-time-limit", "50"]);
    let node = &cluster.nodes[cluster.leader_of("key")];
    let sockets_before = open_socket_count(node);
    for _ in 0..RELOADS {
        wait::until("the script is stopped", || {
            let mut connection = RespConnection::connect(node.address()).ok()?;
            let reply = connection.call(&["EVAL", SCRIPT, "1", "key"]).ok()?;
            reply.as_error()?.contains("script-time-limit").then_some(())
        });
        wait::until("the node has reloaded", || {
            (text(&query(node.address(), "EXISTS key").ok()?) == "0").then_some(())
        });
        cluster.wait_until_healthy();
    }
    wait::until("the connections from before the reloads are closed", || {
        (open_socket_count(node) < sockets_before + RELOADS).then_some(())
    });
}

#[test]
fn unauthenticated_connections_are_limited_and_time_out() {
    let node = Node::start(&[]);
    let limit = open_fd_count(&node) + 200;
    let connect =
        |number| stalled_connection(bus_address(&node), number).expect("failed to connect");
    let mut streams: Vec<_> = (0..400).map(connect).collect();
    wait::until("the node has closed all connections", || {
        assert!(open_fd_count(&node) < limit, "{} file descriptors", open_fd_count(&node));
        streams.retain(is_open);
        streams.is_empty().then_some(())
    });
    assert_eq!(query_text(node.address(), "SET key value"), "OK");
}

#[test]
fn unauthenticated_input_is_bounded() {
    let node = Node::start(&[]);
    let mut stream = TcpStream::connect(bus_address(&node)).expect("failed to connect");
    stream.write_all(PREFACE).expect("the connection is open");
    // A frame of an unknown type, which HTTP/2 tells the receiver to skip.
    let frame = [&[0, 0x40, 0, 0xf0, 0, 0, 0, 0, 0][..], &[0; 0x4000]].concat();
    // 64 MiB is more than the kernel's socket buffers hold.
    let sent = (0..4096).take_while(|_| stream.write_all(&frame).is_ok()).count();
    assert!(sent < 4096);
}

#[test]
fn connection_flood_does_not_lock_out_peers() {
    for tls in ["yes", "no"] {
        let arguments = ["--tls-cluster", tls, "--cluster-node-timeout", "1000"];
        let mut cluster = Cluster::from_nodes(1, vec![Node::start(&arguments)]);
        let target = bus_address(&cluster.nodes[0]);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let open = move |number| stalled_connection(target, number).ok();
        let mut streams: VecDeque<_> = (0..200).filter_map(open).collect();
        let flood = thread::spawn({
            let is_stopped = Arc::clone(&is_stopped);
            move || {
                // Replaces each connection that the node closes.
                for number in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                    streams.retain(is_open);
                    streams.extend((streams.len()..200).filter_map(|index| open(index + number)));
                    thread::sleep(Duration::from_millis(10));
                }
            }
        });
        cluster.join(Node::start(&arguments), "");
        is_stopped.store(true, Ordering::Relaxed);
        flood.join().expect("the flood does not panic");
    }
}
