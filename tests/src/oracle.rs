//! Real Redis and Valkey servers, used as the reference in compatibility tests.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::client::{query, text};
use crate::ports::free_port;
use crate::subprocess::run;
use crate::wait;

/// Where `make tools` puts redis-server 8.8 and valkey-server 9.1.
const ORACLES_DIR: &str = "../target/oracles";

/// A redis-server without persistence, stopped when dropped.
#[derive(Debug)]
pub struct Redis {
    process: Child,
    port: u16,
    _dir: TempDir,
}

impl Redis {
    /// Starts Debian's 7.0.15 on a free port, with additional arguments.
    pub fn start(arguments: &[&str]) -> Redis {
        Redis::start_program("redis-server".as_ref(), arguments)
    }

    /// Starts the newest Redis release from `make tools`. Prints a notice and returns `None` if it
    /// is not installed.
    pub fn start_newest(arguments: &[&str]) -> Option<Redis> {
        Redis::start_fetched("redis-server", arguments)
    }

    /// Like [`Redis::start_newest`], for valkey-server.
    pub fn start_valkey(arguments: &[&str]) -> Option<Redis> {
        Redis::start_fetched("valkey-server", arguments)
    }

    fn start_fetched(name: &str, arguments: &[&str]) -> Option<Redis> {
        let program = fetched_program(name);
        if program.is_none() {
            eprintln!(
                "{name} of {ORACLES_DIR} is not installed: nothing was compared (run make tools)"
            );
        }
        program.map(|program| Redis::start_program(&program, arguments))
    }

    /// The newest redis-server, if `make tools` could fetch it.
    pub fn newest_program() -> Option<PathBuf> {
        fetched_program("redis-server")
    }

    fn start_program(program: &Path, arguments: &[&str]) -> Redis {
        let dir = TempDir::new().expect("a temp directory");
        let port = free_port();
        let process = Command::new(program)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--daemonize", "no"])
            .args(arguments)
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server is not installed: run make tools");
        let redis = Redis { process, port, _dir: dir };
        // Any reply counts, including NOAUTH.
        wait::until("redis-server answers", || query(redis.address(), "PING").ok());
        redis
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }
}

fn fetched_program(name: &str) -> Option<PathBuf> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join(ORACLES_DIR).join(name);
    program.exists().then_some(program)
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().expect("a child process");
        self.process.wait().expect("a child process");
    }
}

/// A Redis Cluster of three masters without replicas.
#[derive(Debug)]
pub struct RedisCluster {
    /// The masters, each with a third of the slots.
    pub masters: Vec<Redis>,
}

impl RedisCluster {
    /// Starts three servers and joins them with `redis-cli --cluster create`.
    pub fn start() -> RedisCluster {
        let start = |_| {
            let port = free_port().to_string();
            Redis::start(&["--cluster-enabled", "yes", "--cluster-port", &port])
        };
        let masters: Vec<Redis> = (0..3).map(start).collect();
        let addresses: Vec<String> = masters.iter().map(|it| it.address().to_string()).collect();
        let mut arguments = vec!["--cluster", "create"];
        arguments.extend(addresses.iter().map(String::as_str));
        arguments.push("--cluster-yes");
        run("redis-cli", &arguments, "").success();
        for master in &masters {
            wait::until("the cluster serves", || {
                let info = text(&query(master.address(), "CLUSTER INFO").ok()?);
                info.contains("cluster_state:ok").then_some(())
            });
        }
        RedisCluster { masters }
    }

    /// Returns a hash tag whose slot belongs to the given master.
    pub fn tag_of(&self, master: usize) -> String {
        let server = self.masters[master].address();
        let tags = (0..).map(|number| format!("{{{number}}}"));
        let is_served = |tag: &String| {
            let reply = query(server, &format!("EXISTS {tag}")).expect("a reply");
            reply.as_error().is_none()
        };
        tags.into_iter().find(is_served).expect("the master owns a slot")
    }
}
