//! Starts the servers under test and reads their CPU and memory usage.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};
use quoris_tests::client::{info, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::{Redis, start_cluster};
use quoris_tests::ports::free_port;
use quoris_tests::prerequisite::Product;
use quoris_tests::{delay, wait};
use tempfile::TempDir;

use crate::idle_server;

/// The persistence mode of a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// No persistence.
    Memory,
    /// A log with `appendfsync no`.
    Log,
    /// A log with `appendfsync always`.
    Always,
}

/// A server under test, with its replicas if any.
pub struct Server {
    /// Where to send requests.
    pub address: SocketAddr,
    /// The process that listens on `address`.
    pub pid: u32,
    nodes: Vec<Node>,
    processes: Vec<Child>,
    _dirs: Vec<TempDir>,
}

impl Drop for Server {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Server {
    fn from_nodes(nodes: Vec<Node>) -> Server {
        let (address, pid) = (nodes[0].address(), nodes[0].pid().expect("the node is running"));
        Server { address, pid, nodes, processes: Vec::new(), _dirs: Vec::new() }
    }

    /// The nodes behind the standalone port of the first one.
    fn from_gateways(nodes: Vec<Node>) -> Server {
        let mut server = Server::from_nodes(nodes);
        server.address = server.nodes[0].standalone_address();
        server
    }

    /// One endpoint of a node that the caller keeps running.
    pub fn endpoint_of(node: &Node, address: SocketAddr) -> Server {
        let pid = node.pid().expect("the node is running");
        Server { address, pid, nodes: Vec::new(), processes: Vec::new(), _dirs: Vec::new() }
    }

    fn from_processes(port: u16, processes: Vec<Child>, dirs: Vec<TempDir>) -> Server {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let pid = processes[0].id();
        Server { address, pid, nodes: Vec::new(), processes, _dirs: dirs }
    }

    /// CPU time that the process behind `address` has used so far, all threads.
    pub fn cpu_time(&self) -> Duration {
        cpu_time_of(self.pid)
    }

    /// Waits until no process of the server has work left, and returns the CPU time of them all.
    pub fn total_cpu_time_when_idle(&self) -> Duration {
        let nodes = self.nodes.iter().filter_map(Node::pid);
        let pids: Vec<u32> = nodes.chain(self.processes.iter().map(Child::id)).collect();
        pids.iter().copied().for_each(wait_until_idle);
        if pids.len() > 1 {
            // Followers get their last entries and the commit index after pauses of a millisecond.
            thread::sleep(Duration::from_millis(3));
            pids.iter().copied().for_each(wait_until_idle);
        }
        pids.into_iter().map(cpu_time_of).sum()
    }

    /// Whether the node behind `address` is a follower.
    pub fn is_follower(&self) -> bool {
        let role = |node: &Node| info::<String>(node.address(), "role");
        self.nodes.first().and_then(role).is_some_and(|role| role == "slave")
    }

    /// Resident memory of the process behind `address`, in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kilobytes = line.and_then(|line| line.split_whitespace().next());
        Ok(kilobytes.context("no VmRSS")?.parse::<u64>()? * 1024)
    }
}

/// One redis-server, pinned to the first core.
pub fn redis(durability: Durability) -> Result<Server> {
    peer(Product::Redis8, durability)
}

/// One server of `product`, pinned to the first core.
pub fn peer(product: Product, durability: Durability) -> Result<Server> {
    peer_standalone(product, durability, true)
}

/// One redis-server without persistence that runs on any core.
pub fn redis_unpinned() -> Result<Server> {
    peer_standalone(Product::Redis8, Durability::Memory, false)
}

fn peer_standalone(product: Product, durability: Durability, pinned: bool) -> Result<Server> {
    let dir = TempDir::new()?;
    let port = free_port();
    let path = dir.path().to_str().context("path")?;
    let process = peer_process((product, durability), port, path, None, pinned)?;
    let server = Server::from_processes(port, vec![process], vec![dir]);
    wait::until("redis-server replies", || query(server.address, "PING").ok());
    Ok(server)
}

/// The idle server, pinned to the first core. It answers every request with `reply`.
pub fn idle(reply: &str) -> Result<Server> {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut command = pinned_command(&std::env::current_exe()?);
    let process = command.args([idle_server::FLAG, &address.to_string(), reply]).spawn()?;
    let server = Server::from_processes(address.port(), vec![process], Vec::new());
    wait::until("the idle server replies", || query(server.address, "PING").ok());
    Ok(server)
}

