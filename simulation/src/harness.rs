//! The harness that faults act on: the simulated network, its nodes, and admin clients that
//! send administrative commands.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use quoris_resp::Reply;
use quoris_types::ReplyCode;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use turmoil::Sim;

use crate::bootstrap;
use crate::client::query;
use crate::invariants::promotion::Journal;
use crate::invariants::restore::Backup;
use crate::machine::Machine;
use crate::nodes::{Nodes, PORT, SeedNodes};
use crate::panics::Panics;
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::settings::NodeSettings;
use crate::system_clock::SystemClock;
use crate::trace::Trace;

/// The number of times an admin client tries a command that fails transiently.
const ATTEMPTS_MAX: usize = 12;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(100);

type ClientTask = Pin<Box<dyn Future<Output = ()>>>;

/// The parts of a run that a fault can manipulate.
pub struct Harness {
    pub panics: Panics,
    pub sim: Sim<'static>,
    pub nodes: Nodes,
    pub trace: Trace,
    /// The backups that admin tasks have downloaded.
    pub backups: Rc<RefCell<Vec<Backup>>>,
    /// The addresses of a node of the shard and of the standalone node that replicates it.
    pub redis_link: Rc<RefCell<Option<(String, String)>>>,
    /// Whether a fault has changed the state of a replica outside the log.
    pub has_corrupted_state: bool,
    /// Whether an admin task is running a disaster recovery.
    pub is_recovering: Rc<Cell<bool>>,
    /// Whether the promotion of the standby site has begun.
    pub has_promoted: bool,
    pub journal: Rc<Journal>,
    /// The IDs of the shards that have lost all nodes since the last step.
    pub lost_shards: Vec<String>,
    /// The simulated time until which nodes may remember that a disk was slow.
    pub disks_suspected_until: Duration,
    /// Sends tasks to the host on which all clients run.
    client_tasks: mpsc::UnboundedSender<ClientTask>,
    /// The number of admin tasks still running.
    tasks_running: Rc<Cell<u32>>,
}

/// A client that sends administrative commands to nodes, with retries.
pub struct AdminClient {
    machines: Vec<Rc<Machine>>,
    seeds: SeedNodes,
    trace: Trace,
}

impl Harness {
    pub fn new(mut sim: Sim<'static>, nodes: Nodes) -> Harness {
        // turmoil runs every host in every step, so one host for all clients is much faster.
        let (client_tasks, mut receiver) = mpsc::unbounded_channel::<ClientTask>();
        sim.client("clients", async move {
            while let Some(task) = receiver.recv().await {
                spawn_local(task);
            }
            Ok(())
        });
        Harness {
            panics: Panics::record(),
            sim,
            nodes,
            trace: Trace::default(),
            backups: Rc::default(),
            redis_link: Rc::default(),
            has_corrupted_state: false,
            is_recovering: Rc::default(),
            has_promoted: false,
            journal: Rc::default(),
            lost_shards: Vec::new(),
            disks_suspected_until: Duration::ZERO,
            client_tasks,
            tasks_running: Rc::default(),
        }
    }

    /// Adds nodes with default settings, and an admin task that bootstraps their cluster at `version`.
    pub fn with_default_cluster(mut sim: Sim<'static>, spec: ClusterSpec, version: u32) -> Harness {
        let nodes = Nodes::start(&mut sim, spec, 1);
        for machine in nodes.machines() {
            machine.settings.replace(NodeSettings::defaults());
        }
        let (hosts, harness) = (nodes.seeds().all(), Harness::new(sim, nodes));
        harness.spawn_admin_task(async move |_| {
            let replicas = spec.nodes_per_shard - 1;
            bootstrap::create_cluster(&hosts, replicas, version, Random::new(1)).await;
        });
        harness
    }

    /// Advances simulated time by one tick.
    ///
    /// # Errors
    /// A task has panicked, a node has exited without a cause, or the simulation has timed out.
    pub fn step(&mut self, clock: &SystemClock) -> Result<(), String> {
        clock.advance_to(self.sim.elapsed());
        // Catch client panics, so that a run still produces a report and a trace.
        let step = catch_unwind(AssertUnwindSafe(|| self.sim.step()));
        let error = step.unwrap_or(Ok(false)).err().map(|error| error.to_string());
        self.panics.take_first().or(error).map_or(Ok(()), Err)
    }

    /// Adds a timestamped line to the trace.
    pub fn log(&self, message: &str) {
        self.trace.add_line(self.sim.elapsed(), message);
    }

