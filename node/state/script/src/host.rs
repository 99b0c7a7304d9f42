//! [`LuaHost`], the engine's entry point.
//!
//! As in Redis, all scripts share one interpreter and all libraries share another. `SCRIPT FLUSH`
//! drops only the first, so the state of libraries survives it.

use std::rc::Rc;

use quoris_engine::scripting::{
    LoadError, RegisteredFunction, Script, ScriptContext, ScriptHost, ScriptKind, ScriptParams,
};
use quoris_engine::{CommandError, error::Result};
use quoris_resp::Writer;

use crate::error::ScriptError;
use crate::fiber::FiberControl;
use crate::interpreter::Interpreter;
use crate::meter::{AbortReason, Limits, Meter};

/// The step budget for loading a library, which takes roughly the 500 ms that Redis allows.
const LOAD_STEPS_MAX: u64 = 50_000_000;

/// Runs the scripts of one engine.
#[derive(Default)]
pub struct LuaHost {
    scripts: Option<Interpreter>,
    libraries: Option<Interpreter>,
    control: Option<Rc<FiberControl>>,
    limits: Limits,
}

impl LuaHost {
    /// Creates a host whose scripts cannot be suspended or killed. The interpreters are created on
    /// first use.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a host whose scripts can be suspended and killed when they run inside a
    /// [`Fiber`](crate::Fiber). So can the compiler and the loading of a library.
    pub fn with_fibers(control: &Rc<FiberControl>) -> Self {
        LuaHost { control: Some(Rc::clone(control)), ..Self::default() }
    }

    /// Aborts a script after about `steps` steps, for tests. By default there is no such limit.
    #[must_use]
    pub fn with_budget(mut self, steps: u32) -> Self {
        self.limits.steps = steps.into();
        self
    }

    /// Runs `work` in the interpreter for `script`, as one killable unit of at most `steps` steps.
    fn execute<T>(
        &mut self,
        script: &Script,
        steps: u64,
        work: impl FnOnce(&mut Interpreter) -> Result<T, ScriptError>,
    ) -> Result<T, (ScriptError, Rc<Meter>)> {
        let is_script = script.kind == ScriptKind::Eval;
        let slot = if is_script { &mut self.scripts } else { &mut self.libraries };
        let interpreter = slot.get_or_insert_with(|| {
            Interpreter::new(self.control.clone())
                .expect("the prelude loads while no memory limit is set")
        });
        let meter = Rc::clone(interpreter.meter());
        meter.begin(Limits { steps, ..self.limits });
        let mut result = meter.check().map_err(ScriptError::from).and_then(|()| work(interpreter));
        let has_collected = interpreter.collect_if_needed();
        // The collection may have yielded. A kill at any yield must be reported.
        if meter.check() == Err(AbortReason::Killed) {
            result = Err(AbortReason::Killed.into());
        }
        meter.end();
        if has_collected {
            let retained_bytes = interpreter.retained_bytes();
            if retained_bytes > self.limits.memory_bytes {
                tracing::warn!(
                    retained_bytes,
                    "discarding Lua state above the script memory limit"
                );
                *slot = None;
            }
            if is_script {
                self.release_unused_libraries();
            }
        }
        result.map_err(|error| (error, meter))
    }

    fn release_unused_libraries(&mut self) {
        self.libraries.take_if(|interpreter| !interpreter.release_unused_libraries());
    }
}

/// Whether `script` compiles within `memory_bytes`. It uses an interpreter of its own and needs no
/// fiber, so a step limit takes the place of `SCRIPT KILL`.
pub fn compiles(script: &Rc<Script>, memory_bytes: usize) -> bool {
    const STEPS_MAX: u64 = 10_000_000;
    let mut host = LuaHost::new();
    host.set_memory_limit(memory_bytes);
    host.execute(script, STEPS_MAX, |interpreter| interpreter.check_syntax(script)).is_ok()
}

impl ScriptHost for LuaHost {
    fn set_memory_limit(&mut self, bytes: usize) {
        self.limits.memory_bytes = bytes;
    }

    fn compile(&mut self, script: &Rc<Script>) -> Result<(), LoadError> {
        let source_bytes_max = self.limits.memory_bytes / 4;
        if script.source.len() > source_bytes_max {
            return Err(LoadError::TooLong(source_bytes_max));
        }
        self.execute(script, u64::MAX, |interpreter| interpreter.check_syntax(script))
            .map_err(|(error, _)| error.into_compile_error(script))
    }

    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>, LoadError> {
        self.execute(library, LOAD_STEPS_MAX, |interpreter| interpreter.describe(library))
            .map_err(|(error, _)| error.into_load_error(library))
    }

    fn run(
        &mut self,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        context: &mut dyn ScriptContext,
        reply: &mut Writer<'_>,
    ) -> Result {
        let run =
            |interpreter: &mut Interpreter| interpreter.run(script, parameters, context, reply);
        self.execute(script, self.limits.steps, run).map_err(|(error, meter)| {
            if matches!(error, ScriptError::Aborted(AbortReason::Memory)) {
                context.on_out_of_memory();
            }
            let is_from_command = match error {
                ScriptError::Raised { is_from_command, .. } => Some(is_from_command),
                _ => None,
            };
            let error = CommandError::text(error.into_reply(script, &meter));
            if let Some(is_from_command) = is_from_command {
                context.on_error_reply(error.as_str(), is_from_command);
            }
            error
        })
    }

    fn memory_bytes(&self) -> usize {
        self.scripts.iter().chain(&self.libraries).map(Interpreter::memory_bytes).sum()
    }

    fn reset(&mut self) {
        self.scripts = None;
        self.release_unused_libraries();
    }
}
