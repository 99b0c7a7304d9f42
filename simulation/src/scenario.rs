//! One simulation run: bootstrap, workloads under faults, recovery and invariant checks.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use crate::faults::{self, FaultEvent, Schedule, migrations};
use crate::harness::Harness;
use crate::history::History;
use crate::invariants::replica_equality;
use crate::invariants::slot_ownership::SlotOwnership;
use crate::nodes::Nodes;
use crate::profile::FaultProfile;
use crate::random::Random;
use crate::workload::{Context, Workload};
use crate::{bootstrap, invariants, panics};

const WORKLOADS_PER_RUN: usize = 3;
const CLIENTS_PER_WORKLOAD: usize = 2;
const FAULTS_PER_RUN: usize = 5;
/// A run fails if it has not finished after this much simulated time.
const TIME_LIMIT: Duration = Duration::from_mins(2);
/// The simulated time allowed for recovery after the last fault is healed.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

/// The simulated time between node upgrades during recovery.
const UPGRADE_INTERVAL: Duration = Duration::from_millis(500);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Determines every random choice.
    pub seed: u64,
    /// The fault profile; `None` lets the seed choose.
    pub profile: Option<FaultProfile>,
    /// The number of three-node shards; `None` uses the default of the profile.
    pub shards: Option<usize>,
    /// A single workload to run; `None` lets the seed choose several.
    pub workload: Option<Workload>,
    /// If false, `fsync` is a no-op after bootstrap. Used only to test the checkers.
    pub fsync_works: bool,
    /// If false, clients retry requests whose outcome is unknown. Used only to test the checkers.
    pub clients_retry_safely: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The events and operations of the run, one per line.
    pub trace: String,
    /// The number of client operations.
    pub operations: usize,
    /// A description of the first invariant violation, if any.
    pub violation: Option<String>,
}

impl Scenario {
    /// Creates a scenario in which `seed` chooses everything.
    pub fn new(seed: u64) -> Self {
        Scenario {
            seed,
            profile: None,
            shards: None,
            workload: None,
            fsync_works: true,
            clients_retry_safely: true,
        }
    }

    /// Runs the scenario to completion.
    pub fn run(self) -> Report {
        panics::start_recording();
        let mut rng = Random::new(self.seed);
        let mut sim = network_builder(rng.next_u64()).build();
        let random_profile = FaultProfile::pick_random(&mut rng.fork(4));
        let profile = self.profile.unwrap_or(random_profile);
        let mut spec = profile.cluster_spec();
        spec.shards = self.shards.unwrap_or(spec.shards);
        let nodes = Nodes::start(&mut sim, spec, rng.next_u64());
        let schedule = faults::random_schedule(&mut rng.fork(1), (profile, spec), FAULTS_PER_RUN);
        let mut random_workloads =
            Workload::pick_random(&mut rng.fork(3), WORKLOADS_PER_RUN, |workload| {
                profile.supports(workload)
            });
        random_workloads.extend((profile == FaultProfile::Clocks).then_some(Workload::Expiry));
        let workloads = self.workload.map_or(random_workloads, |only| vec![only]);
        let run = Run {
            harness: Harness::new(sim, nodes),
            history: History::default(),
            stop: Rc::default(),
            bootstrapped: Rc::default(),
            running_clients: Rc::default(),
            owners: None,
            fsync_works: self.fsync_works,
            auto_restart: false,
            clients_retry_safely: self.clients_retry_safely,
            workloads,
            rng,
        };
        run.harness.log(&format!("seed {}: profile {profile:?}, {spec:?}", self.seed));
        run.execute(schedule)
    }
}

fn network_builder(seed: u64) -> turmoil::Builder {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .simulation_duration(TIME_LIMIT)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_millis(8))
        .tcp_capacity(4096)
        .ephemeral_ports(10_000..=65_000)
        .enable_random_order();
    builder
}

/// The state of a scenario while it runs.
struct Run {
    harness: Harness,
    history: History,
    bootstrapped: Rc<Cell<bool>>,
    /// Set to make the workload clients stop.
    stop: Rc<Cell<bool>>,
    running_clients: Rc<Cell<u32>>,
    /// Slot ownership according to the shard logs; `None` before bootstrap.
    owners: Option<SlotOwnership>,
    fsync_works: bool,
    /// Whether nodes that exit on their own are restarted immediately.
    auto_restart: bool,
    clients_retry_safely: bool,
    workloads: Vec<Workload>,
    rng: Random,
}

impl Run {
    fn execute(mut self, schedule: Schedule) -> Report {
        let failure = self.run_phases(schedule).err();
        let operations = self.history.operations();
        self.harness.trace.add_operations(&operations);
        let violation = failure.or_else(|| invariants::check(&operations).err());
        if let Some(violation) = &violation {
            self.harness.nodes.describe().iter().for_each(|node| self.harness.log(node));
            self.harness.log(violation);
        }
        Report { trace: self.harness.trace.text(), operations: operations.len(), violation }
    }

