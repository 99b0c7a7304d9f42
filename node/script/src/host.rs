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
    MEMORY_LIMIT_MAX, RegisteredFunction, Script, ScriptContext, ScriptHost, ScriptKind,
    ScriptParams,
};
use quoris_engine::{CommandError, error::Result};
use quoris_resp::Writer;

use crate::fiber::FiberControl;
use crate::functions;
use crate::interpreter::{Interpreter, InterpreterConfig, Outcome};
use crate::meter::AbortReason;
use crate::recorder::{Recorder, ReplyLog};
use crate::replies::{self, ReplyConversionError, ReplyEncoder};

const TOO_DEEP: CommandError = CommandError::fixed("ERR reached lua stack limit");
const UNKNOWN_ERROR: &str = "ERR unknown error";

/// Runs the scripts of one engine.
pub struct LuaHost {
    shared: Option<Interpreter>,
    config: InterpreterConfig,
    /// The buffer for recorded replies, reused from one script to the next.
    reply_log: ReplyLog,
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
        Self::with_config(InterpreterConfig { budget: None, fiber_control: None })
    }

    /// Creates a host whose read-only scripts can be suspended when they run inside a
    /// [`Fiber`](crate::Fiber).
    pub fn with_fibers(control: &Rc<FiberControl>) -> Self {
        let fiber_control = Some(Rc::clone(control));
        Self::with_config(InterpreterConfig { budget: None, fiber_control })
    }

    fn with_config(config: InterpreterConfig) -> Self {
        LuaHost {
            shared: None,
            config,
            reply_log: ReplyLog::default(),
            memory_limit: MEMORY_LIMIT_MAX,
        }
    }

    /// Overrides the step budget of scripts. All replicas of a shard must use the same value.
    #[must_use]
    pub fn with_budget(mut self, steps: u32) -> Self {
        self.config.budget = Some(steps.into());
        self.shared = None;
        self
    }

    /// Returns the shared interpreter, creating it on first use.
    fn shared(&mut self) -> &mut Interpreter {
        let (config, limit) = (&self.config, self.memory_limit);
        self.shared.get_or_insert_with(|| new_interpreter(false, config, limit))
    }
}

fn new_interpreter(
    is_dedicated: bool,
    config: &InterpreterConfig,
    memory_limit: usize,
) -> Interpreter {
    let interpreter = Interpreter::new(is_dedicated, config.clone())
        .expect("the prelude loads while no memory limit is set");
    interpreter.meter.memory_limit.set(memory_limit);
    interpreter
}

impl ScriptHost for LuaHost {
    fn set_memory_limit(&mut self, bytes: usize) {
        self.memory_limit = bytes;
        // Strings that the shared interpreter already holds cost a script nothing. They must not
        // let it finish here when it would exceed the limit in a fresh interpreter.
        self.shared.take_if(|shared| shared.memory_bytes() > bytes / 2);
        if let Some(shared) = &self.shared {
            shared.meter.memory_limit.set(bytes);
        }
    }

    fn compile(&mut self, script: &Rc<Script>) -> Result<(), String> {
        // The compiler runs without a memory limit, and Lua 5.1's lexer overflows on a long bracket
        // of a gigabyte (CVE-2025-46819). `loadstring` is bounded by the calling script's limit.
        let source_bytes_max = self.memory_limit / 4;
        if script.source.len() > source_bytes_max {
            return Err(format!("the source is longer than {source_bytes_max} bytes"));
        }
        match self.shared().compile(script) {
            Ok(_) => Ok(()),
            Err(mlua::Error::SyntaxError { message, .. }) => Err(message),
            Err(other) => Err(other.to_string()),
        }
    }

    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>, String> {
        let limit = self.memory_limit;
        let shared = self.shared();
        let outcome = shared.load(library).unwrap_or(Outcome::Aborted(AbortReason::Memory));
        if !matches!(outcome, Outcome::Aborted(AbortReason::Memory)) {
            let result = functions::parse_registered(&outcome, limit);
            drop(outcome);
            if shared.collect_if_needed().is_err() {
                self.shared = None;
            }
            return result;
        }
        self.shared = None;
        // The outcome refers to values inside the interpreter, which must outlive it.
        let mut dedicated = new_interpreter(true, &self.config, limit);
        let outcome = dedicated.load(library);
        functions::parse_registered(
            &outcome.unwrap_or(Outcome::Aborted(AbortReason::Memory)),
            limit,
        )
    }

