//! Runs a read-only script, in time slices if it takes long.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_engine::scripting::ReadOnlyReason;
use quoris_engine::{Args, Command, CommandError, ReadParams, Result};
use quoris_resp::{Span, Writer};
use quoris_script::Fiber;
use tokio::time::Instant;

use super::ScriptReplyInfo;
use crate::dispatch::apply_reply_mode;
use crate::gateway::Gateway;
use crate::node_error;
use crate::observe::ExecutedCommand;
use crate::registry::CommandEntry;
use crate::session::Session;

/// The read-only variant of a scripting command, and why it is used.
#[derive(Clone, Copy)]
pub(crate) struct ReadOnlyVariant {
    pub(crate) command: &'static Command,
    pub(crate) reason: ReadOnlyReason,
}

/// An owned copy of a script invocation, to be run on a fiber.
pub(crate) struct ScriptCall {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    params: ReadParams,
    command_index: u16,
    variant: ReadOnlyVariant,
}

impl ScriptCall {
    pub(crate) fn new(
        args: &Args<'_>,
        entry: &CommandEntry,
        variant: ReadOnlyVariant,
        params: ReadParams,
    ) -> Self {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for arg in args.from(0) {
            spans.push(Span { start: bytes.len() as u32, len: arg.len() as u32 });
            bytes.extend_from_slice(arg);
        }
        ScriptCall { bytes, spans, params, command_index: entry.command_index, variant }
    }

    fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }
}

/// The reply and result of a finished script.
pub(crate) struct ScriptOutput {
    pub(crate) reply: Vec<u8>,
    pub(crate) result: Result,
    pub(crate) reply_info: ScriptReplyInfo,
    /// The keys that it read, for client tracking.
    pub(crate) keys: Vec<Vec<u8>>,
}

/// The state of a script after its first slice.
pub(crate) enum FirstSlice {
    Finished(ScriptOutput),
    /// The script yielded. The future completes once it has finished and its reply is written.
    Yielded(LocalBoxFuture<'static, Result>),
}

impl Gateway {
    /// Runs a read-only script to completion without yielding, as is required inside a transaction
    /// or log entry.
    pub(crate) fn read_script(
        self: &Rc<Self>,
        session: &Rc<Session>,
        (entry, variant): (&CommandEntry, ReadOnlyVariant),
        params: ReadParams,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) {
        let mut reply = Writer::new(output, session.protocol.get());
        let engine = self.shard.engine.borrow();
        let tracks_reads = session.tracks_reads.get();
        engine.begin_script_reads(tracks_reads, variant.reason, session.script_caller());
        self.enter_script(session);
        let result = engine.read(params, variant.command, args, &mut reply);
        let (reply_info, keys) = (self.exit_script(), engine.end_script_reads());
        drop(engine);
        self.count_script(entry.command_index, &result, reply_info);
        self.track_script_reads(session, &keys);
    }

    /// Starts a read-only script and runs it for at most one slice. The caller must ensure that no
    /// other script is running.
    pub(crate) fn start_script(
        self: &Rc<Self>,
        session: &Rc<Session>,
        call: ScriptCall,
        now: Instant,
    ) -> FirstSlice {
        let call = Rc::new(call);
        let body = fiber_body(self, session, &call);
        let mut fiber = match Fiber::start(&self.scripts.fiber_control, body) {
            Ok(fiber) => fiber,
            Err(error) => {
                let text = format!("ERR failed to allocate the script's stack: {error}");
                let result = Err(CommandError::text(text));
                let (reply, keys, reply_info) =
                    (Vec::new(), Vec::new(), ScriptReplyInfo::default());
                return FirstSlice::Finished(ScriptOutput { reply, result, reply_info, keys });
            }
        };
        self.scripts.slice_started_at.set(now);
        if let Some(script_output) = fiber.resume() {
            return FirstSlice::Finished(script_output);
        }
        let is_function =
            self.registry.entry(call.command_index).command.spec.name.starts_with("fcall");
        let args = call.args().from(0).map(<[u8]>::to_vec).collect();
        self.scripts.mark_running(now, is_function, args);
        self.unpark_at_busy_threshold(now);
        let running = YieldedScript { gateway: Rc::clone(self), fiber: Some(fiber) };
        FirstSlice::Yielded(Box::pin(finish_script(running, Rc::clone(session), call, now)))
    }

