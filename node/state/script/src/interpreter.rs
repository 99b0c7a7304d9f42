//! A sandboxed Lua interpreter with its compiled scripts and loaded libraries.
//!
//! The sandbox is built by the *prelude*, `prelude.lua`, from a table of Rust functions.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use mlua::{Lua, LuaOptions, StdLib, Table};
use quoris_engine::scripting::{
    RegisteredFunction, Script, ScriptContext, ScriptKind, ScriptParams, Sha,
};
use quoris_resp::Writer;

use crate::error::ScriptError;
use crate::fiber::FiberControl;
use crate::invoke::{Invoker, RegistryRef, intern_fields};
use crate::meter::Meter;
use crate::native::Natives;
use crate::redis_call::CommandBridge;
use crate::replies::write_reply;
use crate::vm::{PRELUDE_NAME, Vm};
use crate::{api, builtins, functions, libraries, math};

const PRELUDE: &str = include_str!("prelude.lua");
/// The cache of compiled scripts is cleared when its size exceeds this.
const COMPILED_BYTES_MAX: usize = 32 << 20;
/// Error messages that Lua creates outside a protected call, where a failed allocation terminates
/// the process. Strings are interned, so creating one that already exists allocates nothing.
const UNPROTECTED_MESSAGES: [&str; 3] =
    ["C stack overflow", "cannot resume non-suspended coroutine", "error in error handling"];
/// Less garbage than this is not collected between scripts. It fits in the CPU cache.
const GARBAGE_BYTES_MIN: usize = 256 << 10;

type Result<T> = std::result::Result<T, ScriptError>;

/// A library whose top-level code has run.
struct Library {
    /// Keeps the address of the source from being reused, and tells when the engine has dropped it.
    source: Weak<[u8]>,
    functions: RegistryRef,
    /// The memory that it took to compile and run the library.
    bytes: usize,
}

/// One Lua state with the sandbox loaded.
pub(crate) struct Interpreter {
    invoker: Invoker,
    bridge: CommandBridge,
    natives: Rc<Natives>,
    meter: Rc<Meter>,
    scripts: BTreeMap<Sha, RegistryRef>,
    /// By the address of the source. A library that is loaded again has a new address.
    libraries: BTreeMap<*const u8, Library>,
    /// The memory that it took to compile `scripts` and to load `libraries`.
    code_bytes: usize,
    /// Memory usage after the last collection between scripts.
    settled_bytes: usize,
    /// Whether code has been released since that collection.
    has_released_code: bool,
}

