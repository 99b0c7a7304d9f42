//! The conventions of a system service: signals, log rotation, the PID file, systemd and the Unix
//! socket.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use quoris_tests::client::{query, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port_range;
use quoris_tests::subprocess::run;
use quoris_tests::wait;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn call_on_socket(node: &Node, commands: &str) -> String {
    run("redis-cli", &["-s", node.data_dir().join("socket").to_str().unwrap()], commands).stdout
}

#[test]
fn sighup_is_ignored() {
    let mut node = Node::start(&[]);
    node.signal("-HUP");
    assert_eq!(query_text(node.address(), "SET k v"), "OK");
    assert!(node.terminate().unwrap().success());
}

#[test]
fn log_file_keeps_its_mode_and_is_reopened() {
    let mut node = Node::prepare(&[], &[]);
    let log = node.dir().join("node.log");
    fs::write(&log, "").unwrap();
    fs::set_permissions(&log, Permissions::from_mode(0o640)).unwrap();
    node.set_arguments(&["--logfile", log.to_str().unwrap()]);
    node.restart();
    assert_eq!(mode(&log), 0o640);
    fs::rename(&log, log.with_extension("1")).unwrap();
    assert_eq!(query_text(node.address(), "SAVE"), "OK");
    node.terminate().unwrap();
    assert!(fs::read_to_string(&log).unwrap().contains("snapshot request finished"));
}

#[test]
fn pidfile_and_systemd_follow_the_process() {
    let flags = ["--supervised", "systemd", "--pidfile", "pid", "--unixsocket", "socket"];
    for mut node in
        [Node::prepare(&[], &flags), Node::prepare_host(1, [2; 2].map(free_port_range), 2, &flags)]
    {
        let (socket, pidfile) = (node.dir().join("notify"), node.data_dir().join("pid"));
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        let receive = || {
            let mut message = [0; 256];
            let len = systemd.recv(&mut message).unwrap();
            String::from_utf8_lossy(&message[..len]).into_owned()
        };
        node.set_launcher(&["env", &format!("NOTIFY_SOCKET={}", socket.display())]);
        node.restart();
        assert!(receive().contains("READY=1"));
        assert_eq!(node.run_until_exit().code, Some(1), "a second start fails");
        assert_eq!(fs::read_to_string(&pidfile).unwrap().trim().parse().ok(), node.pid());
        assert!(node.terminate().unwrap().success());
        assert!(receive().contains("STOPPING=1") && !pidfile.exists());
    }
    // Redis's stock configuration names a file that only root can write.
    Node::start(&["--pidfile", "/nonexistent/pid"]).wait_for_log("failed to write the PID file");
}

#[test]
fn unix_socket_forwards_and_survives_a_crash() {
    let socket = ["--unixsocket", "socket", "--unixsocketperm", "770"];
    let timeouts = ["--cluster-node-timeout", "10000", "--standalone-timeout", "100000"];
    let mut cluster = Cluster::start_gateways(3, &[socket, timeouts].concat());
    let follower = cluster.followers_of("k")[0];
    let node = &mut cluster.nodes[follower];
    let path = node.data_dir().join("socket");
    assert_eq!(call_on_socket(node, "SET k v"), "OK\n");
    node.kill();
    node.restart();
    let intruder = Node::prepare(&[], &["--unixsocket", path.to_str().unwrap()]);
    assert!(intruder.run_until_exit().stderr.contains("cannot listen"));
    assert_eq!(call_on_socket(node, "GET k"), "v\n");
    assert!(call_on_socket(node, "CLIENT INFO").contains("flags=U"));
    assert_eq!(mode(&path), 0o770);
    node.terminate().unwrap();
    assert!(!path.exists());
}

#[test]
fn port_0_with_a_unix_socket_opens_no_client_port() {
    let mut node = Node::prepare(&[], &["--port", "0", "--unixsocket", "socket"]);
    node.spawn();
    let port = wait::until("the socket answers", || {
        assert!(!node.has_exited(), "the node has exited");
        let info = call_on_socket(&node, "INFO server");
        info.lines().find_map(|line| line.strip_prefix("tcp_port:")?.parse::<u16>().ok())
    });
    assert!(query(([127, 0, 0, 1], port).into(), "PING").is_err());
    assert_eq!(call_on_socket(&node, "SET k v"), "OK\n");
}