    fn run_phases(&mut self, schedule: Schedule) -> Result<(), String> {
        self.start_bootstrap();
        self.step_until("the cluster is bootstrapped", |run| run.bootstrapped.get())?;
        self.owners =
            self.harness.nodes.topology().map(|topology| SlotOwnership::from_topology(&topology));
        if !self.fsync_works {
            self.harness.nodes.ignore_syncs();
        }
        self.start_clients();
        for (delay, event) in schedule {
            self.advance_time(delay)?;
            self.harness.log(&format!("{event:?}"));
            match event {
                FaultEvent::Begin(fault) => fault.begin(&mut self.harness),
                FaultEvent::End(fault) => fault.end(&mut self.harness),
            }
        }
        self.recover()?;
        self.stop.set(true);
        self.step_until("the clients have stopped", |run| run.running_clients.get() == 0)?;
        self.start_final_reads();
        self.step_until("the final reads have completed", |run| run.running_clients.get() == 0)?;
        self.compare_replicas()
    }

    /// Upgrades all nodes, starts the stopped ones, and waits for admin tasks and migrations to finish.
    fn recover(&mut self) -> Result<(), String> {
        for node in 0..self.harness.nodes.names().len() {
            if self.harness.nodes.upgrade(&mut self.harness.sim, node) {
                self.advance_time(UPGRADE_INTERVAL)?;
            }
        }
        self.harness.nodes.restart_stopped(&mut self.harness.sim);
        self.auto_restart = true;
        self.advance_time(RECOVERY_TIME)?;
        self.step_until("all admin tasks have finished", |run| run.harness.admin_tasks_done())?;
        migrations::send_for_all_migrations(&mut self.harness, "RESUME");
        self.step_until("all migrations have finished", |run| {
            run.harness.nodes.migrations_finished()
        })
    }

    fn start_bootstrap(&mut self) {
        let (nodes, bootstrapped) =
            (self.harness.nodes.seeds().all(), Rc::clone(&self.bootstrapped));
        let rng = self.rng.fork(2);
        self.harness.sim.client("operator", async move {
            bootstrap::create_cluster(&nodes, 2, rng).await;
            bootstrapped.set(true);
            // turmoil ends the simulation when its last client finishes.
            std::future::pending::<()>().await;
            Ok(())
        });
    }

    fn start_clients(&mut self) {
        self.harness.log(&format!("{:?}", self.workloads));
        for client in 0..self.workloads.len() * CLIENTS_PER_WORKLOAD {
            let (workload, context) =
                (self.workloads[client / CLIENTS_PER_WORKLOAD], self.new_client_context(client));
            self.harness.sim.client(format!("client{client}"), async move {
                workload.run(context).await;
                Ok(())
            });
        }
    }

    fn start_final_reads(&mut self) {
        for index in 0..self.workloads.len() {
            let reader = self.workloads.len() * CLIENTS_PER_WORKLOAD + index;
            let (workload, context) = (self.workloads[index], self.new_client_context(reader));
            self.harness.sim.client(format!("reader{index}"), async move {
                workload.run_final_reads(context).await;
                Ok(())
            });
        }
    }

    fn compare_replicas(&mut self) -> Result<(), String> {
        let condition = "the nodes of each shard have applied the same index";
        self.step_until(condition, |run| run.harness.nodes.replicas().is_some())?;
        let replicas = self.harness.nodes.replicas().unwrap_or_default();
        for replica in &replicas {
            self.harness.log(&format!("{replica:?}"));
        }
        if let (Some(owners), Some(topology)) = (&self.owners, self.harness.nodes.topology()) {
            owners.check_served(&topology)?;
            self.harness.nodes.check_keys(owners)?;
        }
        replica_equality::check(&replicas)
    }

    fn new_client_context(&mut self, client: usize) -> Context {
        self.running_clients.set(self.running_clients.get() + 1);
        Context {
            client: client as u32,
            nodes: self.harness.nodes.seeds(),
            history: self.history.clone(),
            rng: self.rng.fork(100 + client as u64),
            stop: Rc::clone(&self.stop),
            running: Rc::clone(&self.running_clients),
            clients_retry_safely: self.clients_retry_safely,
        }
    }

    fn advance_time(&mut self, time: Duration) -> Result<(), String> {
        let deadline = self.harness.sim.elapsed() + time;
        self.step_until("the delay has elapsed", |run| run.harness.sim.elapsed() >= deadline)
    }

    fn step_until(&mut self, condition: &str, done: impl Fn(&Run) -> bool) -> Result<(), String> {
        while !done(self) {
            if self.harness.sim.elapsed() >= TIME_LIMIT {
                return Err(format!("timed out waiting until {condition}"));
            }
            // Catch client panics, so that the run still produces a report and a trace.
            let step = catch_unwind(AssertUnwindSafe(|| self.harness.sim.step()));
            let step_result = step.unwrap_or(Ok(false)).map_err(|error| error.to_string());
            if let Some(failure) = panics::take_first().or(step_result.err()) {
                return Err(format!("while waiting until {condition}: {failure}"));
            }
            self.after_step()?;
        }
        Ok(())
    }

    /// Handles node exits and checks slot ownership. Called after every simulation step.
    fn after_step(&mut self) -> Result<(), String> {
        let exited = self.harness.nodes.reap_exited(&mut self.harness.sim);
        exited.iter().for_each(|reason| self.harness.log(reason));
        if self.auto_restart && !exited.is_empty() {
            self.harness.nodes.restart_stopped(&mut self.harness.sim);
        }
        let Some(owners) = &mut self.owners else { return Ok(()) };
        self.harness.nodes.report_ownership(owners)
    }
}