    /// Unparks the waiting clients at the busy threshold, so that they get `BUSY`.
    fn unpark_at_busy_threshold(self: &Rc<Self>, started_at: Instant) {
        let Some(threshold) = self.busy_threshold() else { return };
        let gateway = Rc::downgrade(self);
        tokio::task::spawn_local(async move {
            tokio::time::sleep_until(started_at + threshold).await;
            if let Some(gateway) = gateway.upgrade() {
                gateway.parked.resume_after_script();
            }
        });
    }
}

/// Returns the closure that runs on the fiber.
fn fiber_body(
    gateway: &Rc<Gateway>,
    session: &Rc<Session>,
    call: &Rc<ScriptCall>,
) -> impl FnOnce() -> ScriptOutput + 'static {
    let (gateway, session, call) = (Rc::clone(gateway), Rc::clone(session), Rc::clone(call));
    move || {
        let mut reply = Vec::new();
        let mut writer = Writer::new(&mut reply, session.protocol.get());
        let engine = gateway.shard.engine.borrow();
        let ReadOnlyVariant { command, reason } = call.variant;
        engine.begin_script_reads(session.tracks_reads.get(), reason, session.script_caller());
        gateway.enter_script(&session);
        let result = engine.read(call.params, command, call.args(), &mut writer);
        let (reply_info, keys) = (gateway.exit_script(), engine.end_script_reads());
        ScriptOutput { reply, result, reply_info, keys }
    }
}

/// A script that has yielded. Dropping it also unparks the waiting clients.
struct YieldedScript {
    gateway: Rc<Gateway>,
    fiber: Option<Fiber<ScriptOutput>>,
}

impl YieldedScript {
    async fn run_to_end(&mut self) -> ScriptOutput {
        let fiber = self.fiber.as_mut().expect("the fiber exists until the script ends");
        loop {
            tokio::task::yield_now().await;
            self.gateway.scripts.slice_started_at.set(Instant::now());
            if let Some(script_output) = fiber.resume() {
                return script_output;
            }
        }
    }

    /// Drops the fiber and unparks the waiting clients. Returns `true` if the script was aborted.
    fn end(&mut self) -> bool {
        // Drop the fiber first, because it borrows the engine.
        self.fiber = None;
        let is_aborted = self.gateway.scripts.mark_finished();
        self.gateway.parked.resume_after_script();
        is_aborted
    }
}

impl Drop for YieldedScript {
    fn drop(&mut self) {
        if self.fiber.is_some() {
            self.end();
        }
    }
}

/// Runs the remaining slices and replies to the client.
async fn finish_script(
    mut script: YieldedScript,
    session: Rc<Session>,
    call: Rc<ScriptCall>,
    started_at: Instant,
) -> Result {
    let ScriptOutput { mut reply, mut result, mut reply_info, keys } = script.run_to_end().await;
    let gateway = Rc::clone(&script.gateway);
    if script.end() {
        reply.clear();
        Writer::new(&mut reply, session.protocol.get()).error(node_error::SCRIPT_ABORTED.as_str());
        (result, reply_info) = (Err(node_error::SCRIPT_ABORTED), ScriptReplyInfo::default());
    }
    gateway.track_script_reads(&session, &keys);
    let (entry, duration) = (gateway.registry.entry(call.command_index), started_at.elapsed());
    gateway.stats.record_calls(call.command_index, 1, duration);
    gateway.count_script(call.command_index, &result, reply_info);
    let executed = ExecutedCommand {
        session: &session,
        entry,
        args: call.args(),
        db: call.params.db,
        duration: Some(duration),
    };
    gateway.after_command(&executed);
    apply_reply_mode(&session, &mut reply, 0);
    if !reply.is_empty() {
        gateway.reply(&session, |output| output.raw(&reply));
    }
    Ok(())
}
