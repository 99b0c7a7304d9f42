//! A sandboxed Lua interpreter with its cache of compiled scripts.
//!
//! The sandbox is built by the *prelude*, `prelude.lua`, from a table of Rust functions. An
//! interpreter is either *shared* by all scripts or *dedicated* to one; see [`crate::host`].

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, LuaString, Result, StdLib, Table, Value};
use quoris_engine::scripting::{Script, ScriptFlags, ScriptKind, ScriptParams, Sha};

use crate::builtin_metering::wrap_metered;
use crate::bytecode::sets_globals;
use crate::fiber::FiberControl;
use crate::guard::guard;
use crate::instruction_hook::InstructionHook;
use crate::invoke::{Invocation, InvokeResult, Invoker, RegistryRef};
use crate::meter::{AbortReason, HOOK_PERIOD, Meter, STEPS_MAX};
use crate::recorder::Recorder;
use crate::redis_call::CommandBridge;
use crate::{api, libraries, math, strings};

/// Scripts can observe the prelude's line numbers and identifiers, so changing either can make
/// replicas of different versions diverge. Both appear in Lua error messages. Identifiers and the
/// keys of the host table are also interned strings, which affect how much a script allocates and
/// when its garbage is collected.
const PRELUDE: &str = include_str!("prelude.lua");
/// The cache of compiled scripts is cleared when their total source size exceeds this.
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// Error messages that Lua creates outside a protected call, where a failed allocation terminates
/// the process. Strings are interned, so creating one that already exists allocates nothing.
const UNPROTECTED_MESSAGES: [&str; 3] =
    ["C stack overflow", "cannot resume non-suspended coroutine", "error in error handling"];
/// The step budget for loading a library. Redis allows 500 ms instead.
const LOAD_STEPS_MAX: i64 = STEPS_MAX / 4;
/// How much garbage may remain between scripts. It is small enough to fit in the CPU cache.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

/// The outcome of running a script or loading a library.
pub(crate) enum Outcome {
    Returned(Value),
    /// The script returned a short string, already copied out of Lua.
    ReturnedString(Vec<u8>),
    /// The script raised this error.
    Failed(Value),
    Aborted(AbortReason),
}

#[derive(Clone)]
pub(crate) struct InterpreterConfig {
    /// Overrides the shard's step budget for scripts that cannot be killed.
    pub budget: Option<i64>,
    /// Lets read-only scripts be suspended and killed.
    pub fiber_control: Option<Rc<FiberControl>>,
}

/// One Lua state with the sandbox loaded.
pub(crate) struct Interpreter {
    lua: Lua,
    pub meter: Rc<Meter>,
    config: InterpreterConfig,
    hook: Rc<InstructionHook>,
    /// The prelude's entry point for loading a library.
    load_library: Function,
    compiled: BTreeMap<Sha, RegistryRef>,
    /// The most recently used entry of `compiled`.
    last_used: Option<(Sha, RegistryRef)>,
    compiled_bytes: usize,
    /// Memory usage after the last garbage collection.
    bytes_after_gc: usize,
    bridge: CommandBridge,
    invoker: Invoker,
}

