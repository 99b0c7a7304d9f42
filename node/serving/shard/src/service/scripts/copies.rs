//! Runs the commands of a transaction across shards on copies of their keys, on the gateway's node.
//!
//! Its scripts use the caches of the local replica, for which they count as read-only scripts. A
//! script that is stopped aborts the transaction.
//!
//! A command for a large value, or for an undeclared key, waits for its shard. Two gateways can wait for each other's shards,
//! so a job that waits holds nothing of its node: it has its own interpreter, does not borrow the
//! engine, and does not count as a running script.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quoris_bus::Work;
use quoris_engine::error::{OUT_OF_MEMORY, REPLY_TOO_LARGE};
use quoris_engine::spec::{Flags, Group, ScriptRole};
use quoris_engine::transactions::{
    Abandonment, CommandList, CopyHost, Fallback, PartCommand, Scratch, ShardRequest, ShardResponse,
};
use quoris_engine::{Command, Seeds, Stamp};
use quoris_resp::Writer;
use quoris_script::LuaHost;
use quoris_shard_api::{Call, Client as _, ClientId, Frontend, ItemKind, RunningScript};
use quoris_transactions::coordinator::{CopyError, CopyJob, CopyResult, CopyUnit, SendRequest};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::StopReason;
use super::fiber::ScriptFiber;
use super::run::Setting;
use super::scout::Scout;
use crate::service::Service;

/// How many jobs may have scripts or remote keys. Each can use the memory limit of a script while it waits.
const WAITING_JOBS_MAX: usize = 4;
/// A job does not count while it waits longer than this, so that a slow shard delays no other.
const SLOW_CALL: Duration = Duration::from_millis(50);
const IDLE_SCRATCHES_MAX: usize = 2;
/// A longer wait for a response is not the script's fault, and does not count towards its time limit.
const COUNTED_WAIT_MAX: Duration = Duration::from_millis(10);

/// A younger script that waits is not what `SCRIPT KILL` is meant for.
const KILLABLE_AGE: Duration = Duration::from_millis(100);

type JobResult<T> = Result<T, CopyError>;

pub(super) struct CopyState {
    #[expect(clippy::vec_box, reason = "an engine is too large to be moved for each use")]
    idle_scratches: RefCell<Vec<Box<Scratch>>>,
    waiting_jobs: Semaphore,
    /// The future of the fiber that has just been suspended.
    awaited: RefCell<Option<LocalBoxFuture<'static, ()>>>,
    /// The scripts that wait, by client. One that is missing when it resumes has been killed.
    waiting_scripts: RefCell<BTreeMap<ClientId, RunningScript>>,
}

impl CopyState {
    pub(super) fn new() -> Self {
        let (idle_scratches, awaited, waiting_scripts) = Default::default();
        CopyState {
            idle_scratches,
            waiting_jobs: Semaphore::new(WAITING_JOBS_MAX),
            awaited,
            waiting_scripts,
        }
    }

    /// The client of the oldest script that waits and can be killed.
    pub(super) fn killable_script(&self) -> Option<(ClientId, RunningScript)> {
        let scripts = self.waiting_scripts.borrow();
        let (client, script) = scripts.iter().min_by_key(|(_, it)| it.started_at)?;
        (script.started_at.elapsed() >= KILLABLE_AGE).then_some((*client, *script))
    }

    pub(super) fn kill_waiting(&self, is_function: bool) -> bool {
        let found = self.killable_script().filter(|(_, it)| it.is_function == is_function);
        found.and_then(|(client, _)| self.waiting_scripts.borrow_mut().remove(&client)).is_some()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.awaited.borrow().is_some()
    }
}

fn is_script(command: &Command) -> bool {
    command.spec.group == Group::Scripting && !command.spec.flags.has(Flags::INTERNAL)
}

/// The [`CopyHost`] of one job.
struct JobHost<F: Frontend> {
    service: Weak<Service<F>>,
    send_request: SendRequest,
    /// The client of the running command.
    client: Cell<ClientId>,
    scout: RefCell<Scout>,
}