/// twemproxy in front of `backend`. Fails if `nutcracker` is not installed.
pub fn twemproxy(backend: &Server) -> Result<Server> {
    let (dir, port) = (TempDir::new()?, free_port());
    let (path, backend) = (dir.path().join("nutcracker.yml"), backend.address);
    let pool = format!("  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - {backend}:1\n");
    fs::write(&path, format!("pool:\n{pool}"))?;
    let mut command = Command::new("nutcracker");
    command.arg("--conf-file").arg(path).args(["--stats-addr", "127.0.0.1", "--stats-port"]);
    let process = command.arg(free_port().to_string()).stderr(Stdio::null()).spawn();
    let server = Server::from_processes(port, vec![process.context("nutcracker")?], vec![dir]);
    wait::until("twemproxy replies", || query(server.address, "PING").ok());
    Ok(server)
}

/// A redis-server with two asynchronous replicas.
pub fn redis_replicated(durability: Durability) -> Result<Server> {
    peer_replicated(Product::Redis8, durability)
}

/// A server of `product` with two asynchronous replicas.
pub fn peer_replicated(product: Product, durability: Durability) -> Result<Server> {
    peer_in_zones(product, durability, None)
}

/// Like [`peer_replicated`], with a `round_trip` added between the master and its replicas.
pub fn peer_in_zones(
    product: Product,
    durability: Durability,
    round_trip: Option<Duration>,
) -> Result<Server> {
    let (mut processes, mut dirs, mut ports) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..3 {
        let dir = TempDir::new()?;
        let port = free_port();
        let path = dir.path().to_str().context("path")?.to_owned();
        let relay = |master: &u16| round_trip.map_or(Ok(*master), |it| delay::relay(*master, it));
        let master_port = ports.first().map(relay).transpose()?;
        processes.push(peer_process((product, durability), port, &path, master_port, false)?);
        ports.push(port);
        dirs.push(dir);
    }
    let server = Server::from_processes(ports[0], processes, dirs);
    wait::until("both replicas are online", || {
        let info = text(&query(server.address, "INFO replication").ok()?);
        (info.matches("state=online").count() == 2).then_some(())
    });
    Ok(server)
}

fn peer_process(
    (product, durability): (Product, Durability),
    port: u16,
    dir: &str,
    master_port: Option<u16>,
    pinned: bool,
) -> Result<Child> {
    let program = product.program();
    let mut command = if pinned { pinned_command(&program) } else { Command::new(program) };
    command.args(["--port", &port.to_string(), "--dir", dir, "--save", "", "--daemonize", "no"]);
    command.args(["--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0"]);
    match durability {
        Durability::Memory => command.args(["--appendonly", "no"]),
        Durability::Log => command.args(["--appendonly", "yes", "--appendfsync", "no"]),
        Durability::Always => command.args(["--appendonly", "yes", "--appendfsync", "always"]),
    };
    if let Some(leader) = master_port {
        command.args(["--replicaof", "127.0.0.1", &leader.to_string()]);
    }
    command.stdout(Stdio::null()).spawn().context("start redis-server (Debian: redis-server)")
}

/// One Quoris node, pinned to the first core.
pub fn quoris(durability: Durability) -> Server {
    Server::from_nodes(vec![Node::start_with_launcher(PIN_LAUNCHER, &quoris_arguments(durability))])
}

/// Like [`quoris`]; requests go to the standalone port.
pub fn quoris_gateway(durability: Durability) -> Server {
    let mut node = Node::prepare(PIN_LAUNCHER, &quoris_arguments(durability));
    node.enable_standalone_port();
    node.restart();
    Server::from_gateways(vec![node])
}

/// A shard of three Quoris nodes; requests go to the standalone port of a follower.
pub fn quoris_follower(durability: Durability) -> Server {
    let cluster = Cluster::start_gateways(3, &stable_leader_arguments(durability));
    let follower = cluster.followers_of("key")[0];
    let mut nodes = cluster.nodes;
    nodes.swap(0, follower);
    Server::from_gateways(nodes)
}

/// Three shards of one Quoris node each; requests go to the standalone port of the first.
pub fn quoris_sharded(durability: Durability) -> Server {
    let arguments = stable_leader_arguments(durability);
    let nodes = (0..3).map(|_| Node::start_gateway(&arguments)).collect();
    Server::from_gateways(Cluster::bootstrap(3, nodes).nodes)
}

/// One Quoris node that runs on any core.
pub fn quoris_unpinned(durability: Durability) -> Server {
    Server::from_nodes(vec![Node::start(&quoris_arguments(durability))])
}

/// A shard of three Quoris nodes; requests go to its leader.
pub fn quoris_replicated(durability: Durability) -> Server {
    leader_of(Cluster::start(1, 3, &quoris_arguments(durability)))
}

/// Like [`quoris_replicated`], with a `round_trip` added between any two nodes.
pub fn quoris_in_zones(durability: Durability, round_trip: Duration) -> Result<Server> {
    shard_in_zones(&quoris_arguments(durability), round_trip).map(leader_of)
}

