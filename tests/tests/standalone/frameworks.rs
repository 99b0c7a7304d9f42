//! Job queues, caches and client libraries without cluster support, during faults.
//!
//! Each program in `clients/frameworks.*` runs one job after another. For every line on its input it
//! prints `busy` once three more have completed. After `stop` it prints how many jobs have failed
//! and how many have run more than once.

mod queues;

use std::process::Command;

use quoris_tests::binaries::root;
use quoris_tests::client::query_text;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::{free_port, free_port_range};
use quoris_tests::prerequisite::{seaweedfs, skip};
use quoris_tests::program::{Program, javascript, python};
use quoris_tests::subprocess::{cli, run, run_command};
use quoris_tests::{http, wait};
use tempfile::TempDir;

use super::colocation::{colocate, migrate_to_next_shard, slot_of};
use super::sentinel::{master_of, start_sentinels};
use super::{ARGUMENTS, Client, shards};

const FRAMEWORKS: [&str; 7] =
    ["bullmq", "celery", "channels", "django", "rq", "seaweedfs", "sidekiq"];

struct Programs {
    running: Vec<(&'static str, Program)>,
    _dir: TempDir,
}

impl Programs {
    /// A job that has not completed after `job_timeout_s` counts as failed.
    fn start(names: &[&'static str], (mode, port): (&str, u16), job_timeout_s: u32) -> Programs {
        let dir = TempDir::new().expect("failed to create a temp directory");
        let start = |name: &&'static str| {
            let mut command = match *name {
                "bullmq" | "ioredis" | "node-redis" => javascript("tests/clients/frameworks.js"),
                "sidekiq" => {
                    let mut ruby =
                        is_installed("sidekiq", "--version").then(|| Command::new("ruby"))?;
                    ruby.arg(root().join("tests/clients/frameworks.rb"));
                    ruby
                }
                _ => python("tests/clients/frameworks.py"),
            };
            if *name == "seaweedfs" {
                command.env("WEED", seaweedfs()).env("FRAMEWORK_DIR", dir.path());
                command.env("FRAMEWORK_PORTS", free_port_range(4).to_string());
            }
            command.args([name, mode, &port.to_string(), &job_timeout_s.to_string()]);
            Some((*name, Program::start(command)))
        };
        let mut programs =
            Programs { running: names.iter().filter_map(start).collect(), _dir: dir };
        programs.wait_for_progress();
        programs
    }

    fn wait_for_progress(&mut self) {
        self.running.iter_mut().for_each(|(_, program)| program.write_line("round"));
        self.running
            .iter()
            .for_each(|(name, program)| assert_eq!(program.read_line(), "busy", "{name}"));
    }

