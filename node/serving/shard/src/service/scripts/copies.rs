//! Runs the commands of a transaction across shards on copies of their keys, on the gateway's node.
//!
//! Its scripts use the interpreter and the caches of the local replica, for which they count as
//! read-only scripts. A script that is stopped aborts the transaction.

use std::rc::Rc;
use std::time::Duration;

use quoris_bus::Work;
use quoris_engine::error::{OUT_OF_MEMORY, REPLY_TOO_LARGE};
use quoris_engine::spec::{Flags, Group, ScriptRole};
use quoris_engine::transactions::{CommandList, PartCommand, Scratch};
use quoris_engine::{Command, Seeds, Stamp};
use quoris_resp::Writer;
use quoris_shard_api::{Call, Client as _, Frontend, ItemKind};
use quoris_transactions::coordinator::{CopyError, CopyJob, CopyResult, CopyUnit};
use tokio::time::{sleep, timeout};

use super::StopReason;
use super::fiber::ScriptFiber;
use crate::service::Service;

type JobResult<T> = Result<T, CopyError>;

fn is_script(command: &Command) -> bool {
    command.spec.group == Group::Scripting && !command.spec.flags.has(Flags::INTERNAL)
}

impl<F: Frontend> Service<F> {
    pub(in crate::service) async fn run_copy_job(
        self: Rc<Self>,
        clients: Vec<Rc<F::Client>>,
        job: CopyJob,
    ) -> JobResult<CopyResult> {
        let (mut has_scripts, mut may_be_stale) = (false, false);
        for unit in &job.units {
            CommandList::for_each(&unit.commands, |PartCommand { args, .. }| {
                let engine = self.engine.metadata();
                let Some(command) = engine.resolve(&args).filter(|it| is_script(it)) else {
                    return;
                };
                has_scripts = true;
                // Unlike a cached script, a function can have been replaced.
                may_be_stale |= engine.lacks_script(command, &args)
                    || command.spec.script_role == Some(ScriptRole::RunsFunction)
                        && job.function_version.is_none_or(|it| it > engine.function_version());
            });
        }
        if !has_scripts {
            let _executing = self.begin_work(Work::UncommittedWrite);
            return self.execute_copy_job(&clients, &job);
        }
        let until_ready = async {
            if may_be_stale {
                self.group.get().apply_committed().await;
            }
            self.engine.committed().await;
            while self.scripts.is_running() {
                sleep(Duration::from_millis(1)).await;
                self.engine.committed().await;
            }
        };
        // The transaction holds its locks meanwhile.
        let limit = self.shard.cluster().peers.timing().election_max;
        timeout(limit, until_ready).await.map_err(|_| CopyError::Declined)?;
        let fiber =
            ScriptFiber::new(Rc::clone(&self), move || self.execute_copy_job(&clients, &job));
        let mut fiber = fiber.map_err(|_| CopyError::Rejected(OUT_OF_MEMORY))?;
        match fiber.run_slice() {
            Some(result) => result,
            None => fiber.finish().await,
        }
    }

    fn execute_copy_job(&self, clients: &[Rc<F::Client>], job: &CopyJob) -> JobResult<CopyResult> {
        let new_scratch = || Scratch::new(Seeds { hash: self.engine.metadata().hasher().seed() });
        let mut scratch = self.scripts.scratch.take().unwrap_or_else(|| Box::new(new_scratch()));
        let stamp = Stamp {
            now_ms: job.time_ms,
            seed: self.shard.cluster().peers.next_seed(),
            engine_version: self.shard.sequencer.engine_version(),
        };
        let budget_bytes = self.accountant.script_memory_limit();
        scratch.begin(self.engine.metadata().settings(), stamp, &job.keys, budget_bytes);
        let (mut replies, mut result) = (Vec::new(), Ok(()));
        for (unit, client) in job.units.iter().zip(clients) {
            scratch.set_may_decline(unit.may_decline);
            CommandList::for_each(&unit.commands, |command| {
                if result.is_ok() {
                    result =
                        self.run_on_scratch(&mut scratch, (unit, client), command, &mut replies);
                }
            });
        }
        let allows_oom = scratch.allows_oom();
        let (changes, garbage) = scratch.finish(&job.keys);
        self.shard.lazy_free().free(garbage);
        self.scripts.scratch.set(Some(scratch));
        result.map(|()| CopyResult { replies, changes, allows_oom })
    }

    fn run_on_scratch(
        &self,
        scratch: &mut Scratch,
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
            result
        };
        if is_script(command) {
            // Only the shard that has run an `EVAL` caches its script.
            if unit.may_decline && self.engine.metadata().lacks_script(command, &args) {
                return Err(CopyError::Declined);
            }
            let info = self.commands.iter().find(|it| it.command.spec.name == command.spec.name);
            let command = info.expect("the frontend has all commands of the engine");
            let call = Call { client, command, kind: ItemKind::Write, args, db };
            let end =
                scratch.with_scripting(&self.engine.borrow(), command.command, &args, |scratch| {
                    self.run_script(
                        &call,
                        /* is_speculative */ false,
                        reply,
                        |it| run(scratch, it),
                    )
                });
            match (end.stop_reason, end.result) {
                _ if self.scripts.is_aborted.get() || scratch.has_declined() => {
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
        if is_truncated { Err(CopyError::Rejected(REPLY_TOO_LARGE)) } else { Ok(()) }
    }
}
