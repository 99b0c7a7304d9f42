//! [`LuaHost`], which chooses the interpreter for a script and turns the outcome into a reply.
//!
//! Scripts share one interpreter, because creating one costs more than running a short script. Its
//! memory usage depends on earlier scripts: for example, a string that is already interned takes no
//! new memory. Nothing that a script can observe may therefore depend on that usage.
//!
//! A script that allocates little never reaches a limit. A script that allocates a lot is stopped
//! at an arbitrary point and rerun from the start in a fresh, *dedicated* interpreter, whose memory
//! usage depends only on the script. During the rerun, commands get their recorded replies until
//! the script passes the point where it was stopped. The memory limit affects the result only in a
//! dedicated interpreter, so the script has the same effects whether or not a replica reran it.
//!
//! The same applies to garbage collection, which a script could observe through weak tables. The
//! shared interpreter collects only between scripts, and a dedicated one at fixed instruction
//! counts.

use std::rc::Rc;

use mlua::{Table, Value};
use quoris_engine::scripting::{
    Calls, MEMORY_LIMIT_MAX, Parameters, Part, Registered, Script, ScriptHost,
};
use quoris_engine::{CommandError, error::Result};
use quoris_resp::Writer;

use crate::functions;
use crate::machine::{Machine, Outcome, Terms};
use crate::meter::Ending;
use crate::pauses::Pauses;
use crate::recorder::{Record, Recorder};
use crate::replies::{self, Returned, Unsayable};

const TOO_DEEP: CommandError = CommandError::fixed("ERR reached lua stack limit");
const UNKNOWN: &str = "ERR unknown error";

/// Runs the scripts of one engine.
pub struct LuaHost {
    shared: Option<Machine>,
    terms: Terms,
    /// The buffer for recorded replies, reused from one script to the next.
    record: Record,
    memory_limit: usize,
}

impl Default for LuaHost {
    fn default() -> Self {
        Self::new()
    }
}

impl LuaHost {
    /// Creates a host. The interpreter is created on first use.
    pub fn new() -> Self {
        Self::on(Terms { budget: None, pauses: None })
    }

    /// Creates a host whose read-only scripts can be suspended when they run inside a
    /// [`Fiber`](crate::Fiber).
    pub fn with_pauses(pauses: &Rc<Pauses>) -> Self {
        let pauses = Some(Rc::clone(pauses));
        Self::on(Terms { budget: None, pauses })
    }

    fn on(terms: Terms) -> Self {
        LuaHost { shared: None, terms, record: Record::default(), memory_limit: MEMORY_LIMIT_MAX }
    }

    /// Overrides the step budget of scripts. All replicas of a shard must use the same value.
    #[must_use]
    pub fn with_budget(mut self, steps: u32) -> Self {
        self.terms.budget = Some(steps.into());
        self.shared = None;
        self
    }

    /// Returns the shared interpreter, creating it on first use.
    fn shared(&mut self) -> &mut Machine {
        let (terms, limit) = (&self.terms, self.memory_limit);
        self.shared.get_or_insert_with(|| new_machine(false, terms, limit))
    }
}

fn new_machine(is_exact: bool, terms: &Terms, memory_limit: usize) -> Machine {
    let machine = Machine::new(is_exact, terms.clone())
        .expect("the prelude loads while no memory limit is set");
    machine.meter.memory_limit.set(memory_limit);
    machine
}

impl ScriptHost for LuaHost {
    fn set_memory_limit(&mut self, bytes: usize) {
        self.memory_limit = bytes;
        // Strings that the shared interpreter already holds cost a script nothing. They must not let
        // it finish here when it would exceed the limit in a fresh interpreter.
        self.shared.take_if(|shared| shared.memory_bytes() > bytes / 2);
        if let Some(shared) = &self.shared {
            shared.meter.memory_limit.set(bytes);
        }
    }

    fn compile(&mut self, script: &Rc<Script>) -> Result<(), String> {
        // The compiler runs without a memory limit, and Lua 5.1's lexer overflows on a long bracket
        // of a gigabyte (CVE-2025-46819). `loadstring` is bounded by the calling script's limit.
        let source_max = self.memory_limit / 4;
        if script.source.len() > source_max {
            return Err(format!("the source is longer than {source_max} bytes"));
        }
        match self.shared().compile(script) {
            Ok(_) => Ok(()),
            Err(mlua::Error::SyntaxError { message, .. }) => Err(message),
            Err(other) => Err(other.to_string()),
        }
    }

    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<Registered>, String> {
        let limit = self.memory_limit;
        let shared = self.shared();
        let outcome = shared.load(library).unwrap_or(Outcome::Ended(Ending::Memory));
        if !matches!(outcome, Outcome::Ended(Ending::Memory)) {
            let loaded = functions::registered(&outcome, limit);
            drop(outcome);
            if shared.rest().is_err() {
                self.shared = None;
            }
            return loaded;
        }
        self.shared = None;
        let outcome = new_machine(true, &self.terms, self.memory_limit).load(library);
        functions::registered(&outcome.unwrap_or(Outcome::Ended(Ending::Memory)), limit)
    }