/// A shard of three nodes with standalone ports, and a `round_trip` added between any two.
pub fn shard_in_zones(arguments: &[&str], round_trip: Duration) -> Result<Cluster> {
    let start = |_| {
        let mut node = Node::prepare(&[], &[]);
        let port = delay::relay(node.bus_port(), round_trip)?.to_string();
        node.set_arguments(&[arguments, &["--cluster-announce-bus-port", &port]].concat());
        node.enable_standalone_port();
        node.restart();
        Ok(node)
    };
    Ok(Cluster::bootstrap(1, (0..3).map(start).collect::<Result<_>>()?))
}

fn leader_of(cluster: Cluster) -> Server {
    let leader = cluster.leaders()[0];
    let mut nodes = cluster.nodes;
    // The first process is the one whose CPU time is reported.
    nodes.swap(0, leader);
    Server::from_nodes(nodes)
}

/// Returns the node flags for a persistence mode.
pub fn quoris_arguments(durability: Durability) -> [&'static str; 2] {
    match durability {
        Durability::Memory => ["--persistence", "none"],
        Durability::Log => ["--appendfsync", "no"],
        Durability::Always => ["--appendfsync", "always"],
    }
}

/// Like [`quoris_arguments`], and neither a stall nor the location of the clients moves a leader.
pub fn stable_leader_arguments(durability: Durability) -> Vec<&'static str> {
    let flags = ["--cluster-node-timeout", "3000", "--cluster-balance-leaders", "no"];
    [&quoris_arguments(durability)[..], &flags].concat()
}

pub const PIN_LAUNCHER: &[&str] = &["taskset", "-c", "0"];

fn pinned_command(program: &Path) -> Command {
    let mut command = Command::new(PIN_LAUNCHER[0]);
    command.args(&PIN_LAUNCHER[1..]).arg(program);
    command
}

/// Pins this process, the load generator, to the second core.
pub fn pin_load() {
    let pid = std::process::id().to_string();
    let _ = Command::new("taskset").args(["-p", "-c", "1", &pid]).stdout(Stdio::null()).status();
}

/// Allows this process to run on both cores again.
pub fn unpin_load() {
    let pid = std::process::id().to_string();
    let _ = Command::new("taskset").args(["-p", "-c", "0,1", &pid]).stdout(Stdio::null()).status();
}

/// Returns the CPU time of all threads of a process.
pub fn cpu_time_of(pid: u32) -> Duration {
    thread_cpu_times(pid).map(|(_, time)| time).sum()
}

/// Returns the ID and the CPU time of each thread of a process.
pub fn thread_cpu_times(pid: u32) -> impl Iterator<Item = (OsString, Duration)> {
    thread_files(pid, "schedstat").filter_map(|(thread, text)| {
        Some((thread, Duration::from_nanos(text.split_whitespace().next()?.parse().ok()?)))
    })
}

/// Waits until no thread of a process is running or waits for a core. The kernel updates the CPU time
/// of a running thread only at its timer ticks.
fn wait_until_idle(pid: u32) {
    loop {
        thread::sleep(Duration::from_micros(500));
        // The state follows the parenthesized name.
        if !thread_files(pid, "stat").any(|(_, stat)| stat.contains(") R ")) {
            return;
        }
    }
}

/// Returns the ID of each thread of a process, and the contents of its file `name`.
fn thread_files(pid: u32, name: &str) -> impl Iterator<Item = (OsString, String)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(move |it| {
        Some((it.file_name(), fs::read_to_string(it.path().join(name)).ok()?))
    })
}

/// Describes the CPU and kernel for the report header.
pub fn describe_machine() -> String {
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("\t: ?");
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = cpus.matches("processor\t").count();
    format!("{} cores,{}, Linux {}", cores, model.trim_start_matches(['\t', ':']), kernel.trim())
}

/// Returns the name and version of a peer, such as "Redis 8.8.0".
pub fn version_of(product: Product) -> Result<String> {
    let output = Command::new(product.program()).arg("--version").output()?;
    let output = String::from_utf8_lossy(&output.stdout);
    let version = output.split(' ').find_map(|word| word.strip_prefix("v="));
    let name = if product == Product::Valkey9 { "Valkey" } else { "Redis" };
    Ok(format!("{name} {}", version.context("no version")?))
}

/// A Redis Cluster without persistence.
pub struct RedisCluster {
    pub addresses: Vec<SocketAddr>,
    servers: Vec<Redis>,
}

impl RedisCluster {
    pub fn cpu_time(&self) -> Duration {
        self.servers.iter().map(|server| cpu_time_of(server.pid())).sum()
    }

    pub fn start(nodes: usize, replicas: usize) -> RedisCluster {
        let servers = start_cluster(Product::Redis8, nodes, replicas);
        RedisCluster { addresses: servers.iter().map(Redis::address).collect(), servers }
    }
}