impl Interpreter {
    /// Creates an interpreter. A dedicated interpreter runs only one script: see [`crate::host`].
    pub(crate) fn new(is_dedicated: bool, config: InterpreterConfig) -> Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        // The collector only runs when the host calls it. In particular it never runs inside the
        // parser, which leaves the chunk name unreferenced (CVE-2025-49844).
        lua.gc_stop();
        lua.set_named_registry_value("unprotected messages", UNPROTECTED_MESSAGES)?;
        let meter = Rc::new(Meter::new(is_dedicated));
        let host = host_table(&lua, &meter)?;
        let bridge = CommandBridge::new();
        bridge.install(&lua, &host)?;
        let prelude = lua.load(PRELUDE).set_name("=quoris");
        let (sandbox, load_library, prelude): (Table, Function, Table) = prelude.call(host)?;
        lua.set_globals(sandbox)?;
        let invoker = Invoker::new(&lua, &prelude)?;
        let hook = Rc::new(InstructionHook::new(&meter));
        hook.install(&lua)?;
        let mut interpreter = Interpreter {
            lua,
            meter,
            config,
            hook,
            load_library,
            compiled: BTreeMap::new(),
            last_used: None,
            compiled_bytes: 0,
            bytes_after_gc: 0,
            bridge,
            invoker,
        };
        interpreter.collect_garbage()?;
        Ok(interpreter)
    }

    /// Returns the compiled script, compiling it on a cache miss.
    pub(crate) fn compile(&mut self, script: &Script) -> Result<RegistryRef> {
        if let Some((_, program)) = self.last_used.filter(|(sha, _)| *sha == script.sha) {
            return Ok(program);
        }
        let program = match self.compiled.get(&script.sha) {
            Some(program) => *program,
            None => self.compile_and_cache(script)?,
        };
        self.last_used = Some((script.sha, program));
        Ok(program)
    }

    fn compile_and_cache(&mut self, script: &Script) -> Result<RegistryRef> {
        let name = if script.kind == ScriptKind::Eval { "@user_script" } else { "@user_function" };
        let chunk = self.lua.load(script.body()).set_name(name);
        let function = chunk.set_mode(ChunkMode::Text).into_function()?;
        if self.compiled_bytes > COMPILED_BYTES_MAX {
            self.clear_cache();
        }
        // A script that assigns no globals can bypass the read-only proxy of the globals table. A
        // library always needs it, because it sees different globals while loading than its
        // functions see later.
        let bypass_proxy = script.kind == ScriptKind::Eval && !sets_globals(&function.dump(true));
        let reference = self.invoker.register(&self.lua, function, bypass_proxy)?;
        self.compiled_bytes += script.source.len();
        self.compiled.insert(script.sha, reference);
        Ok(reference)
    }

    fn clear_cache(&mut self) {
        self.compiled.values().for_each(|reference| self.invoker.release(*reference));
        self.compiled.clear();
        (self.last_used, self.compiled_bytes) = (None, 0);
    }

    /// Runs a script or a library function. Its commands go through `recorder`.
    pub(crate) fn run(
        &mut self,
        script: &Script,
        parameters: ScriptParams<'_>,
        recorder: &mut Recorder<'_>,
    ) -> Result<Outcome> {
        let program = self.compile(script)?;
        let (may_write, seed) = (recorder.context().may_write(), recorder.context().seed());
        let control = self
            .config
            .fiber_control
            .as_ref()
            .filter(|control| !may_write && control.has_active_fiber());
        let shard_budget = || i64::try_from(recorder.context().steps_max()).unwrap_or(i64::MAX);
        let budget_override = if control.is_some() { Some(i64::MAX) } else { self.config.budget };
        let budget = budget_override.unwrap_or_else(shard_budget);
        self.meter.reset(seed, budget);
        self.hook.reset(control.cloned(), self.lua.used_memory());
        let allowed_bytes = self.allowed_bytes();
        let name = match &script.kind {
            ScriptKind::Function(name) => Some(&**name),
            ScriptKind::Eval | ScriptKind::Library => None,
        };
        let invocation = Invocation { program, name, parameters, may_write };
        self.invoker.reset_hook_count();
        let sandbox = (&self.lua, &*self.meter, allowed_bytes);
        let result = self.bridge.run(&self.invoker, sandbox, &invocation, recorder);
        if self.meter.has_numbered_objects.take() {
            self.invoker.reset_prelude();
        }
        Ok(match (self.meter.abort_reason(), result) {
            (Some(reason), _) => Outcome::Aborted(reason),
            (None, Ok(InvokeResult::ShortString(text))) => Outcome::ReturnedString(text),
            (None, Ok(InvokeResult::Value(value))) => Outcome::Returned(value),
            (None, Ok(InvokeResult::Error(value @ Value::Table(_)))) => Outcome::Failed(value),
            // The remaining errors bypass the Lua error handler: allocation failures, and host
            // errors, which are also caused by memory exhaustion.
            (None, Ok(InvokeResult::Error(_)) | Err(_)) => Outcome::Aborted(AbortReason::Memory),
        })
    }

    /// Runs a library's body and returns the table of functions that it registered.
    pub(crate) fn load(&mut self, library: &Script) -> Result<Outcome> {
        let program = self.compile(library)?.function(&self.lua)?;
        self.meter.reset(0, STEPS_MAX);
        self.meter.charge(STEPS_MAX - LOAD_STEPS_MAX);
        self.hook.reset(None, self.lua.used_memory());
        self.invoker.reset_hook_count();
        self.invoker.invalidate_prepared();
        let allowed_bytes = self.allowed_bytes();
        self.lua.set_memory_limit(self.lua.used_memory() + allowed_bytes)?;
        let result = self.load_library.call::<(bool, Value)>(program);
        self.lua.set_memory_limit(0)?;
        Ok(match (self.meter.abort_reason(), result) {
            (Some(reason), _) => Outcome::Aborted(reason),
            (None, Ok((true, value))) => Outcome::Returned(value),
            (None, Ok((false, value @ Value::Table(_)))) => Outcome::Failed(value),
            (None, Ok((false, _)) | Err(_)) => Outcome::Aborted(AbortReason::Memory),
        })
    }

    /// Bytes that a script may allocate here. The shared interpreter allows only a fraction of the
    /// limit.
    fn allowed_bytes(&self) -> usize {
        let limit = self.meter.memory_limit.get();
        if self.meter.is_dedicated { limit } else { limit / 8 }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Collects garbage if enough has accumulated. Called between scripts.
    pub(crate) fn collect_if_needed(&mut self) -> Result<()> {
        let threshold = self.bytes_after_gc * 2 + GARBAGE_BYTES_MAX;
        if self.lua.used_memory() > threshold { self.collect_garbage() } else { Ok(()) }
    }

    fn collect_garbage(&mut self) -> Result<()> {
        self.lua.gc_collect()?;
        self.lua.gc_stop();
        self.bytes_after_gc = self.lua.used_memory();
        Ok(())
    }
}