impl Interpreter {
    pub(crate) fn new(control: Option<Rc<FiberControl>>) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        lua.set_named_registry_value("unprotected messages", UNPROTECTED_MESSAGES)?;
        let meter = Rc::new(Meter::new(Vm::new(&lua)?, control));
        let fields = intern_fields(&lua)?;
        let natives = Natives::new(Rc::clone(&meter), fields);
        let host = host_table(&lua, &natives)?;
        let bridge = CommandBridge::new();
        bridge.install(&lua, &host.raw_get("redis")?)?;
        let (error_handler, load_library) = lua.load(PRELUDE).set_name(PRELUDE_NAME).call(host)?;
        let invoker = Invoker::new(lua, &meter, error_handler, load_library, fields)?;
        Ok(Interpreter {
            settled_bytes: invoker.memory_bytes(),
            invoker,
            bridge,
            natives,
            meter,
            scripts: BTreeMap::new(),
            libraries: BTreeMap::new(),
            code_bytes: 0,
            has_released_code: false,
        })
    }

    pub(crate) fn meter(&self) -> &Rc<Meter> {
        &self.meter
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.invoker.memory_bytes()
    }

    /// Compiles a script or library. Only a script is cached.
    pub(crate) fn check_syntax(&mut self, script: &Script) -> Result<()> {
        if script.kind == ScriptKind::Eval {
            return self.script(script).map(drop);
        }
        self.invoker.compile(script).result()?;
        Ok(())
    }

    /// Runs a library and returns what it registered, without keeping it.
    pub(crate) fn describe(&mut self, library: &Script) -> Result<Vec<RegisteredFunction>> {
        let program = self.compile(library)?;
        let completion = self.invoker.load_library(program);
        Ok(functions::describe(&completion.result()?, &self.meter)?)
    }

    /// Runs a script or a library function and writes its result to `reply`.
    pub(crate) fn run(
        &mut self,
        script: &Script,
        parameters: ScriptParams<'_>,
        context: &mut dyn ScriptContext,
        reply: &mut Writer<'_>,
    ) -> Result<()> {
        let (program, name) = match &script.kind {
            ScriptKind::Function(name) => (self.library(script)?, Some(name)),
            ScriptKind::Eval | ScriptKind::Library => (self.script(script)?, None),
        };
        let Interpreter { invoker, bridge, meter, .. } = self;
        meter.random_state.set(context.seed());
        let completion = bridge.with_context(meter, context, move || match name {
            Some(name) => invoker.call_function(program, name, parameters),
            None => invoker.call_script(program, parameters),
        });
        write_reply(&completion.result()?, meter, context, reply)
    }

    fn compile(&mut self, script: &Script) -> Result<RegistryRef> {
        let completion = self.invoker.compile(script);
        completion.result()?;
        Ok(completion.store())
    }

    /// Returns the compiled script, compiling it on a cache miss.
    fn script(&mut self, script: &Script) -> Result<RegistryRef> {
        if let Some(program) = self.scripts.get(&script.sha) {
            return Ok(*program);
        }
        if self.code_bytes > COMPILED_BYTES_MAX {
            std::mem::take(&mut self.scripts).into_values().for_each(|it| self.invoker.release(it));
            (self.code_bytes, self.has_released_code) = (0, true);
        }
        let bytes_before = self.memory_bytes();
        let program = self.compile(script)?;
        self.code_bytes += self.growth_since(bytes_before, script);
        self.scripts.insert(script.sha, program);
        Ok(program)
    }

    /// Returns the functions of the library that `function` belongs to, running it on first use.
    fn library(&mut self, function: &Script) -> Result<RegistryRef> {
        let address = function.source.as_ptr();
        if let Some(library) = self.libraries.get(&address) {
            return Ok(library.functions);
        }
        self.release_unused_libraries();
        let bytes_before = self.memory_bytes();
        let program = self.compile(function)?;
        let completion = self.invoker.load_library(program);
        completion.result()?;
        let functions = completion.store();
        let bytes = self.growth_since(bytes_before, function);
        self.code_bytes += bytes;
        let source = Rc::downgrade(&function.source);
        self.libraries.insert(address, Library { source, functions, bytes });
        Ok(functions)
    }

    /// Estimates the memory that loading `script` took. A collection may have hidden some of it.
    fn growth_since(&self, bytes_before: usize, script: &Script) -> usize {
        self.memory_bytes().saturating_sub(bytes_before).max(script.source.len())
    }

    /// Releases the libraries that the engine no longer holds. Returns whether any remain.
    pub(crate) fn release_unused_libraries(&mut self) -> bool {
        let is_unused = |_: &_, library: &mut Library| library.source.strong_count() == 0;
        for (_, library) in self.libraries.extract_if(.., is_unused) {
            self.invoker.release(library.functions);
            self.code_bytes -= library.bytes;
            self.has_released_code = true;
        }
        !self.libraries.is_empty()
    }

    /// Collects garbage if enough has accumulated, and returns whether it did.
    ///
    /// This must be called after every script. A script's memory limit counts from the usage at its
    /// start, so garbage that is left behind would raise the limit of the next one.
    pub(crate) fn collect_if_needed(&mut self) -> bool {
        self.natives.release_large_buffer();
        let garbage_bytes_max = self.settled_bytes.min(self.meter.limits().memory_bytes / 4);
        let threshold = self.settled_bytes + garbage_bytes_max.max(GARBAGE_BYTES_MIN);
        if self.memory_bytes() <= threshold && !self.has_released_code {
            return false;
        }
        self.release_unused_libraries();
        self.invoker.collect_garbage();
        (self.settled_bytes, self.has_released_code) = (self.memory_bytes(), false);
        true
    }

    /// Returns the memory that calls have left alive, as of the last collection between scripts.
    /// Only functions can do that, in the upvalues of their library.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.settled_bytes.saturating_sub(self.code_bytes)
    }
}

/// Builds the table of host functions that is passed to the prelude.
fn host_table(lua: &Lua, natives: &Rc<Natives>) -> mlua::Result<Table> {
    let host = natives.create::<functions::PreludeHelpers>(lua)?;
    builtins::install(lua, &host)?;
    host.raw_set("math", natives.create::<math::Random>(lua)?)?;
    host.raw_set("redis", natives.create::<api::Redis>(lua)?)?;
    host.raw_set("os", natives.create::<api::Os>(lua)?)?;
    host.raw_set("libraries", libraries::create_all(lua, natives)?)?;
    Ok(host)
}
