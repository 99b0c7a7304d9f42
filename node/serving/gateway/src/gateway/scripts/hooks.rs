//! Hooks for the commands that scripts call. They are counted and monitored like the client's own,
//! and may include node commands.
//!
//! Reading the clock twice would add a tenth to the cost of a short call. Only one cheap call is
//! therefore timed, and the script's following cheap calls are assumed to take as long.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::scripting::{ScriptHooks, rejections};
use quoris_engine::spec::{Flags, Traits};
use quoris_engine::{Args, CommandError, Result, Run};
use quoris_resp::Writer;
use quoris_types::colocation::Scope;
use tokio::time::Instant;

use super::HeldCalls;
use crate::gateway::Gateway;
use crate::hooks::Outcome;
use crate::observe::{ExecutedCommand, Source};
use crate::registry::node_error;
use crate::routing::cross_slot::{self, CrossSlotStats, KeySet};
use crate::session::{Kind, Session};

/// Number of cheap calls that share one measurement.
const GROUP_SIZE: usize = 16;

/// The node's script hooks. Only one script runs at a time.
#[derive(Default)]
pub(crate) struct NodeScriptHooks {
    script: RefCell<Option<ActiveScript>>,
    reply_info: Cell<ScriptReplyInfo>,
    /// `Some` while the calls of the script may not be reported yet.
    held_calls: RefCell<Option<HeldCalls>>,
}

/// Error accounting for a script's reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ScriptReplyInfo {
    /// The reply is or contains an error.
    has_error: bool,
    /// The error has already been counted.
    is_counted: bool,
}

/// The running script's client and call timing.
struct ActiveScript {
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    /// Registry index of the command being called.
    command_index: Option<u16>,
    /// Start of that call, if it is timed.
    call_started_at: Option<Instant>,
    /// The measured duration that is attributed to each cheap call.
    cheap_call_time: Duration,
    /// Registry indexes of the cheap calls that are not recorded yet; the first `len` are valid.
    cheap_calls: [u16; GROUP_SIZE],
    len: usize,
}

impl ActiveScript {
    /// Records the accumulated cheap calls in the statistics.
    fn flush(&mut self) {
        for run in self.cheap_calls[..self.len].chunk_by(|previous, next| previous == next) {
            self.gateway.stats.record_calls(
                run[0],
                run.len() as u64,
                self.cheap_call_time * run.len() as u32,
            );
        }
        self.len = 0;
    }
}

impl NodeScriptHooks {
    /// Counts the running script, and returns the rule that covers `keys`.
    fn count(
        &self,
        stats: fn(&Gateway) -> &CrossSlotStats,
        db: u16,
        keys: [&[u8]; 2],
    ) -> Option<Scope> {
        let gateway = &Rc::clone(&self.script.borrow().as_ref()?.gateway);
        let topology = gateway.cluster.view.topology();
        let mut set = KeySet::new(topology.colocation());
        for key in keys {
            set.add(db, key);
        }
        Some(stats(gateway).record(&set, db, "eval"))
    }

    /// Detaches the hooks from the current script while `wait` runs.
    pub(crate) fn suspend(&self, wait: impl FnOnce()) {
        let (script, held_calls) = (self.script.take(), self.held_calls.take());
        let reply_info = self.reply_info.take();
        wait();
        self.script.replace(script);
        self.held_calls.replace(held_calls);
        self.reply_info.set(reply_info);
    }
}

impl Gateway {
    /// Attaches the hooks to a script that `session` is starting. Its calls are added to
    /// `held_calls` if that is given, and otherwise reported at once.
    pub(crate) fn enter_script(
        self: &Rc<Self>,
        session: &Rc<Session>,
        held_calls: Option<HeldCalls>,
    ) {
        let hooks = &self.script_hooks;
        hooks.held_calls.replace(held_calls);
        hooks.reply_info.take();
        *hooks.script.borrow_mut() = Some(ActiveScript {
            gateway: Rc::clone(self),
            session: Rc::clone(session),
            command_index: None,
            call_started_at: None,
            cheap_call_time: Duration::ZERO,
            cheap_calls: [0; GROUP_SIZE],
            len: 0,
        });
    }

    /// Detaches the hooks after the script has ended, and counts its failure and error reply.
    /// Returns the calls that were held.
    pub(crate) fn exit_script(&self, command_index: u16, result: &Result) -> Option<HeldCalls> {
        let hooks = &self.script_hooks;
        if let Some(mut script) = hooks.script.take() {
            script.flush();
        }
        let reply_info = hooks.reply_info.take();
        if result.is_err() || reply_info.has_error {
            self.stats.record_failed(command_index);
        }
        if let Err(error) = result
            && !reply_info.is_counted
        {
            self.stats.count_error(error);
        }
        hooks.held_calls.take()
    }
}

impl ScriptHooks for NodeScriptHooks {
    fn subscriber_count(&self, channel: &[u8], sharded: bool) -> usize {
        let kind = if sharded { Kind::Shard } else { Kind::Channel };
        let script = self.script.borrow();
        script.as_ref().map_or(0, |script| {
            script.session.proxy().inspect(|proxy| proxy.state.borrow_mut().on_publish());
            script.gateway.pubsub.receiver_count(&script.session, kind, channel)
        })
    }

    fn is_observing(&self) -> bool {
        self.script.borrow().is_some()
    }

    fn has_standalone_client(&self) -> bool {
        let script = self.script.borrow();
        script.as_ref().is_some_and(|it| it.session.is_standalone())
    }

    fn on_cross_slot_call(&self, db: u16, keys: [&[u8]; 2], error: CommandError) -> CommandError {
        let scope = self.count(Gateway::refused_requests, db, keys);
        scope.map(|scope| cross_slot::with_rule(&error, &scope)).unwrap_or(error)
    }