impl<F: Frontend> JobHost<F> {
    /// Suspends the fiber until the future is ready. Returns `None` if its script is stopped.
    fn wait<T: 'static, R: Future<Output = T> + 'static>(
        &self,
        start: impl FnOnce(&Rc<Service<F>>) -> R,
    ) -> Option<T> {
        let service = self.service.upgrade()?;
        let (scripts, frontend, started_at) =
            (&service.scripts, service.frontend(), Instant::now());
        if scripts.fiber_control.is_fiber_killed() || scripts.stop_reason.get().is_some() {
            return None;
        }
        let (future, result) = (start(&service), Rc::new(Cell::new(None)));
        let output = Rc::clone(&result);
        scripts
            .copies
            .awaited
            .replace(Some(Box::pin(async move { output.set(Some(future.await)) })));
        let (script, function_request) = (scripts.current.take(), scripts.function_request.take());
        let (waiting, client) = (&scripts.copies.waiting_scripts, self.client.get());
        waiting.borrow_mut().extend(script.map(|it| (client, it)));
        frontend.suspend_script(|| scripts.fiber_control.suspend());
        let uncounted = started_at.elapsed().saturating_sub(COUNTED_WAIT_MAX);
        let script = script.map(|it| RunningScript { started_at: it.started_at + uncounted, ..it });
        scripts.current.set(script);
        scripts.function_request.replace(function_request);
        let limit = frontend.options().script_time_limit;
        if waiting.borrow_mut().remove(&client).is_none() && script.is_some() {
            scripts.stop(StopReason::Killed);
        } else if script.is_some_and(|it| !limit.is_zero() && it.started_at.elapsed() >= limit) {
            scripts.stop(StopReason::TimeLimit);
        }
        result.take()
    }
}

impl<F: Frontend> CopyHost for JobHost<F> {
    fn request(&self, request: ShardRequest) -> Option<ShardResponse> {
        let answer = self.scout.borrow_mut().answer(self.client.get(), request);
        answer.unwrap_or_else(|it| self.wait(|_| (self.send_request)(self.client.get(), it))?)
    }

    fn await_committed(&self) -> bool {
        let is_committed = || self.service.upgrade().is_some_and(|it| it.engine.is_committed());
        let committed = |service: &Rc<Service<F>>| {
            let service = Rc::clone(service);
            async move { timeout(service.job_wait_max(), service.until_idle()).await }
        };
        is_committed() || self.wait(committed).is_some() && is_committed()
    }

    fn stop_script(&self) {
        self.service.upgrade().inspect(|service| service.scripts.fiber_control.kill());
    }
}

