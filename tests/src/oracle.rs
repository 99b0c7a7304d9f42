//! Real Redis and Valkey servers, used as the reference in compatibility tests.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::client::{query, text};
use crate::ports::free_port;
use crate::prerequisite::Product;
use crate::subprocess::run_command;
use crate::wait;

/// A redis-server without persistence, stopped when dropped.
#[derive(Debug)]
pub struct Redis {
    process: Child,
    port: u16,
    _dir: TempDir,
}

impl Redis {
    /// Starts Redis 7.0 on a free port, with additional arguments.
    pub fn start(arguments: &[&str]) -> Redis {
        Redis::start_product(Product::Redis7, arguments)
    }

    /// Like [`Redis::start`], for Redis 8.8.
    pub fn start_newest(arguments: &[&str]) -> Redis {
        Redis::start_product(Product::Redis8, arguments)
    }

    /// Like [`Redis::start`], for Valkey 9.1.
    pub fn start_valkey(arguments: &[&str]) -> Redis {
        Redis::start_product(Product::Valkey9, arguments)
    }

    /// Like [`Redis::start`], for any product.
    pub fn start_product(product: Product, arguments: &[&str]) -> Redis {
        let dir = TempDir::new().expect("failed to create a temp directory");
        let port = free_port();
        let process = Command::new(product.program())
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--daemonize", "no"])
            .args(arguments)
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("failed to start the server");
        let redis = Redis { process, port, _dir: dir };
        // Other errors count, such as NOAUTH.
        wait::until("redis-server has loaded its data", || {
            query(redis.address(), "PING").ok().filter(|it| !text(it).starts_with("LOADING"))
        });
        redis
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().expect("failed to kill the server");
        self.process.wait().expect("failed to wait for the server");
    }
}

/// Starts `count` servers and joins them with `redis-cli --cluster create`, with `replicas` for each
/// master.
pub fn start_cluster(product: Product, count: usize, replicas: usize) -> Vec<Redis> {
    let start = |_| {
        let port = free_port().to_string();
        Redis::start_product(product, &["--cluster-enabled", "yes", "--cluster-port", &port])
    };
    let servers: Vec<Redis> = (0..count).map(start).collect();
    let mut create = Command::new("redis-cli");
    create.args(["--cluster", "create", "--cluster-yes", "--cluster-replicas"]);
    create.arg(replicas.to_string()).args(servers.iter().map(|it| it.address().to_string()));
    run_command(create, "").success();
    for server in &servers {
        wait::until("the cluster serves all slots", || {
            let info = text(&query(server.address(), "CLUSTER INFO").ok()?);
            info.contains("cluster_state:ok").then_some(())
        });
    }
    servers
}

/// A Redis Cluster of three masters without replicas.
#[derive(Debug)]
pub struct RedisCluster {
    /// The masters, each with a third of the slots.
    pub masters: Vec<Redis>,
}

impl RedisCluster {
    pub fn start() -> RedisCluster {
        RedisCluster { masters: start_cluster(Product::Redis7, 3, /* replicas */ 0) }
    }

    /// Returns a hash tag whose slot belongs to the given master.
    pub fn hash_tag_of(&self, master: usize) -> String {
        let server = self.masters[master].address();
        let tags = (0..).map(|number| format!("{{{number}}}"));
        let is_served = |tag: &String| {
            let reply = query(server, &format!("EXISTS {tag}")).expect("the server replies");
            reply.as_error().is_none()
        };
        tags.into_iter().find(is_served).expect("the master owns a slot")
    }
}