    fn run(
        &mut self,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        context: &mut dyn ScriptContext,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.reply_log.clear();
        let LuaHost { shared, config, reply_log, memory_limit } = self;
        let mut recorder = Recorder::new(context, reply_log, *memory_limit);
        let shared = shared.get_or_insert_with(|| new_interpreter(false, config, *memory_limit));
        let outcome = shared.run(script, parameters, &mut recorder);
        let outcome = outcome.unwrap_or(Outcome::Aborted(AbortReason::Memory));
        if !matches!(outcome, Outcome::Aborted(AbortReason::Memory)) {
            let result = write_outcome(shared, script, &outcome, recorder.context(), reply);
            drop(outcome);
            if shared.collect_if_needed().is_err() {
                self.shared = None;
            }
            return result;
        }
        // Free the shared interpreter's memory before the rerun.
        self.shared = None;
        recorder.rewind();
        let mut dedicated = new_interpreter(true, &self.config, self.memory_limit);
        let outcome = dedicated.run(script, parameters, &mut recorder);
        let outcome = outcome.unwrap_or(Outcome::Aborted(AbortReason::Memory));
        write_outcome(&dedicated, script, &outcome, recorder.context(), reply)
    }

    fn memory_bytes(&self) -> usize {
        self.shared.as_ref().map_or(0, Interpreter::memory_bytes)
    }

    fn reset(&mut self) {
        self.shared = None;
    }
}

/// Writes the script's result to `reply`, or returns its error.
fn write_outcome(
    interpreter: &Interpreter,
    script: &Script,
    outcome: &Outcome,
    context: &dyn ScriptContext,
    reply: &mut Writer<'_>,
) -> Result {
    match outcome {
        Outcome::ReturnedString(text) => {
            reply.bulk(text);
            Ok(())
        }
        Outcome::Returned(value) => {
            let (meter, start_offset) = (&*interpreter.meter, reply.mark());
            let protocol = meter.protocol.get();
            let mut encoder = ReplyEncoder { reply, protocol, meter, start_offset, context };
            encoder.write(value, 0).map_err(|error| match error {
                ReplyConversionError::TooDeep => TOO_DEEP,
                ReplyConversionError::Aborted => {
                    aborted_error(interpreter, script, meter.abort_reason())
                }
                ReplyConversionError::Lua(error) => CommandError::text(format!("ERR {error}")),
            })
        }
        Outcome::Failed(Value::Table(error)) => {
            let command_error = script_error(script, error);
            context.on_error_reply(command_error.as_str(), replies::is_from_command(error));
            Err(command_error)
        }
        Outcome::Failed(_) => Err(CommandError::fixed(UNKNOWN_ERROR)),
        Outcome::Aborted(abort_reason) => {
            Err(aborted_error(interpreter, script, Some(*abort_reason)))
        }
    }
}

/// Formats a script's error table as `<text> script: <sha>, on <source>:<line>.`
fn script_error(script: &Script, error: &Table) -> CommandError {
    let text = replies::string_field(error, "err").ok().flatten();
    let text = text.map_or_else(|| UNKNOWN_ERROR.into(), |text| text.to_string_lossy());
    // Redis treats the message as a C string, which ends at the first NUL.
    let text = text.split('\0').next().unwrap_or_default();
    let source = replies::string_field(error, "source").ok().flatten();
    let line = error.raw_get::<Option<f64>>("line").ok().flatten();
    match (source, line) {
        (Some(source), Some(line)) => {
            let source = source.to_string_lossy();
            CommandError::text(format!(
                "{text} script: {}, on {source}:{line}.",
                script.display_name()
            ))
        }
        _ => CommandError::text(text.to_owned()),
    }
}

fn aborted_error(
    interpreter: &Interpreter,
    script: &Script,
    abort_reason: Option<AbortReason>,
) -> CommandError {
    let reason = match abort_reason {
        Some(AbortReason::Killed) => return killed_error(script, interpreter.meter.killed_at()),
        Some(AbortReason::Steps) | None => {
            format!("ran for more than {} instructions", interpreter.meter.budget())
        }
        Some(AbortReason::Memory) => "needs more memory than a script may have".into(),
    };
    CommandError::text(format!(
        "ERR The script {reason} and was ended script: {}",
        script.display_name()
    ))
}

fn killed_error(script: &Script, location: Option<(String, usize)>) -> CommandError {
    let location =
        location.map(|(source, line)| format!(", on {source}:{line}.")).unwrap_or_default();
    let command = if script.kind == ScriptKind::Eval { "SCRIPT" } else { "FUNCTION" };
    let name = script.display_name();
    CommandError::text(format!(
        "ERR Script killed by user with {command} KILL... script: {name}{location}"
    ))
}