/// Builds the table of host functions that is passed to the prelude.
fn host_table(lua: &Lua, meter: &Rc<Meter>) -> Result<Table> {
    let host = lua.create_table()?;
    let abort_meter = meter.clone();
    // The prelude looks these functions up by their string keys.
    host.raw_set(
        "ended",
        lua.create_function(move |_, ()| Ok(abort_meter.abort_reason().is_some()))?,
    )?;
    let charge_meter = meter.clone();
    host.raw_set(
        "charge",
        lua.create_function(move |_, steps: f64| Ok(charge_meter.charge(steps as i64)))?,
    )?;
    // The prelude calls this when `tostring` gives an object a sequence number.
    let numbering_meter = meter.clone();
    host.raw_set(
        "numbers_objects",
        lua.create_function(move |_, ()| {
            numbering_meter.has_numbered_objects.set(true);
            Ok(())
        })?,
    )?;
    let memory_meter = meter.clone();
    host.raw_set(
        "out_of_memory",
        lua.create_function(move |_, ()| {
            // Only in a dedicated interpreter may a script catch an out-of-memory error.
            if !memory_meter.is_dedicated {
                memory_meter.abort(AbortReason::Memory);
            }
            Ok(!memory_meter.is_dedicated)
        })?,
    )?;
    host.raw_set(
        "is_flag",
        lua.create_function(|_, name: LuaString| {
            Ok(ScriptFlags::by_name(&name.as_bytes()).is_some())
        })?,
    )?;
    host.raw_set("where", lua.create_function(|lua, ()| error_location(lua))?)?;
    host.raw_set("period", HOOK_PERIOD)?;
    host.raw_set("null", Value::NULL)?;
    // `toll` wraps a Lua built-in so that its work is charged to the step budget.
    let builtin_meter = meter.clone();
    let wrap_builtin = move |lua: &Lua, (native, cost_model): (Function, String)| {
        wrap_metered(lua, &builtin_meter, native, &cost_model)
    };
    host.raw_set("toll", lua.create_function(wrap_builtin)?)?;
    host.raw_set("string", strings::functions(lua, meter)?)?;
    host.raw_set("patterns", strings::primitives(lua, meter)?)?;
    host.raw_set("math", math::functions(lua, meter)?)?;
    host.raw_set("os", api::os_table(lua, meter)?)?;
    host.raw_set("api", api::functions(lua, meter)?)?;
    host.raw_set("guard", lua.create_function(guard)?)?;
    host.raw_set("libraries", libraries::create_all(lua, meter)?)?;
    Ok(host)
}

/// Returns the source and line of the innermost script function when an error is being handled.
/// Stack level 0 is this function, and level 1 is the error handler.
fn error_location(lua: &Lua) -> Result<(Value, Value)> {
    let Some((source, line)) = script_location(lua, 2) else { return Ok((Value::Nil, Value::Nil)) };
    Ok((Value::String(lua.create_string(source)?), Value::Number(line as f64)))
}

/// Returns the source and line of the innermost script function at or above stack level `from`,
/// skipping C and prelude functions.
pub(crate) fn script_location(lua: &Lua, from: usize) -> Option<(String, usize)> {
    for level in from.. {
        let found = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let is_internal = source.what == "C" || source.source.as_deref() == Some("=quoris");
            let line = debug.current_line()?;
            (!is_internal).then(|| (source.source.map_or_else(String::new, Cow::into_owned), line))
        });
        if let Some(location) = found? {
            return Some(location);
        }
    }
    None
}