    /// Runs `task` on the clients' host, which no fault affects.
    pub fn spawn_client(&self, task: impl Future<Output = ()> + 'static) {
        assert!(self.client_tasks.send(Box::pin(task)).is_ok(), "the clients' host has stopped");
    }

    /// Runs `run` in the background. The run does not end before it has finished.
    pub fn spawn_admin_task(&self, run: impl AsyncFnOnce(AdminClient) + 'static) {
        let admin = AdminClient {
            machines: self.nodes.machines(),
            seeds: self.nodes.seeds(),
            trace: self.trace.clone(),
        };
        self.tasks_running.set(self.tasks_running.get() + 1);
        let running = Rc::clone(&self.tasks_running);
        self.spawn_client(async move {
            run(admin).await;
            running.set(running.get() - 1);
        });
    }

    /// Sends a command to `node` in an admin task, and ignores the reply.
    pub fn send_to(&self, node: usize, args: &[&'static str]) {
        let args = args.to_vec();
        self.spawn_admin_task(async move |admin| _ = admin.send_to(node, &args).await);
    }

    /// Returns whether all admin tasks have finished.
    pub fn admin_tasks_done(&self) -> bool {
        self.tasks_running.get() == 0
    }
}

impl AdminClient {
    /// Returns the IP address of a node.
    pub fn ip(&self, node: usize) -> String {
        self.machines[node].ip.clone()
    }

    /// Returns the `host:port` at which a node serves clients.
    pub fn address(&self, node: usize) -> String {
        format!("{}:{PORT}", self.ip(node))
    }

    /// Adds a node to the clients' seed list.
    pub fn add_seed(&self, node: usize) {
        self.seeds.add(self.address(node));
    }

    /// Removes a node from the clients' seed list.
    pub fn remove_seed(&self, node: usize) {
        self.seeds.remove(&self.address(node));
    }

    /// Sends a command to one node. Returns `None` if it fails permanently or all attempts fail.
    pub async fn send_to(&self, node: usize, args: &[&str]) -> Option<Reply> {
        self.send_with_retries(args, || vec![self.address(node)]).await
    }

    /// Like [`AdminClient::send_to`], but tries the seed nodes in rotation.
    pub async fn send_to_any(&self, args: &[&str]) -> Option<Reply> {
        self.send_with_retries(args, || self.seeds.all()).await
    }

    /// Like [`AdminClient::send_to_any`], but skips one node. Returns `None` if there is no other.
    pub async fn send_to_any_except(&self, excluded: usize, args: &[&str]) -> Option<Reply> {
        let is_included = |seed: &String| *seed != self.address(excluded);
        let seeds = || self.seeds.all().into_iter().filter(is_included).collect();
        self.send_with_retries(args, seeds).await
    }

    /// Tries the current `addresses` in rotation. They can change between attempts, and a node that
    /// has been reset knows nothing of the outcome of an earlier attempt.
    async fn send_with_retries(
        &self,
        args: &[&str],
        addresses: impl Fn() -> Vec<String>,
    ) -> Option<Reply> {
        let mut last_error = String::new();
        for attempt in 0..ATTEMPTS_MAX {
            let address = addresses().into_iter().cycle().nth(attempt)?;
            let mut nodes = 0..self.machines.len();
            if nodes.any(|node| self.machines[node].is_lost.get() && self.address(node) == address)
            {
                last_error = format!("{address} is lost");
                continue;
            }
            match query(&address, args, REQUEST_TIMEOUT).await {
                Ok(Reply::Error(error_text)) => {
                    // An ERR reply is permanent, unless it reports an unknown outcome, which must
                    // be retried until it is settled, or a disk error.
                    let is_final = error_text.starts_with("ERR")
                        && addresses().contains(&address)
                        && !matches!(
                            ReplyCode::of(&error_text),
                            Some(ReplyCode::StorageFailed | ReplyCode::ChangeInDoubt)
                        );
                    last_error = error_text;
                    if is_final {
                        break;
                    }
                }
                Ok(reply) => {
                    self.log(args, "done");
                    return Some(reply);
                }
                Err(error) => last_error = error.to_string(),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.log(args, &last_error);
        None
    }

    fn log(&self, args: &[&str], outcome: &str) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let command: String = args.join(" ").chars().take(120).collect();
        self.trace.add_line(now, &format!("{command}: {outcome}"));
    }
}