impl<F: Frontend> Service<F> {
    pub(in crate::service) async fn run_copy_job(
        self: Rc<Self>,
        clients: Vec<Rc<F::Client>>,
        job: CopyJob,
        send_request: SendRequest,
    ) -> JobResult<CopyResult> {
        let (mut script_count, mut may_be_stale) = (0, false);
        for unit in &job.units {
            CommandList::for_each(&unit.commands, |PartCommand { args, .. }| {
                let engine = self.engine.metadata();
                let Some(command) = engine.resolve(&args).filter(|it| is_script(it)) else {
                    return;
                };
                script_count += 1;
                // Unlike a cached script, a function can have been replaced.
                may_be_stale |= engine.lacks_script(command, &args)
                    || command.spec.script_role == Some(ScriptRole::RunsFunction)
                        && job.function_version.is_none_or(|it| it > engine.function_version());
            });
        }
        let has_remote_keys = job.keys.iter().any(|key| key.remote_bytes.is_some());
        if script_count == 0 && !has_remote_keys {
            let _executing = self.begin_work(Work::UncommittedWrite);
            return self.execute_copy_job(&clients, &job, None);
        }
        let state = &self.scripts.copies;
        let until_ready = async {
            if may_be_stale {
                self.group.get().apply_committed().await;
            }
            let permit = state.waiting_jobs.acquire().await;
            self.wait_for_turn().await;
            permit
        };
        let permit = timeout(self.job_wait_max(), until_ready).await;
        let (mut permit, service) = (permit.map_err(|_| CopyError::Declined)?, Rc::clone(&self));
        let scout = if job.may_scout { Scout::for_scripts(script_count) } else { Scout::Off };
        let host = Rc::new(JobHost {
            service: Rc::downgrade(&self),
            send_request,
            client: 0.into(),
            scout: scout.into(),
        });
        let job_host = Rc::clone(&host);
        let run = move || service.execute_copy_job(&clients, &job, Some(&job_host));
        let fiber = ScriptFiber::new(Rc::clone(&self), run);
        let mut fiber = fiber.map_err(|_| CopyError::Rejected(OUT_OF_MEMORY))?;
        loop {
            if let Some(result) = fiber.run_slice() {
                let scouted = host.scout.take().finish();
                let scouted = scouted.filter(|_| !matches!(result, Err(CopyError::Stopped { .. })));
                return scouted.map_or(result, |keys| Err(CopyError::NeedsKeys(keys)));
            }
            let Some(mut awaited) = state.awaited.take() else {
                if host.scout.borrow().is_active() {
                    // It might never end, because the earlier scripts are incomplete.
                    host.stop_script();
                }
                fiber.pause().await;
                continue;
            };
            if timeout(SLOW_CALL, &mut awaited).await.is_err() {
                drop(permit);
                awaited.await;
                permit = state.waiting_jobs.acquire().await;
            }
            self.wait_for_turn().await;
        }
    }

    /// How long a job waits for its node, while its transaction holds locks.
    fn job_wait_max(&self) -> Duration {
        self.shard.cluster().peers.timing().election_max
    }

    /// Waits until no script runs, and the engine has no uncommitted writes.
    async fn until_idle(&self) {
        self.engine.committed().await;
        while self.scripts.is_running() {
            sleep(Duration::from_millis(1)).await;
            self.engine.committed().await;
        }
    }

