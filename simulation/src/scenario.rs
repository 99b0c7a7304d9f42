//! One simulation run: bootstrap, workloads under faults, recovery and invariant checks.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::Role;

use crate::faults::{self, Fault, ScheduledFault, migrations, sites, upgrades};
use crate::harness::Harness;
use crate::history::{Completion, History, Operation};
use crate::invariants::follower_catch_up::FollowerCatchUp;
use crate::invariants::slot_ownership::SlotOwnership;
use crate::invariants::{
    cluster_version, index_equality, liveness, redis_replication, replica_equality, restore,
};
use crate::machine::START_TIME_MS;
use crate::nodes::Nodes;
use crate::profile::{ClusterSpec, FaultProfile};
use crate::random::Random;
use crate::system_clock::SystemClock;
use crate::transport::LATENCY_MAX;
use crate::workload::{Context, Workload};
use crate::{bootstrap, invariants};

const WORKLOADS_PER_RUN: usize = 3;
const CLIENTS_PER_WORKLOAD: usize = 2;
/// How many of the runs with one shard send their workloads through the standalone port.
const GATEWAY_PERCENT: u64 = 40;
/// How many of the runs with a standalone port also change settings.
const SETTINGS_PERCENT: u64 = 30;
/// How many of the runs have change feeds.
const FEEDS_PERCENT: u64 = 25;
/// How many of the runs with a standalone port get several shards, whatever their profile.
const SEVERAL_SHARDS_PERCENT: u64 = 35;
const FAULTS_PER_RUN: usize = 5;
/// The number of points in time to which the accounts of the bank are restored.
const RESTORES_PER_RUN: usize = 12;
/// The simulated time within which each step of the bootstrap and of the recovery must finish.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The simulated time for which the workloads continue after recovery.
const FAULT_FREE_TIME: Duration = Duration::from_millis(500);
/// The simulated time between node upgrades during recovery.
const UPGRADE_INTERVAL: Duration = Duration::from_millis(500);
/// The simulated time between two comparisons of the search indexes, which are slow.
const INDEX_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Determines every random choice.
    pub seed: u64,
    /// The fault profile; `None` lets the seed choose.
    pub profile: Option<FaultProfile>,
    /// The number of shards; `None` lets the profile choose.
    pub shards: Option<usize>,
    /// Whether to use transactions across shards, if the profile allows it. Otherwise the seed decides.
    pub spans_shards: bool,
    /// A single workload to run; `None` lets the seed choose several.
    pub workload: Option<Workload>,
    /// The numbers of the faults to leave out; see [`Scenario::faults`]. The others keep their
    /// times.
    pub skipped_faults: Vec<usize>,
    /// If false, `fsync` is a no-op after bootstrap. Used only to test the checkers.
    pub fsync_works: bool,
    /// If false, clients retry requests whose outcome is unknown. Used only to test the checkers.
    pub clients_retry_safely: bool,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The configuration, the faults and the administrative commands, one per line.
    pub trace: String,
    /// The operations of the workloads.
    pub operations: Vec<Operation>,
    /// A description of the first invariant violation, if any.
    pub violation: Option<String>,
}

/// The choices that a seed makes before the run starts.
struct Plan {
    profile: FaultProfile,
    spec: ClusterSpec,
    workloads: Vec<Workload>,
    schedule: Vec<ScheduledFault>,
    /// The source of all further choices.
    rng: Random,
}

impl Scenario {
    /// Creates a scenario in which `seed` chooses everything.
    pub fn new(seed: u64) -> Self {
        Scenario {
            seed,
            profile: None,
            shards: None,
            spans_shards: false,
            workload: None,
            skipped_faults: Vec::new(),
            fsync_works: true,
            clients_retry_safely: true,
        }
    }

    /// Describes every fault of the schedule, including the skipped ones. A fault's number is its
    /// index.
    pub fn faults(&self) -> Vec<String> {
        self.plan().schedule.iter().map(|fault| format!("{fault:?}")).collect()
    }

    /// Returns the workloads that the run uses.
    pub fn workloads(&self) -> Vec<Workload> {
        self.plan().workloads
    }

