//! Executes steps on one cluster, and checks the cluster after each.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use fastrand::Rng;
use quoris_tests::subprocess::Process;

use super::cli::Cli;
use super::copies::{Backup, DataCopy};
use super::deployment::{Deployment, State};
use super::doctor::Recovery;
use super::faults::Damage;
use super::history::Window;
use super::operations::{Operation, Plan, Planner, SEED, Task};
use super::postconditions::Postcondition;
use super::step::{Concurrent, Step};
use super::topology::Topology;
use super::workload::Workload;
use super::{poll, poll_quickly, random_delay};

/// The exit code of `cluster-cli` for "rejected; nothing was changed".
const REJECTED: i32 = 4;

/// How often `doctor` runs while commands are running on a damaged cluster.
const DOCTOR_INTERVAL: Duration = Duration::from_millis(300);

/// Read-only commands, one of which must succeed after each step. `DIR` is a data directory.
const INSPECTIONS: [&str; 7] = [
    "top --once SEED",
    "ping SEED",
    "jobs watch --node SEED",
    "config get appendfsync --node SEED",
    "log events SEED",
    "log print DIR",
    "log verify DIR",
];

/// One operator's execution of a task.
struct Execution {
    operation: Operation,
    task: Task,
    progress: Progress,
}

enum Progress {
    Running {
        process: Process,
        started_at: Instant,
    },
    /// The exit code, or `None` if the command was killed.
    Failed(Option<i32>),
    Succeeded {
        window: Window,
        stdout: String,
    },
}

pub struct Run {
    pub cli: Rc<Cli>,
    pub deployment: Deployment,
    pub workload: Workload,
    /// The topology after the last recovery.
    pub topology: Topology,
    backups: Vec<Backup>,
    damage: Damage,
    /// When the last fault ended.
    fault_ended_at: Instant,
    steps_done: usize,
    rng: Rng,
}

impl Run {
    /// Starts the workload for a deployment whose cluster has been created.
    pub fn new(cli: Rc<Cli>, deployment: Deployment, seed: u64) -> Run {
        Run {
            cli,
            workload: Workload::start(seed, deployment.addresses(State::InUse)),
            deployment,
            topology: Topology::default(),
            backups: Vec::new(),
            damage: Damage::default(),
            fault_ended_at: Instant::now(),
            steps_done: 0,
            rng: Rng::with_seed(seed),
        }
    }

    pub fn plan(&mut self, operation: Operation) -> Result<Plan> {
        let Run { cli, deployment, workload, backups, topology, rng, .. } = self;
        Planner { cli, deployment, workload, backups, topology, rng }.plan(operation)
    }