    /// Waits until a fiber may be resumed, which must happen before the caller yields. It does not wait
    /// for a speculation, which lasts indefinitely without a quorum.
    async fn wait_for_turn(&self) {
        while self.scripts.is_running() || self.engine.is_invalid() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Lends an engine without keys, which has an interpreter of its own.
    pub(in crate::service) fn with_scratch<T>(&self, run: impl FnOnce(&mut Scratch) -> T) -> T {
        let (idle, hash) =
            (&self.scripts.copies.idle_scratches, self.engine.metadata().hasher().seed());
        let reused = idle.borrow_mut().pop().filter(|it| it.hash_seed() == hash);
        let mut scratch = reused.unwrap_or_else(|| {
            let host = LuaHost::with_fibers(&self.scripts.fiber_control);
            Box::new(Scratch::new(Seeds { hash }, Some(Box::new(host))))
        });
        let result = run(&mut scratch);
        if idle.borrow().len() < IDLE_SCRATCHES_MAX {
            idle.borrow_mut().push(scratch);
        }
        result
    }

    fn execute_copy_job(
        &self,
        clients: &[Rc<F::Client>],
        job: &CopyJob,
        host: Option<&Rc<JobHost<F>>>,
    ) -> JobResult<CopyResult> {
        let stamp = Stamp {
            now_ms: job.time_ms,
            seed: self.shard.cluster().peers.next_seed(),
            engine_version: self.shard.sequencer.engine_version(),
        };
        self.with_scratch(|scratch| {
            let budget_bytes = self.accountant.script_memory_limit();
            let copy_host = host.map(|it| Rc::clone(it) as Rc<dyn CopyHost>);
            let engine = self.engine.metadata();
            scratch.adopt_feeds(engine.feeds());
            scratch.begin(engine.settings(), stamp, &job.keys, budget_bytes, copy_host);
            drop(engine);
            let (mut replies, mut result) = (Vec::new(), Ok(()));
            for (unit, client) in job.units.iter().zip(clients) {
                scratch.set_fallback(unit.fallback);
                host.inspect(|host| host.client.set(unit.client));
                CommandList::for_each(&unit.commands, |command| {
                    if result.is_err() {
                        return;
                    }
                    result =
                        self.run_on_scratch(scratch, host, (unit, client), command, &mut replies);
                    let scout = host.map(|it| it.scout.borrow()).filter(|it| it.is_active());
                    match scout.map(|it| it.should_continue()) {
                        Some(true) if scratch.take_abandonment().is_some() => result = Ok(()),
                        Some(false) => result = Err(CopyError::Declined),
                        _ => {}
                    }
                });
            }
            let allows_oom = scratch.allows_oom();
            let (changes, garbage) = scratch.finish(&job.keys);
            self.shard.lazy_free().free(garbage);
            result.map(|()| CopyResult { replies, changes, allows_oom })
        })
    }

    fn run_on_scratch(
        &self,
        scratch: &mut Scratch,
        host: Option<&Rc<JobHost<F>>>,
        (unit, client): (&CopyUnit, &Rc<F::Client>),
        PartCommand { db, protocol, args }: PartCommand<'_>,
        replies: &mut Vec<u8>,
    ) -> JobResult<()> {
        let command =
            self.engine.metadata().resolve(&args).expect("the coordinator has resolved it");
        let mut reply =
            Writer::new(replies, protocol).with_limit(self.accountant.output_bytes_max());
        let mut is_truncated = false;
        let mut run = |scratch: &mut Scratch, reply: &mut Writer<'_>| {
            let result = scratch.run((db, client.script_caller()), command, args, reply);
            is_truncated = reply.is_truncated();
            // The statistics count no error for an attempt that is discarded.
            result.or_else(|error| scratch.abandonment().map(drop).ok_or(error))
        };
        if is_script(command) {
            // Only the shard that has run an `EVAL` caches its script.
            if unit.fallback > Fallback::None && self.engine.metadata().lacks_script(command, &args)
            {
                return Err(CopyError::Declined);
            }
            // A speculation can have replaced a function.
            if command.spec.script_role == Some(ScriptRole::RunsFunction)
                && !host.is_some_and(|it| it.await_committed())
            {
                return Err(CopyError::Declined);
            }
            let info = self.commands.iter().find(|it| it.command.spec.name == command.spec.name);
            let info = info.expect("the frontend has all commands of the engine");
            let call = Call { client, command: info, kind: ItemKind::Write, args, db };
            self.engine.metadata().lend_script(scratch, command, &args);
            let is_scouting = host.is_some_and(|it| it.scout.borrow().is_active());
            let setting = if is_scouting { Setting::Scouting } else { Setting::Read };
            let end = self.run_script(&call, setting, reply, |it| run(scratch, it));
            host.inspect(|it| it.scout.borrow_mut().on_script_ended());
            self.engine.metadata().adopt_script(scratch, command, &args);
            match (end.stop_reason, end.result) {
                _ if self.scripts.fiber_control.is_fiber_killed() => {
                    return Err(CopyError::Declined);
                }
                (Some(StopReason::Killed | StopReason::TimeLimit), Err(error)) => {
                    return Err(CopyError::Stopped {
                        client: unit.client,
                        unit: unit.index,
                        error,
                    });
                }
                (Some(_), result) => {
                    return Err(result.err().map_or(CopyError::Declined, CopyError::Rejected));
                }
                (None, _) => {}
            }
        } else if run(scratch, &mut reply) == Err(OUT_OF_MEMORY) {
            return Err(CopyError::Rejected(OUT_OF_MEMORY));
        }
        match scratch.abandonment() {
            Some(Abandonment::Declined) => Err(CopyError::Declined),
            Some(Abandonment::NeedsCopies(keys)) => Err(CopyError::NeedsCopies(unit.client, keys)),
            None if is_truncated => Err(CopyError::Rejected(REPLY_TOO_LARGE)),
            None => Ok(()),
        }
    }
}
