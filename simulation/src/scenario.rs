//! One simulation run: bootstrap, workloads under faults, recovery and invariant checks.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use crate::faults::{self, Schedule, Turn, moves};
use crate::history::History;
use crate::invariants::one_owner_for_each_slot::Owners;
use crate::invariants::replicas_are_equal;
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Theme;
use crate::workload::{Context, Workload};
use crate::world::Nodes;
use crate::{forming, invariants, panics};

/// The number of workloads per run.
const WORKLOADS: usize = 3;
/// The number of clients per workload.
const CLIENTS: usize = 2;
/// The number of faults per run.
const FAULTS: usize = 5;
/// A run fails if it has not finished after this much simulated time.
const LIMIT: Duration = Duration::from_mins(2);
/// The simulated time allowed for recovery after the last fault is healed.
const SETTLING: Duration = Duration::from_secs(3);

/// The simulated time between node upgrades during recovery.
const UPGRADE: Duration = Duration::from_millis(500);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Determines every random choice.
    pub seed: u64,
    /// The fault profile; `None` lets the seed choose.
    pub theme: Option<Theme>,
    /// The number of three-node shards; `None` uses the default of the profile.
    pub shards: Option<usize>,
    /// A single workload to run; `None` lets the seed choose several.
    pub only: Option<Workload>,
    /// If false, `fsync` is a no-op after bootstrap. Used only to test the checkers.
    pub disks_are_honest: bool,
    /// If false, clients retry requests whose outcome is unknown. Used only to test the checkers.
    pub clients_are_careful: bool,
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
            theme: None,
            shards: None,
            only: None,
            disks_are_honest: true,
            clients_are_careful: true,
        }
    }

    /// Runs the scenario to completion.
    pub fn run(self) -> Report {
        panics::watch();
        let mut random = Random::new(self.seed);
        let mut sim = builder(random.next_u64()).build();
        let drawn = Theme::draw(&mut random.fork(4));
        let theme = self.theme.unwrap_or(drawn);
        let mut shape = theme.shape();
        shape.shards = self.shards.unwrap_or(shape.shards);
        let nodes = Nodes::start(&mut sim, shape, random.next_u64());
        let schedule = faults::schedule(&mut random.fork(1), (theme, shape), FAULTS);
        let mut drawn = Workload::draw(&mut random.fork(3), WORKLOADS, |it| theme.suits(it));
        drawn.extend((theme == Theme::Clocks).then_some(Workload::Expiry));
        let workloads = self.only.map_or(drawn, |only| vec![only]);
        let run = Run {
            stage: Stage::new(sim, nodes),
            history: History::default(),
            stop: Rc::default(),
            formed: Rc::default(),
            running: Rc::default(),
            owners: None,
            disks_are_honest: self.disks_are_honest,
            are_restarted: false,
            clients_are_careful: self.clients_are_careful,
            workloads,
            random,
        };
        run.stage.note(&format!("seed {}: profile {theme:?}, {shape:?}", self.seed));
        run.play(schedule)
    }
}

fn builder(seed: u64) -> turmoil::Builder {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(seed)
        .simulation_duration(LIMIT)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_millis(8))
        .tcp_capacity(4096)
        .ephemeral_ports(10_000..=65_000)
        .enable_random_order();
    builder
}

struct Run {
    stage: Stage,
    history: History,
    formed: Rc<Cell<bool>>,
    stop: Rc<Cell<bool>>,
    running: Rc<Cell<u32>>,
    /// Slot ownership according to the shard logs; `None` before bootstrap.
    owners: Option<Owners>,
    disks_are_honest: bool,
    /// Whether nodes that exit on their own are restarted immediately.
    are_restarted: bool,
    clients_are_careful: bool,
    workloads: Vec<Workload>,
    random: Random,
}

impl Run {
    fn play(mut self, schedule: Schedule) -> Report {
        let failure = self.act(schedule).err();
        let operations = self.history.operations();
        self.stage.trace.history(&operations);
        let violation = failure.or_else(|| invariants::check(&operations).err());
        if let Some(violation) = &violation {
            self.stage.nodes.describe().iter().for_each(|node| self.stage.note(node));
            self.stage.note(violation);
        }
        Report { trace: self.stage.trace.text(), operations: operations.len(), violation }
    }