    /// Returns each program's name and summary.
    fn stop(mut self) -> Vec<(&'static str, String)> {
        self.running.iter_mut().for_each(|(_, program)| program.write_line("stop"));
        let summaries: Vec<_> =
            self.running.iter().map(|(name, it)| (*name, it.read_line())).collect();
        println!("{summaries:?}");
        summaries
    }
}

fn is_installed(program: &str, version_option: &str) -> bool {
    let is_installed = Command::new(program).arg(version_option).output().is_ok();
    if !is_installed {
        skip(&format!("{program} is not installed"));
    }
    is_installed
}

/// Makes `node` the leader.
fn transfer_to(cluster: &Cluster, node: usize) {
    wait::until("the leadership has been transferred", || {
        (cluster.leader_of("key") == node).then_some(()).or_else(|| {
            query_text(cluster.nodes[node].address(), "CLUSTER FAILOVER");
            None
        })
    });
}

#[test]
fn frameworks_see_no_error_while_their_gateway_survives() {
    let mut cluster = Cluster::start_gateways(3, &["--standalone-timeout", "100000"]);
    let port = cluster.nodes[0].standalone_address().port();
    let mut programs = Programs::start(&FRAMEWORKS, ("plain", port), 120);
    for leader in [1, 2] {
        transfer_to(&cluster, 0);
        programs.wait_for_progress();
        transfer_to(&cluster, leader);
        cluster.nodes[leader].kill();
        programs.wait_for_progress();
        cluster.nodes[leader].restart();
        transfer_to(&cluster, leader);
        cluster.nodes[leader].signal("-STOP");
        programs.wait_for_progress();
        cluster.nodes[leader].signal("-CONT");
        programs.wait_for_progress();
    }
    for (name, summary) in programs.stop() {
        assert_eq!(summary, "0 errors, 0 repeated", "{name}");
    }
}

#[test]
fn frameworks_see_no_error_while_their_colocated_database_migrates() {
    let cluster = shards::start(3, 1, &[]);
    colocate(&cluster, "--db 0").success();
    let (port, slot) = (cluster.nodes[0].standalone_address().port(), slot_of(&cluster, "db 0"));
    let mut programs = Programs::start(&FRAMEWORKS, ("plain", port), 120);
    for _ in 0..4 {
        migrate_to_next_shard(&cluster, &slot);
        programs.wait_for_progress();
    }
    for (name, summary) in programs.stop() {
        assert_eq!(summary, "0 errors, 0 repeated", "{name}");
    }
}

#[test]
fn frameworks_see_no_error_on_a_process_with_several_nodes() {
    let host = super::spread::Host::start(&[]);
    let programs = Programs::start(&FRAMEWORKS, ("plain", host.standalone_port), 120);
    for (name, summary) in programs.stop() {
        assert_eq!(summary, "0 errors, 0 repeated", "{name}");
    }
}

#[test]
fn frameworks_need_no_rule_while_the_cluster_grows_and_nodes_are_killed() {
    let mut cluster = shards::start(1, 1, &[]);
    let (port, seed) =
        (cluster.nodes[0].standalone_address().port(), cluster.nodes[0].address().to_string());
    let names = ["celery", "django", "rq", "sidekiq"];
    let mut programs = Programs::start(&names, ("plain", port), 120);
    let mut added = [3, 1, 1]
        .map(|count| (0..count).map(|_| Node::start_gateway(&ARGUMENTS)).collect::<Vec<_>>());
    for nodes in &added {
        let addresses: Vec<_> = nodes.iter().map(|node| node.address().to_string()).collect();
        let mut arguments = vec!["add-shard", "--no-colocate", "--yes", "--node", &seed];
        arguments.extend(addresses.iter().map(String::as_str));
        cli(&arguments).success();
        programs.wait_for_progress();
    }
    // The leader is among them.
    for node in &mut added[0] {
        node.kill();
        programs.wait_for_progress();
        node.restart();
        wait::until("the cluster is healthy", || {
            (cli(&["check", &seed]).code == Some(0)).then_some(())
        });
    }
    for (name, summary) in programs.stop() {
        assert_eq!(summary, "0 errors, 0 repeated", "{name}");
    }
    // Without replicas a shard is down until its node has restarted, so jobs may time out.
    let mut programs = Programs::start(&names, ("plain", port), 5);
    for node in added[1..].iter_mut().flatten().chain(&mut cluster.nodes) {
        node.kill();
        node.restart();
        programs.wait_for_progress();
    }
    programs.stop();
}

/// Three nodes behind the load balancer of the manual, which listens on `port`.
struct Balanced {
    cluster: Cluster,
    port: u16,
    admin_ports: [u16; 3],
    haproxy: Program,
}

fn wait_until_ready(admin_port: u16) {
    wait::until("the gateway is ready", || {
        http::get(admin_port, "/readyz/standalone", "").starts_with("HTTP/1.1 200").then_some(())
    });
}

fn start_behind_haproxy(shards: usize, is_sticky: bool) -> Balanced {
    let (port, admin_ports) = (free_port(), [(); 3].map(|()| free_port()));
    let start = |admin: u16| {
        Node::start_gateway(&[&ARGUMENTS[..], &["--admin-port", &admin.to_string()]].concat())
    };
    let cluster = Cluster::bootstrap(shards, admin_ports.map(start).into());
    let recipe = std::fs::read_to_string(root().join("deploy/haproxy.cfg"));
    let mut config = recipe
        .expect("the file exists")
        .replace("${QUORIS_LISTEN-:6379}", &format!("127.0.0.1:{port}"));
    for (number, (node, admin)) in (1..).zip(cluster.nodes.iter().zip(admin_ports)) {
        let server = format!("{} port {admin}", node.standalone_address());
        config =
            config.replace(&format!("\"${{QUORIS_HOST_{number}-10.0.0.{number}}}:6479\""), &server);
    }
    if !is_sticky {
        config = config.replace("stick on src", "balance leastconn");
    }
    admin_ports.into_iter().for_each(wait_until_ready);
    let dir = TempDir::new().expect("failed to create a temp directory");
    std::fs::write(dir.path().join("haproxy.cfg"), config).expect("failed to write the file");
    let mut haproxy = Command::new("haproxy");
    haproxy.arg("-db").arg("-f").arg(dir.path().join("haproxy.cfg"));
    let haproxy = Program::start(haproxy);
    let address = ([127, 0, 0, 1], port).into();
    wait::until("HAProxy listens", || std::net::TcpStream::connect(address).ok());
    assert_eq!(Client::connect(address).call("PING"), "PONG");
    Balanced { cluster, port, admin_ports, haproxy }
}

#[test]
fn tools_behind_haproxy_report_the_whole_cluster() {
    if !is_installed("haproxy", "-v") || !is_installed("prometheus-redis-exporter", "-version") {
        return;
    }
    let Balanced { cluster, port, haproxy: _haproxy, .. } =
        start_behind_haproxy(3, /* is_sticky */ false);
    colocate(&cluster, "--db 1").success();
    let url = format!("redis://127.0.0.1:{port}");
    let redis_cli = |mode: &str| {
        let mut command = Command::new("stdbuf");
        command.args(["-oL", "redis-cli", "-u", &url, mode]);
        command
    };
    let monitor = Program::start(redis_cli("monitor"));
    assert_eq!(monitor.read_line(), "OK");
    let mut clients = [0, 1, 2].map(|node| shards::connect(&cluster, node));
    for (client, key) in clients.iter_mut().zip(["a", "b", "c"]) {
        client.call(&format!("SET {key} value"));
        while !monitor.read_line().contains(&format!("\"SET\" {key:?}")) {}
    }
    drop(monitor);

    let stat = Program::start(redis_cli("--stat"));
    wait::until("--stat shows all keys and clients", || {
        matches!(
            stat.read_line().split_whitespace().collect::<Vec<_>>()[..],
            ["3", _, "4", "0", ..]
        )
        .then_some(())
    });
    drop(stat);
    let report = run_command(redis_cli("--bigkeys"), "").success();
    assert!(report.contains("3 strings with 15 bytes"), "{report}");

    let (mut exporter, metrics_port) = (Command::new("prometheus-redis-exporter"), free_port());
    let listen_address = format!("127.0.0.1:{metrics_port}");
    exporter.args(["-redis.addr", &url, "-web.listen-address", &listen_address]);
    let _exporter = Program::start(exporter);
    wait::until("the exporter listens", || std::net::TcpStream::connect(&listen_address).ok());
    let samples = [
        "redis_up 1",
        "redis_connected_clients 4",
        "redis_db_keys{db=\"db0\"} 3",
        "redis_commands_total{cmd=\"set\"} 3",
    ];
    // Each scrape has a new connection.
    for _ in &cluster.nodes {
        wait::until("the exporter reports all nodes", || {
            let metrics = run("curl", &["-s", &format!("{listen_address}/metrics")], "").success();
            samples.iter().all(|sample| metrics.lines().any(|line| line == *sample)).then_some(())
        });
    }

    let rq = |arguments: &[&str]| {
        let mut command = python("target/python/bin/rq");
        command.args(arguments).args(["--url", &format!("{url}/1")]);
        command
    };
    run_command(rq(&["enqueue", "os.getpid", "--queue", "waiting"]), "").success();
    let _workers = [(); 2].map(|()| Program::start(rq(&["worker", "empty"])));
    wait::until("rq info lists the job and both workers", || {
        let report = run_command(rq(&["info", "waiting", "empty"]), "").success();
        (report.contains("1 jobs total") && report.contains("2 workers")).then_some(())
    });
}

/// Commands that were in flight on a failed gateway have an unknown outcome, so jobs may fail or run
/// twice.
#[test]
fn frameworks_continue_behind_haproxy_after_each_gateway_fails() {
    if !is_installed("haproxy", "-v") {
        return;
    }
    let Balanced { mut cluster, port, admin_ports, haproxy: _haproxy } =
        start_behind_haproxy(1, /* is_sticky */ true);
    let mut programs = Programs::start(&FRAMEWORKS, ("plain", port), 5);
    for (node, admin_port) in admin_ports.into_iter().enumerate() {
        cluster.nodes[node].kill();
        programs.wait_for_progress();
        cluster.nodes[node].restart();
        wait_until_ready(admin_port);
    }
    programs.stop();
}

#[test]
fn sentinel_clients_continue_after_their_master_fails() {
    let (mut cluster, sentinels) = start_sentinels(&[]);
    // Most clients are given one Sentinel, and that must survive.
    let first_master = master_of(&cluster, sentinels[0]);
    let sentinel = sentinels[(first_master + 1) % 3];
    let names =
        ["bullmq", "celery", "ioredis", "node-redis", "redis-py", "rq", "seaweedfs", "sidekiq"];
    let mut programs = Programs::start(&names, ("sentinel", sentinel.port()), 5);
    cluster.nodes[first_master].kill();
    programs.wait_for_progress();
    programs.stop();
}