    fn run(
        &mut self,
        script: &Rc<Script>,
        parameters: Parameters<'_>,
        calls: &mut dyn Calls,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.record.clear();
        let LuaHost { shared, terms, record, memory_limit } = self;
        let mut recorder = Recorder::new(calls, record, *memory_limit);
        let shared = shared.get_or_insert_with(|| new_machine(false, terms, *memory_limit));
        let outcome = shared.run(script, parameters, &mut recorder);
        let outcome = outcome.unwrap_or(Outcome::Ended(Ending::Memory));
        if !matches!(outcome, Outcome::Ended(Ending::Memory)) {
            let said = conclude(shared, script, &outcome, recorder.calls(), reply);
            drop(outcome);
            if shared.rest().is_err() {
                self.shared = None;
            }
            return said;
        }
        // Free the shared interpreter's memory before the rerun.
        self.shared = None;
        recorder.rewind();
        let mut own = new_machine(true, &self.terms, self.memory_limit);
        let outcome = own.run(script, parameters, &mut recorder);
        let outcome = outcome.unwrap_or(Outcome::Ended(Ending::Memory));
        conclude(&own, script, &outcome, recorder.calls(), reply)
    }

    fn memory_bytes(&self) -> usize {
        self.shared.as_ref().map_or(0, Machine::memory_bytes)
    }

    fn forget(&mut self) {
        self.shared = None;
    }
}

/// Writes the script's result to `reply`, or returns its error.
fn conclude(
    machine: &Machine,
    script: &Script,
    outcome: &Outcome,
    calls: &dyn Calls,
    reply: &mut Writer<'_>,
) -> Result {
    match outcome {
        Outcome::Said(text) => {
            reply.bulk(text);
            Ok(())
        }
        Outcome::Returned(value) => {
            let (meter, mark) = (&*machine.meter, reply.mark());
            let protocol = meter.protocol.get();
            let mut returned = Returned { reply, protocol, meter, mark, calls };
            returned.write(value, 0).map_err(|unsayable| match unsayable {
                Unsayable::TooDeep => TOO_DEEP,
                Unsayable::TooMuch => ended(machine, script, meter.ending()),
                Unsayable::Lua(error) => CommandError::text(format!("ERR {error}")),
            })
        }
        Outcome::Failed(Value::Table(error)) => {
            let failure = failure(script, error);
            calls.answers(failure.as_str(), replies::is_known(error));
            Err(failure)
        }
        Outcome::Failed(_) => Err(CommandError::fixed(UNKNOWN)),
        Outcome::Ended(ending) => Err(ended(machine, script, Some(*ending))),
    }
}

/// Formats a script's error table as `<text> script: <sha>, on <source>:<line>.`
fn failure(script: &Script, error: &Table) -> CommandError {
    let text = replies::string(error, "err").ok().flatten();
    let text = text.map_or_else(|| UNKNOWN.into(), |text| text.to_string_lossy());
    // Redis treats the message as a C string, which ends at the first NUL.
    let text = text.split('\0').next().unwrap_or_default();
    let source = replies::string(error, "source").ok().flatten();
    let line = error.raw_get::<Option<f64>>("line").ok().flatten();
    match (source, line) {
        (Some(source), Some(line)) => {
            let source = source.to_string_lossy();
            CommandError::text(format!("{text} script: {}, on {source}:{line}.", script.title()))
        }
        _ => CommandError::text(text.to_owned()),
    }
}

fn ended(machine: &Machine, script: &Script, ending: Option<Ending>) -> CommandError {
    let why = match ending {
        Some(Ending::Killed) => return killed(script, machine.meter.killed_at()),
        Some(Ending::Steps) | None => {
            format!("ran for more than {} instructions", machine.meter.budget())
        }
        Some(Ending::Memory) => "needs more memory than a script may have".into(),
    };
    CommandError::text(format!("ERR The script {why} and was ended script: {}", script.title()))
}

fn killed(script: &Script, place: Option<(String, usize)>) -> CommandError {
    let place = place.map(|(source, line)| format!(", on {source}:{line}.")).unwrap_or_default();
    let by = if script.part == Part::Whole { "SCRIPT" } else { "FUNCTION" };
    let title = script.title();
    CommandError::text(format!(
        "ERR Script killed by user with {by} KILL... script: {title}{place}"
    ))
}