    /// Runs the scenario to completion.
    pub fn run(&self) -> Report {
        let Plan { profile, spec, workloads, schedule, mut rng } = self.plan();
        let system_clock = SystemClock::simulate();
        let mut sim = random_network(&mut rng).build();
        let nodes = Nodes::start(&mut sim, spec, rng.next_u64());
        let harness = Harness::new(sim, nodes);
        harness.log(&format!("seed {}: {profile:?}, {workloads:?}, {spec:?}", self.seed));
        for machine in (0..spec.machine_count()).map(|node| harness.nodes.machine(node)) {
            harness.log(&format!("{}: {:?}", machine.name, machine.settings.borrow()));
        }
        let mut run = Run {
            scenario: self,
            profile,
            spec,
            harness,
            system_clock: &system_clock,
            history: History::default(),
            stop: Rc::default(),
            running_clients: Rc::default(),
            active_faults: Vec::new(),
            owners: None,
            catch_up: FollowerCatchUp::default(),
            auto_restart: false,
            operations_before_loss: 0,
            workloads,
            rng,
        };
        let failure = run.run_phases(&schedule).err().or(run.harness.panics.take_first());
        let operations = run.history.operations();
        let violation = failure.or_else(|| {
            invariants::check(&invariants::on_keys_after(&operations, run.operations_before_loss))
                .err()
        });
        if violation.is_some() {
            run.harness.nodes.describe().iter().for_each(|node| run.harness.log(node));
        }
        Report { trace: run.harness.trace.text(), operations, violation }
    }

    fn plan(&self) -> Plan {
        let mut rng = Random::new(self.seed);
        let random_profile = FaultProfile::pick_random(&mut rng.fork(1));
        let profile = self.profile.unwrap_or(random_profile);
        let mut spec = profile.random_spec(&mut rng.fork(2));

        // Only the standalone port serves colocated keys.
        let is_required = profile == FaultProfile::Colocation
            || matches!(
                self.workload,
                Some(Workload::ExactlyOnce | Workload::Settings | Workload::Census)
            );
        let mut gateway_rng = rng.fork(5);
        if is_required || self.spans_shards || gateway_rng.percent(GATEWAY_PERCENT) {
            spec.standalone_timeout_ms = Some(*gateway_rng.choose(&[700, 10_000, 10_000]));
            let mut shards_rng = gateway_rng.fork(1);
            if spec.shards == 1
                && profile.spans_shards()
                && !profile.has_sites()
                && (self.spans_shards || shards_rng.percent(SEVERAL_SHARDS_PERCENT))
            {
                spec.shards = 2;
            }
        }
        spec.shards = self.shards.unwrap_or(spec.shards);
        let schedule = faults::random_schedule(&mut rng.fork(3), (profile, spec), FAULTS_PER_RUN);
        let mut random_workloads =
            profile.random_workloads(&mut rng.fork(4), spec, WORKLOADS_PER_RUN);
        // Settings are stored in the topology, which may lose its latest changes in a disaster, and
        // reach a standby late.
        if spec.standalone_timeout_ms.is_some()
            && profile != FaultProfile::Disasters
            && !profile.has_sites()
            && gateway_rng.percent(SETTINGS_PERCENT)
        {
            random_workloads.push(Workload::Settings);
        }
        // After a loss of data, a feed starts again.
        if !(profile == FaultProfile::Disasters || profile.loses_data())
            && gateway_rng.percent(FEEDS_PERCENT)
        {
            random_workloads.push(Workload::Feeds);
        }
        let workloads = self.workload.map_or(random_workloads, |only| vec![only]);
        Plan { profile, spec, workloads, schedule, rng }
    }
}

fn random_network(rng: &mut Random) -> turmoil::Builder {
    let mut builder = turmoil::Builder::new();
    builder
        .rng_seed(rng.next_u64())
        .simulation_duration(Duration::from_hours(1))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(LATENCY_MAX * *rng.choose(&[3, 8, 8, 20]) / 20)
        .tcp_capacity(4096)
        .ephemeral_ports(20_000..=65_000)
        .enable_random_order();
    builder
}