    fn act(&mut self, schedule: Schedule) -> Result<(), String> {
        self.form();
        self.step_until("the cluster is bootstrapped", |run| run.formed.get())?;
        self.owners = self.stage.nodes.topology().map(|topology| Owners::of(&topology));
        if !self.disks_are_honest {
            self.stage.nodes.ignore_syncs();
        }
        self.start_clients();
        for (pause, turn) in schedule {
            self.pass(pause)?;
            self.stage.note(&format!("{turn:?}"));
            match turn {
                Turn::Begin(fault) => fault.strike(&mut self.stage),
                Turn::End(fault) => fault.end(&mut self.stage),
            }
        }
        self.come_to_rest()?;
        self.stop.set(true);
        self.step_until("the clients have stopped", |run| run.running.get() == 0)?;
        self.finish();
        self.step_until("the final reads have completed", |run| run.running.get() == 0)?;
        self.compare_replicas()
    }

    /// Upgrades and restarts all nodes, then waits for operator tasks and migrations to finish.
    fn come_to_rest(&mut self) -> Result<(), String> {
        for node in 0..self.stage.nodes.names().len() {
            if self.stage.nodes.upgrade(&mut self.stage.sim, node) {
                self.pass(UPGRADE)?;
            }
        }
        self.stage.nodes.restart_all(&mut self.stage.sim);
        self.are_restarted = true;
        self.pass(SETTLING)?;
        self.step_until("all operator tasks have finished", |run| run.stage.is_quiet())?;
        moves::tell_all(&mut self.stage, "RESUME");
        self.step_until("all migrations have finished", |run| run.stage.nodes.are_settled())
    }

    fn form(&mut self) {
        let (nodes, formed) = (self.stage.nodes.seeds().all(), Rc::clone(&self.formed));
        let random = self.random.fork(2);
        self.stage.sim.client("operator", async move {
            forming::form(&nodes, 2, random).await;
            formed.set(true);
            // turmoil ends the simulation when its last client finishes.
            std::future::pending::<()>().await;
            Ok(())
        });
    }

    fn start_clients(&mut self) {
        self.stage.note(&format!("{:?}", self.workloads));
        for client in 0..self.workloads.len() * CLIENTS {
            let (workload, context) = (self.workloads[client / CLIENTS], self.context(client));
            self.stage.sim.client(format!("client{client}"), async move {
                workload.run(context).await;
                Ok(())
            });
        }
    }

    fn finish(&mut self) {
        for at in 0..self.workloads.len() {
            let reader = self.workloads.len() * CLIENTS + at;
            let (workload, context) = (self.workloads[at], self.context(reader));
            self.stage.sim.client(format!("reader{at}"), async move {
                workload.finish(context).await;
                Ok(())
            });
        }
    }

    fn compare_replicas(&mut self) -> Result<(), String> {
        let what = "the nodes of each shard have applied the same index";
        self.step_until(what, |run| run.stage.nodes.replicas().is_some())?;
        let replicas = self.stage.nodes.replicas().unwrap_or_default();
        for replica in &replicas {
            self.stage.note(&format!("{replica:?}"));
        }
        if let (Some(owners), Some(topology)) = (&self.owners, self.stage.nodes.topology()) {
            owners.check_served(&topology)?;
            self.stage.nodes.check_keys(owners)?;
        }
        replicas_are_equal::check(&replicas)
    }

    fn context(&mut self, client: usize) -> Context {
        self.running.set(self.running.get() + 1);
        Context {
            client: client as u32,
            nodes: self.stage.nodes.seeds(),
            history: self.history.clone(),
            random: self.random.fork(100 + client as u64),
            stop: Rc::clone(&self.stop),
            running: Rc::clone(&self.running),
            clients_are_careful: self.clients_are_careful,
        }
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let until = self.stage.sim.elapsed() + time;
        self.step_until("the delay has elapsed", |run| run.stage.sim.elapsed() >= until)
    }

    fn step_until(&mut self, what: &str, done: impl Fn(&Run) -> bool) -> Result<(), String> {
        while !done(self) {
            if self.stage.sim.elapsed() >= LIMIT {
                return Err(format!("timed out waiting until {what}"));
            }
            // Catch client panics, so that the run still produces a report and a trace.
            let step = catch_unwind(AssertUnwindSafe(|| self.stage.sim.step()));
            let stepped = step.unwrap_or(Ok(false)).map_err(|error| error.to_string());
            if let Some(problem) = panics::last().or(stepped.err()) {
                return Err(format!("while waiting until {what}: {problem}"));
            }
            self.look()?;
        }
        Ok(())
    }

    /// Handles node exits and checks slot ownership. Called after every simulation step.
    fn look(&mut self) -> Result<(), String> {
        let ended = self.stage.nodes.ended(&mut self.stage.sim);
        ended.iter().for_each(|words| self.stage.note(words));
        if self.are_restarted && !ended.is_empty() {
            self.stage.nodes.restart_all(&mut self.stage.sim);
        }
        let Some(owners) = &mut self.owners else { return Ok(()) };
        self.stage.nodes.tell_owners(owners)
    }
}