    fn on_cross_slot_script(&self, db: u16, keys: [&[u8]; 2]) {
        self.count(|gateway| &gateway.cross_slot_scripts, db, keys);
    }

    fn check_flush(&self, db: Option<u16>) -> Result {
        let has_indexes = self.script.borrow().as_ref().is_some_and(|it| {
            it.gateway.flushes_all_shards(&it.session)
                && it.gateway.cluster.view.topology().indexes().ids_in_scope(db).next().is_some()
        });
        if has_indexes { Err(node_error::FLUSH_IN_SCRIPT) } else { Ok(()) }
    }

    fn before_command(&self, args: &Args<'_>, _: u16) {
        let Some(script) = &mut *self.script.borrow_mut() else { return };
        let entry = script.gateway.registry.find(args);
        script.command_index = entry.map(|entry| entry.command_index);
        let reuses_timing = script.len > 0
            && entry.is_some_and(|entry| entry.is_cheap)
            && !script.gateway.instruments.times_individually();
        script.call_started_at = (!reuses_timing).then(Instant::now);
    }

    fn after_command(&self, args: &Args<'_>, db: u16, result: &Result) {
        let mut guard = self.script.borrow_mut();
        let Some(script) = &mut *guard else { return };
        let Some(command_index) = script.command_index else {
            drop(guard);
            return if let Err(error) = result {
                self.on_rejected(args, error)
            };
        };
        let gateway = Rc::clone(&script.gateway);
        let entry = gateway.registry.entry(command_index);
        let duration = script.call_started_at.map(|started_at| started_at.elapsed());
        if entry.is_cheap && !gateway.instruments.times_individually() {
            script.cheap_call_time = duration.unwrap_or(script.cheap_call_time);
            script.cheap_calls[script.len] = command_index;
            script.len += 1;
            if script.len == GROUP_SIZE {
                script.flush();
            }
        } else {
            gateway.stats.record_calls(command_index, 1, duration.unwrap_or_default());
        }
        if let Err(error) = result {
            gateway.stats.record_failed(command_index);
            gateway.stats.count_error(error);
        }
        if gateway.instruments.should_record(duration) {
            let session = Rc::clone(&script.session);
            drop(guard);
            let executed = ExecutedCommand { session: &session, entry, args: *args, db, duration };
            match &mut *self.held_calls.borrow_mut() {
                Some(held) => held.push(&gateway, &executed),
                None => gateway.instruments.record_command(&executed, Source::Script),
            }
        }
    }

    fn on_rejected(&self, args: &Args<'_>, error: &CommandError) {
        let Some(script) = &*self.script.borrow() else { return };
        let registry = &script.gateway.registry;
        let command_index = match registry.find(args) {
            Some(entry) => Some(entry.command_index),
            None => registry.lookup_error(args).1,
        };
        if let Some(command_index) = command_index {
            script.gateway.stats.record_rejected(command_index);
        }
        script.gateway.stats.count_error(error);
        script.gateway.acl.log_denied_script_call(&script.session, args, error);
    }

    fn on_error_reply(&self, error: &str, is_known: bool) {
        self.reply_info.set(ScriptReplyInfo { has_error: true, is_counted: true });
        if let Some(script) = &*self.script.borrow()
            && !is_known
        {
            // The reply has spaces in place of line breaks.
            let code = error.split([' ', '\r', '\n']).next().unwrap_or_default();
            script.gateway.stats.record_script_error(code);
        }
    }

    fn run(&self, args: Args<'_>, db: u16, reply: &mut Writer<'_>) -> Result {
        let guard = self.script.borrow();
        let script = guard.as_ref().ok_or(rejections::NOT_ALLOWED)?;
        let (gateway, session) = (Rc::clone(&script.gateway), Rc::clone(&script.session));
        drop(guard);
        let Some(entry) = gateway.registry.find(&args) else {
            let is_arity = match args.len() {
                1 => gateway.registry.table().find(&args[0]).is_some(),
                _ => gateway.registry.catalog().find(&args).is_some(),
            };
            return Err(if is_arity {
                rejections::WRONG_ARITY
            } else {
                rejections::UNKNOWN_COMMAND
            });
        };
        // These would change how the client's replies are delivered.
        let changes_client = entry.has(Flags::PUBSUB) || entry.has_trait(Traits::DIVERTS_REPLIES);
        if entry.has(Flags::NOSCRIPT)
            && (changes_client || !gateway.service.allows_denied_script_commands())
        {
            return Err(rejections::NOT_ALLOWED);
        }
        if let (Run::Read(_), false) = (entry.command.run, entry.has_handler) {
            let params = gateway.read_params(&session, entry, db, gateway.service.now_ms());
            return gateway.service.read(entry, &args, &params, reply);
        }
        if !entry.has_handler {
            return Err(rejections::NOT_ALLOWED);
        }
        // As in a transaction, commands must not block.
        let (was_in_exec, mark) = (session.multi.set_executing(true), reply.mark());
        let session_db = session.options.db.replace(db);
        let outcome = gateway.run_node_command(entry, &session, args, reply);
        session.options.db.set(session_db);
        session.multi.set_executing(was_in_exec);
        match outcome {
            Ok(Outcome::Done | Outcome::Pushed) => {
                // Some commands, such as `CLIENT REPLY OFF`, write no reply.
                if reply.mark() == mark {
                    reply.null();
                }
                Ok(())
            }
            Err(error) if error != node_error::NOT_IN_EXEC => Err(error),
            _ => Err(rejections::NOT_ALLOWED),
        }
    }
}