/// The state of a scenario while it runs.
struct Run<'a> {
    scenario: &'a Scenario,
    profile: FaultProfile,
    spec: ClusterSpec,
    harness: Harness,
    system_clock: &'a SystemClock,
    history: History,
    /// Set to make the workload clients stop.
    stop: Rc<Cell<bool>>,
    running_clients: Rc<Cell<u32>>,
    /// The faults that have begun and not ended.
    active_faults: Vec<Rc<dyn Fault>>,
    /// Slot ownership according to the shard logs; `None` before bootstrap.
    owners: Option<SlotOwnership>,
    catch_up: FollowerCatchUp,
    /// Whether nodes that exit on their own are restarted immediately.
    auto_restart: bool,
    /// The length of the history when a shard last resumed with possible data loss.
    operations_before_loss: usize,
    workloads: Vec<Workload>,
    rng: Random,
}

impl Run<'_> {
    fn run_phases(&mut self, schedule: &[ScheduledFault]) -> Result<(), String> {
        let (nodes, rng) = (self.harness.nodes.seeds().all(), self.rng.fork(1));
        let replicas = self.spec.nodes_per_shard - 1;
        self.complete("the cluster is bootstrapped", async move {
            bootstrap::create_cluster(&nodes, replicas, quoris_types::version::NEWEST, rng).await;
        })?;
        if self.profile.has_sites() {
            sites::add_site(&self.harness);
            self.step_until("the standbys have caught up", |run| {
                run.harness.admin_tasks_done() && sites::is_established(&run.harness.nodes)
            })?;
        }
        // A log that loses entries can contradict what the checker has seen.
        let topology = self.harness.nodes.topology().filter(|_| !self.profile.loses_data());
        self.owners = topology.map(|topology| SlotOwnership::from_topology(&topology));
        if !self.scenario.fsync_works {
            self.harness.nodes.ignore_syncs();
        }
        self.start_clients();
        let (journal, seeds) = (Rc::clone(&self.harness.journal), self.harness.nodes.seeds());
        if self.profile == FaultProfile::Promotion {
            let (journal, seeds) = (Rc::clone(&journal), seeds.clone());
            self.harness.spawn_client(async move { journal.write(seeds).await });
        }
        self.inject_faults(schedule)?;
        journal.close();
        self.recover()?;
        if self.profile == FaultProfile::Promotion {
            self.complete("the journal is read", async move { journal.check(seeds).await })?;
        }
        self.ensure_backup()?;
        self.advance_time(FAULT_FREE_TIME)?;
        self.stop.set(true);
        self.step_until("the clients have stopped", |run| run.running_clients.get() == 0)?;
        faults::memory::remove_maxmemory(&self.harness);
        self.step_until("maxmemory is removed", |run| run.harness.admin_tasks_done())?;
        // An ACL change waits only for a limited time for a node that lags.
        self.step_until("the members agree on the users", |run| {
            run.harness.nodes.agree_on_users()
        })?;
        self.step_until("the settings are in effect on all members", |run| {
            invariants::settings_convergence::holds(&run.harness.nodes)
        })?;
        self.start_final_reads();
        self.wait_for_final_reads()?;
        if let Some((master, replica)) = self.harness.redis_link.take() {
            let trace = self.harness.trace.clone();
            self.complete("the Redis replica equals its master", async move {
                redis_replication::wait_until_equal(&master, &replica, &trace).await;
            })?;
        }
        self.check_final_state()
    }

    fn inject_faults(&mut self, schedule: &[ScheduledFault]) -> Result<(), String> {
        let mut events = Vec::new();
        for (number, scheduled) in schedule.iter().enumerate() {
            events.extend([(scheduled.start, number, false), (scheduled.end, number, true)]);
        }
        events.sort_unstable();
        let mut origin = self.harness.sim.elapsed();
        for (time, number, is_end) in events {
            self.advance_time((origin + time).saturating_sub(self.harness.sim.elapsed()))?;
            let ScheduledFault { start, end, fault } = &schedule[number];
            if self.scenario.skipped_faults.contains(&number) {
                continue;
            }
            if is_end {
                if start != end {
                    self.harness.log(&format!("fault {number} ends"));
                }
                self.active_faults.retain(|active| !Rc::ptr_eq(active, fault));
                fault.end(&mut self.harness);
                // Otherwise the next fault could end an outage that would have been permanent.
                if self.profile == FaultProfile::Elections
                    && start != end
                    && self.active_faults.is_empty()
                {
                    self.wait_until_writable()?;
                    origin = self.harness.sim.elapsed().saturating_sub(time);
                }
            } else {
                self.harness.log(&format!("fault {number}: {fault:?}"));
                fault.begin(&mut self.harness);
                self.active_faults.push(Rc::clone(fault));
            }
        }
        Ok(())
    }

    /// Upgrades the remaining nodes one at a time, and finalizes.
    fn finish_upgrade(&mut self) -> Result<(), String> {
        for node in 0..self.spec.machine_count() {
            if self.harness.nodes.install(&mut self.harness.sim, node, upgrades::NEXT) {
                self.advance_time(UPGRADE_INTERVAL)?;
            }
        }
        self.harness.spawn_admin_task(async |admin| {
            while admin.send_to_any(upgrades::FINALIZE).await.is_none() {}
        });
        self.step_until("the upgrade is finalized", |run| run.harness.admin_tasks_done())?;
        cluster_version::check_active(&self.harness.nodes, upgrades::NEXT)
    }

    /// Starts the stopped nodes, finishes an upgrade, and checks liveness.
    fn recover(&mut self) -> Result<(), String> {
        self.harness.nodes.restart_stopped(&mut self.harness.sim);
        self.auto_restart = true;
        if self.profile == FaultProfile::Upgrades {
            self.finish_upgrade()?;
        }
        self.step_until("all admin tasks have finished", |run| run.harness.admin_tasks_done())?;
        self.wait_until_healthy()?;
        let lost = self.harness.nodes.return_lost(&mut self.harness.sim);
        self.step_until("the lost nodes are fenced", |run| {
            let nodes = lost.iter().map(|node| run.harness.nodes.machine(*node).running_server());
            nodes
                .into_iter()
                .all(|node| node.is_some_and(|node| node.shard.cluster().membership.is_fenced()))
        })?;
        migrations::send_for_all_migrations(&mut self.harness, "RESUME");
        self.step_until("all migrations have finished", |run| {
            run.harness.nodes.migrations_finished()
        })?;
        self.step_until("no colocation rule is being changed", |run| {
            run.harness.nodes.topology().is_none_or(|it| it.colocation().pending.is_none())
        })?;
        if self.spec.is_in_memory {
            self.step_until("no node is resuming", |run| {
                run.harness.nodes.resuming().next().is_none()
            })?;
            self.step_until("the slots match the topology", |run| {
                run.harness.nodes.slots_match_topology()
            })?;
        }
        self.wait_until_writable()
    }

    /// Takes a backup unless one has succeeded, so that every run checks at least one.
    fn ensure_backup(&mut self) -> Result<(), String> {
        let deadline = self.harness.sim.elapsed() + STEP_TIMEOUT;
        while self.harness.backups.borrow().is_empty() {
            if self.harness.sim.elapsed() >= deadline {
                return Err("timed out waiting until a backup succeeds".to_owned());
            }
            faults::backups::take_from_any_member(&mut self.harness);
            self.step()?;
            self.step_until("the backup has ended", |run| run.harness.admin_tasks_done())?;
        }
        Ok(())
    }

    fn wait_until_writable(&mut self) -> Result<(), String> {
        self.step_until("a member is running", |run| run.harness.nodes.topology().is_some())?;
        let topology = self.harness.nodes.topology().ok_or("no member is running")?;
        let seeds = self.harness.nodes.seeds();
        self.complete("every shard accepts a write", async move {
            liveness::wait_until_writable(&topology, seeds).await;
        })
    }

    fn wait_until_healthy(&mut self) -> Result<(), String> {
        self.step_until("the members agree on the topology", |run| {
            run.harness.nodes.agree_on_topology()
        })?;
        let topology = self.harness.nodes.topology().ok_or("no member is running")?;
        self.complete("every node is healthy", async move {
            liveness::wait_until_healthy(&topology).await;
        })
    }

    fn start_clients(&mut self) {
        for client in 0..self.workloads.len() * CLIENTS_PER_WORKLOAD {
            let workload = self.workloads[client / CLIENTS_PER_WORKLOAD];
            let context = self.new_client_context(client);
            self.harness.spawn_client(workload.run(context));
        }
    }

    fn start_final_reads(&mut self) {
        for index in 0..self.workloads.len() {
            let reader = self.workloads.len() * CLIENTS_PER_WORKLOAD + index;
            let context = self.new_client_context(reader);
            self.harness.spawn_client(self.workloads[index].run_final_reads(context));
        }
    }

    /// The timeout restarts while elements are popped. Each move across shards takes three commits,
    /// so a long list drains slowly.
    fn wait_for_final_reads(&mut self) -> Result<(), String> {
        let popped = |run: &Self| {
            let operations = run.history.operations();
            operations
                .iter()
                .filter(|it| matches!(it.completion, Completion::Popped(Some(_))))
                .count()
        };
        let is_done = |run: &Self| run.running_clients.get() == 0;
        while !is_done(self) {
            let (before, check_at) = (popped(self), self.harness.sim.elapsed() + STEP_TIMEOUT / 2);
            let description = "the final reads have completed";
            self.step_until(description, |run| {
                is_done(run) || run.harness.sim.elapsed() >= check_at
            })?;
            if popped(self) == before {
                return self.step_until(description, is_done);
            }
        }
        Ok(())
    }

    /// Compares the replicas with each other, their indexes, the topology, the backups and the archive.
    fn check_final_state(&mut self) -> Result<(), String> {
        self.step_until("no part or decision of a transaction is left", |run| {
            run.harness
                .nodes
                .members()
                .all(|(_, node)| node.gateway.service.unresolved().is_empty())
        })?;
        // Replicas index their backlogs and remove expired documents in the background.
        let deadline = self.harness.sim.elapsed() + STEP_TIMEOUT;
        while let Err(difference) = index_equality::check(&self.harness.nodes) {
            if self.harness.sim.elapsed() >= deadline {
                return Err(difference);
            }
            self.advance_time(INDEX_CHECK_INTERVAL)?;
        }
        let replicas = loop {
            self.step_until("the nodes of each shard have applied the same index", |run| {
                run.harness.nodes.are_caught_up()
            })?;
            let replicas = self.harness.nodes.replicas();
            match replica_equality::check(&replicas) {
                Err(_) if self.harness.has_corrupted_state => self
                    .step_until("the diverged replica is detected", |run| {
                        run.harness.nodes.diverged().is_some()
                    })?,
                result => break result.map(|()| replicas)?,
            }
        };
        if let (Some(owners), Some(topology)) = (&self.owners, self.harness.nodes.topology()) {
            owners.check_served(&topology)?;
            self.harness.nodes.check_keys(owners)?;
        }
        let (disk, backups) =
            (self.harness.nodes.shared_disk().clone(), self.harness.backups.take());
        let archived = if self.spec.has_archive { &replicas[..] } else { &[] };
        self.step_until("the log is archived", |_| {
            archived.iter().all(|replica| restore::is_archived(&disk, replica))
        })?;
        // A restore refuses the times at which a colocation rule was moving keys.
        if self.spans_shards()
            && self.profile != FaultProfile::Colocation
            && self.workloads.contains(&Workload::Bank)
            && !archived.is_empty()
        {
            let elapsed_ms = self.harness.sim.elapsed().as_millis() as u64;
            let times_ms =
                (0..RESTORES_PER_RUN).map(|_| START_TIME_MS + self.rng.below(elapsed_ms));
            restore::check_totals(&disk, &backups[0], archived, times_ms)?;
        }
        restore::check(&disk, &backups, archived)
    }

    fn spans_shards(&self) -> bool {
        self.spec.standalone_timeout_ms.is_some()
            && self.spec.shards > 1
            && self.profile.spans_shards()
    }

    fn new_client_context(&mut self, client: usize) -> Context {
        self.running_clients.set(self.running_clients.get() + 1);
        Context {
            client: client as u32,
            nodes: self.harness.nodes.seeds(),
            // Other clients keep using the cluster port, so that both kinds share batches.
            uses_gateway: self.spec.standalone_timeout_ms.is_some() && client % 4 != 3
                || self.spans_shards(),
            spans_shards: self.spans_shards(),
            standalone_timeout_ms: self.spec.standalone_timeout_ms,
            has_several_shards: self.spec.shards > 1,
            is_in_memory: self.spec.is_in_memory,
            has_exact_clocks: self.profile != FaultProfile::Clocks,
            eviction: self.spec.eviction,
            machines: self.harness.nodes.machines(),
            history: self.history.clone(),
            sequence: 0,
            rng: self.rng.fork(100 + client as u64),
            stop: Rc::clone(&self.stop),
            running: Rc::clone(&self.running_clients),
            clients_retry_safely: self.scenario.clients_retry_safely,
        }
    }

    /// Runs a client task, which ends when `condition` holds.
    fn complete(
        &mut self,
        condition: &str,
        task: impl Future<Output = ()> + 'static,
    ) -> Result<(), String> {
        self.harness.spawn_admin_task(async move |_| task.await);
        self.step_until(condition, |run| run.harness.admin_tasks_done())
    }

    fn advance_time(&mut self, time: Duration) -> Result<(), String> {
        let deadline = self.harness.sim.elapsed() + time;
        while self.harness.sim.elapsed() < deadline {
            self.step()?;
        }
        Ok(())
    }

    fn step_until(&mut self, condition: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = self.harness.sim.elapsed() + STEP_TIMEOUT;
        while !done(self) {
            if self.harness.sim.elapsed() >= deadline {
                return Err(format!("timed out waiting until {condition}"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Advances simulated time by one millisecond, and checks the invariants that always hold.
    fn step(&mut self) -> Result<(), String> {
        self.harness.step(self.system_clock)?;
        let exited = self.harness.nodes.reap_exited(&mut self.harness.sim);
        exited.iter().for_each(|reason| self.harness.log(reason));
        if self.auto_restart && !exited.is_empty() {
            self.harness.nodes.restart_stopped(&mut self.harness.sim);
        }
        self.active_faults.iter().for_each(|fault| fault.after_step(&mut self.harness));
        self.active_faults.iter().try_for_each(|fault| fault.check(&self.harness))?;
        faults::disasters::recover_from_safe_mode(&mut self.harness);
        let leads_or_campaigns = |(_, role)| matches!(role, Role::Leader | Role::Candidate);
        if self.profile == FaultProfile::DataLoss
            && self.harness.nodes.resuming().any(leads_or_campaigns)
            || self.profile == FaultProfile::Promotion && self.harness.is_recovering.get()
        {
            self.operations_before_loss = self.history.operation_count();
        }
        if self.spec.is_in_memory
            && let Some(node) = self.harness.nodes.stopped_by_vote()
        {
            return Err(format!("node{node} has stopped its shard because its disk is full"));
        }
        // The nodes would repair a divergence before the final comparison.
        if !self.harness.has_corrupted_state
            && let Some(node) = self.harness.nodes.diverged()
        {
            return Err(format!("node{node} has diverged from its shard"));
        }
        if self.profile == FaultProfile::Clocks {
            invariants::shard_time::check(&self.harness.nodes, self.harness.sim.elapsed())?;
        }
        if self.profile == FaultProfile::Upgrades {
            cluster_version::check(&self.harness.nodes)?;
        }
        // These profiles can lose applied entries.
        if !(self.profile.loses_data() || self.profile == FaultProfile::Disasters) {
            self.catch_up.observe(&self.harness.nodes)?;
        }
        match &mut self.owners {
            Some(owners) if self.spec.shards > 1 => {
                self.harness.lost_shards.drain(..).for_each(|shard| owners.exclude(shard));
                self.harness.nodes.report_ownership(owners)
            }
            _ => Ok(()),
        }
    }
}