    fn recovery(&mut self) -> Recovery<'_> {
        let Run { cli, deployment, damage, rng, .. } = self;
        Recovery { cli, deployment, damage, rng }
    }

    /// Runs a step, after the undisturbed operations that it requires.
    pub fn step(&mut self, step: &Step) -> Result<()> {
        self.rng = Rng::with_seed(step.seed);
        let task = loop {
            match self.plan(step.operation)? {
                Plan::Ready(task) => break *task,
                Plan::Requires(operation) => {
                    self.cli.note(format_args!("prerequisite: {operation:?}"));
                    let prerequisite = Step::undisturbed(operation, self.rng.u64(..));
                    self.step(&prerequisite)
                        .with_context(|| format!("before it, {operation:?}"))?;
                }
            }
        };
        let before = self.topology.clone();
        let mut executions = self.start_operators(step, task)?;
        let is_alone = executions.len() == 1;
        if let Some(fault) = step.fault {
            let deadline = Instant::now() + random_delay(&mut self.rng);
            poll_quickly("the fault is due", || {
                let is_due = self.collect(&mut executions)? || Instant::now() >= deadline;
                Ok(is_due.then_some(()))
            })?;
            self.cli.note(format_args!("fault: {fault:?}"));
            // A second operator's command keeps running.
            if fault.kills_tool() && matches!(executions[0].progress, Progress::Running { .. }) {
                executions[0].progress = Progress::Failed(None);
            }
            let leaving: Vec<_> =
                executions.iter().flat_map(|it| it.task.leaving.clone()).collect();
            self.damage = fault.inject(&mut self.deployment, &before, &leaving, &mut self.rng);
            self.fault_ended_at = Instant::now();
            self.workload.set_seeds(self.deployment.addresses(State::InUse));
        }
        self.wait_for_exit(&mut executions)?;

        // A lost member or another operator can make a command impossible.
        let is_possible = self.damage.lost.is_none()
            && (is_alone || step.concurrent == Some(Concurrent::Duplicate));
        let resumes = is_possible && (step.resumes || step.fault.is_none());
        if step.operation.must_finish() || (resumes && !executions[0].task.is_cumulative) {
            self.rerun_until_success(&mut executions[..1])?;
        }
        for address in self.deployment.addresses(State::UnderRepair) {
            self.deployment.restart(address);
        }
        let has_lost_member = self.damage.lost.is_some();
        self.recover(step.operation.controls_jobs())?;

        if is_alone && is_possible && step.operation.changes_layout() {
            let was_rejected = matches!(executions[0].progress, Progress::Failed(Some(REJECTED)));
            ensure!(
                !was_rejected || self.topology.layout() == before.layout(),
                "exit code {REJECTED}, but the cluster has changed from {before:?} to {:?}",
                self.topology
            );
        }
        executions.iter().try_for_each(|it| self.verify_recovered(it, has_lost_member))?;
        self.workload.verify()?;
        self.inspect()
    }

    /// Starts the command of the step, and that of the second operator if there is one.
    fn start_operators(&mut self, step: &Step, task: Task) -> Result<Vec<Execution>> {
        let mut tasks = vec![(step.operation, task)];
        match step.concurrent {
            Some(Concurrent::Duplicate) if !tasks[0].1.is_cumulative => {
                let command = tasks[0].1.command.clone();
                let postconditions = tasks[0].1.postconditions.clone();
                tasks.push((step.operation, Task { command, postconditions, ..Task::default() }));
            }
            Some(Concurrent::Other(other)) => {
                if let Plan::Ready(mut task) = self.plan(other)? {
                    task.postconditions.retain(|it| it.survives(step.operation));
                    tasks[0].1.postconditions.retain(|it| it.survives(other));
                    tasks.push((other, *task));
                }
            }
            _ => {}
        }
        let mut executions = Vec::new();
        for (operation, task) in tasks {
            if !executions.is_empty() {
                std::thread::sleep(random_delay(&mut self.rng) / 8);
            }
            executions.push(Execution { operation, progress: self.spawn(&task)?, task });
        }
        Ok(executions)
    }

    fn spawn(&mut self, task: &Task) -> Result<Progress> {
        let seed = poll("a member is running", || Ok(self.deployment.seed()))?;
        let mut line = task.command.replace(SEED, &seed.to_string());
        for (old, new) in &self.damage.moves {
            line = line.replace(&old.to_string(), &new.to_string());
        }
        if let Some(DataCopy::Backup(dir)) = &task.copy {
            // `backup` requires an empty directory.
            remove_dir_if_exists(&self.cli.dir().join(dir))?;
        }
        Ok(Progress::Running { started_at: Instant::now(), process: self.cli.spawn(&line) })
    }

    /// Records the commands that have exited, and returns whether all have.
    fn collect(&mut self, executions: &mut [Execution]) -> Result<bool> {
        let is_alone = executions.len() == 1;
        for Execution { operation, task, progress } in &mut *executions {
            let Progress::Running { process, started_at } = progress else { continue };
            let Some(output) = self.cli.try_finish(process)? else { continue };
            let is_done = operation.error_if_done().is_some_and(|it| output.stderr.contains(it));
            if output.code != Some(0) && !is_done {
                *progress = Progress::Failed(output.code);
                continue;
            }
            // A fault during the command may have undone its effect on a node, or hidden it.
            if *started_at > self.fault_ended_at {
                self.verify_at_exit(task, &output.stdout, is_alone)?;
            }
            *progress =
                Progress::Succeeded { window: Window::since(*started_at), stdout: output.stdout };
        }
        Ok(!executions.iter().any(|it| matches!(it.progress, Progress::Running { .. })))
    }

    fn wait_for_exit(&mut self, executions: &mut [Execution]) -> Result<()> {
        let mut doctor_due_at = Instant::now();
        poll_quickly("the commands exit", || {
            if Instant::now() >= doctor_due_at {
                self.recovery().repair_damage()?;
                doctor_due_at = Instant::now() + DOCTOR_INTERVAL;
            }
            Ok(self.collect(executions)?.then_some(()))
        })
    }

    fn rerun_until_success(&mut self, executions: &mut [Execution]) -> Result<()> {
        poll("a rerun of the command succeeds", || {
            let execution = &mut executions[0];
            if matches!(execution.progress, Progress::Succeeded { .. }) {
                return Ok(Some(()));
            }
            execution.progress = self.spawn(&execution.task)?;
            self.wait_for_exit(executions).map(|()| None)
        })
    }

    /// Follows the advice of `doctor` until the cluster is healthy and idle.
    pub fn recover(&mut self, mut is_throttled: bool) -> Result<()> {
        self.topology = poll("the cluster is healthy", || {
            if is_throttled && let Some(seed) = self.deployment.seed() {
                let line = format!("config set migration-max-bytes-per-sec 0 --yes --node {seed}");
                is_throttled = self.cli.run(&line)?.code != Some(0);
            }
            self.recovery().try_finish(is_throttled)
        })?;
        self.damage = Damage::default();
        self.deployment.release_non_members(&self.topology)?;
        self.workload.set_seeds(self.deployment.addresses(State::InUse));
        Ok(())
    }

    /// Checks the postconditions immediately after exit code 0. Then stops the removed nodes, which
    /// the command has declared safe, unless another command may still be using them.
    pub fn verify_at_exit(&mut self, task: &Task, stdout: &str, is_alone: bool) -> Result<()> {
        if task.postconditions.is_empty() {
            return Ok(());
        }
        let topology = self.deployment.topology()?;
        for postcondition in &task.postconditions {
            let result = postcondition.check(&mut self.deployment, &topology, stdout);
            result.with_context(|| format!("{postcondition:?} after `{}`", task.command))?;
        }
        for postcondition in task.postconditions.iter().filter(|_| is_alone) {
            if let Postcondition::NodeRemoved(node) = postcondition
                && let Some(address) = self.deployment.find_running(node)
                && self.rng.bool()
            {
                self.deployment.stop(address, State::Retired);
            }
        }
        Ok(())
    }

    /// Checks that the effect of a successful command has outlasted the fault and the recovery.
    fn verify_recovered(&mut self, execution: &Execution, has_lost_member: bool) -> Result<()> {
        let Execution { task, progress: Progress::Succeeded { window, stdout }, .. } = execution
        else {
            return Ok(());
        };
        for postcondition in task.postconditions.iter().filter(|it| it.is_durable(has_lost_member))
        {
            let result = postcondition.check(&mut self.deployment, &self.topology, stdout);
            result.with_context(|| format!("{postcondition:?} after the recovery"))?;
        }
        let Run { cli, deployment, workload, backups, rng, .. } = self;
        let members = deployment.addresses(State::InUse);
        let verify = |copy: &DataCopy| copy.verify(*window, &members, cli, workload, backups, rng);
        task.copy.as_ref().map_or(Ok(()), verify).with_context(|| format!("`{}`", task.command))
    }

    fn inspect(&mut self) -> Result<()> {
        self.steps_done += 1;
        let members = self.deployment.addresses(State::InUse);
        let member = self.rng.choice(members).context("a member is running")?;
        let dir = self.deployment.node(member).data_dir();
        let line = INSPECTIONS[self.steps_done % INSPECTIONS.len()]
            .replace(SEED, &member.to_string())
            .replace("DIR", &dir.to_string_lossy());
        self.cli.succeed(&line).map(drop)
    }
}

fn remove_dir_if_exists(dir: &Path) -> std::io::Result<()> {
    if dir.exists() { std::fs::remove_dir_all(dir) } else { Ok(()) }
}
