//! The script cache, and the interface between the engine and the script runtime.
//!
//! The engine has no Lua interpreter. It holds the script cache, which is replicated state, so
//! `EVALSHA` works after a failover and after a restore from a snapshot. To run a script, it calls a
//! [`ScriptHost`] and passes it a [`ScriptContext`], through which the script executes commands.
//!
//! A script runs on one node, and never while the log is applied. One that may write runs on the
//! leader in a [`SpeculativeEntry`](crate::SpeculativeEntry), which records its write commands for
//! the other replicas.
//!
//! ```text
//! EVAL     ScriptCx ──► ScriptHost::run ──► ScriptContext::call ──► handlers, and the record
//! EVAL_RO  ReadCx   ──► ScriptHost::run ──► ScriptContext::call ──► read handlers
//! ```

mod cache;
mod caller;
mod calls;
mod emulated;
mod hooks;
mod persist;
mod rules;
mod sha;
mod shebang;

use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::cell::{Cell, OnceCell, RefCell, RefMut};

use quoris_resp::{Protocol, Writer};

pub use cache::EvaluatedScripts;
pub(crate) use cache::ScriptCache;
pub use caller::{ACL_DENIED_PREFIX, Caller};
pub(crate) use calls::{Backend, Dispatcher, ReadDispatcher, ReadScriptState, insert_keys};
pub use hooks::{ReadOnlyReason, ScriptControl, ScriptHooks};
pub use rules::{NO_REPLICAS, rejections};
pub(crate) use rules::{NO_WRITES, READ_ONLY_REPLICA, WRITE_SCRIPT_IN_RO_COMMAND};
pub use sha::Sha;
pub use shebang::ScriptFlags;

use crate::command::Args;
use crate::command::acl::CommandCatalog;
use crate::command::copies::Copies;
use crate::command::functions::Functions;
use crate::command::spec::ScriptRole;
use crate::commands;
use crate::error::{CommandError, Result};

/// A script, a function library, or one function of a library.
#[derive(Debug)]
pub struct Script {
    /// SHA-1 of `source`, by which `EVALSHA` identifies a script.
    pub sha: Sha,
    /// The source as the client sent it. For a function, the source of its library.
    pub source: Rc<[u8]>,
    /// Offset of the code after the `#!lua` line. The line break is kept to preserve line numbers.
    pub body_offset: usize,
    /// The declared flags. A script without a shebang keeps the behavior from before flags existed.
    pub flags: ScriptFlags,
    pub kind: ScriptKind,
}

/// The execution mode of a [`Script`].
#[derive(Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// Runs the whole source as an `EVAL` script.
    Eval,
    /// Runs a library so that it registers its functions.
    Library,
    /// Calls the library's function with this name.
    Function(Box<str>),
}

impl Script {
    /// Parses the shebang of an `EVAL` script and computes its SHA-1.
    ///
    /// # Errors
    /// Returns Redis's error for an invalid shebang line.
    pub fn new(source: &[u8]) -> Result<Script> {
        let (flags, body_offset) = shebang::parse(source)?;
        Ok(Script {
            sha: Sha::digest(source),
            source: source.into(),
            body_offset,
            flags,
            kind: ScriptKind::Eval,
        })
    }

    /// Returns the name used in error messages: the function name or the SHA-1.
    pub fn display_name(&self) -> String {
        match &self.kind {
            ScriptKind::Function(name) => name.to_string(),
            ScriptKind::Eval | ScriptKind::Library => self.sha.to_string(),
        }
    }

    /// Returns the source without its shebang line.
    pub fn body(&self) -> &[u8] {
        &self.source[self.body_offset..]
    }
}

/// The `KEYS` and `ARGV` of a script invocation.
#[derive(Clone, Copy)]
pub struct ScriptParams<'a> {
    args: Args<'a>,
    first_key_index: usize,
    key_count: usize,
}

impl<'a> ScriptParams<'a> {
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.from(self.first_key_index).take(self.key_count)
    }

    /// Returns the arguments after the keys (`ARGV`).
    pub fn argv(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.from(self.first_key_index + self.key_count)
    }

    /// Parses `numkeys` at argument 2, followed by the keys and arguments.
    ///
    /// # Errors
    /// `invalid_count` if `numkeys` is not an integer, or Redis's error if it is out of range.
    pub(crate) fn parse(args: Args<'a>, invalid_count: CommandError) -> Result<Self> {
        let count = quoris_resp::parse_i64(&args[2]).ok_or(invalid_count)?;
        if count > args.len() as i64 - 3 {
            return Err(TOO_MANY_KEYS);
        }
        let key_count = usize::try_from(count).map_err(|_| NEGATIVE_KEYS)?;
        Ok(ScriptParams { args, first_key_index: 3, key_count })
    }
}

const TOO_MANY_KEYS: CommandError =
    CommandError::fixed("ERR Number of keys can't be greater than number of args");
const NEGATIVE_KEYS: CommandError = CommandError::fixed("ERR Number of keys can't be negative");
/// [`Engine::set_script_host`](crate::Engine::set_script_host) was not called.
pub(crate) const NO_HOST: CommandError =
    CommandError::fixed("ERR this engine has no script runtime");

/// The memory limit of a script on a node with ample memory, in bytes.
pub const MEMORY_LIMIT_MAX: usize = 256 << 20;

/// The memory limit of a script in a process that can allocate `headroom` more bytes.
///
/// The limit applies separately to the interpreter, the result of a library function, the arguments
/// and replies of commands, and the script's reply. Several of these can exist at once.
pub fn memory_limit(headroom: u64) -> usize {
    (headroom / 10).clamp(8 << 20, MEMORY_LIMIT_MAX as u64) as usize
}

/// Why a script did not compile, or a library did not register its functions.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The message of the compiler, or the error that has ended the library.
    #[error("{0}")]
    Raised(String),
    #[error("the source is longer than {0} bytes")]
    TooLong(usize),
    #[error("not enough memory")]
    CompilerMemory,
    #[error("ERR the library needs more memory than a script may have")]
    LibraryMemory,
    #[error("ERR FUNCTION LOAD timeout")]
    Timeout,
}

/// Runs scripts: one per engine.
pub trait ScriptHost {
    /// Sets the [`memory_limit`] for the calls that follow.
    fn set_memory_limit(&mut self, bytes: usize);

    /// Compiles a script without running it.
    ///
    /// # Errors
    /// Returns the compiler's message, starting with the location (`user_script:1: …`).
    fn compile(&mut self, script: &Rc<Script>) -> Result<(), LoadError>;

    /// Runs a compiled library and returns the functions it registers.
    ///
    /// # Errors
    /// Returns the error that the library raised.
    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>, LoadError>;

    /// Runs a script or a function and writes what it returns.
    ///
    /// # Errors
    /// Returns the error reply for the client. Writes that the script already made remain, except
    /// after [`ScriptContext::on_out_of_memory`].
    fn run(
        &mut self,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        context: &mut dyn ScriptContext,
        reply: &mut Writer<'_>,
    ) -> Result;

    /// Returns the memory used by the interpreter.
    fn memory_bytes(&self) -> usize;

    /// Discards all compiled code.
    fn reset(&mut self);
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredFunction {
    /// Letters, digits and underscores.
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

/// The engine services available to a running script.
pub trait ScriptContext {
    /// Runs a command and appends its reply, which may be an error, in the given protocol. A reply
    /// of more than `limit` bytes is replaced by an error.
    fn call(&mut self, args: Args<'_>, protocol: Protocol, limit: usize, reply: &mut Vec<u8>);

    /// Returns whether the caller's ACL allows a command, for `redis.acl_check_cmd`. `None` if the
    /// command is unknown.
    fn permits(&self, args: &Args<'_>) -> Option<bool>;

    /// Returns the script's random seed.
    fn seed(&self) -> u64;

    /// Returns the script's fixed time, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Reports an error in the script's reply, for statistics. `from_command` means that a command
    /// produced it.
    fn on_error_reply(&self, error: &str, from_command: bool);

    /// Reports that the script has exceeded its memory limit, so that its writes are rolled back.
    fn on_out_of_memory(&mut self);
}

#[derive(Default)]
pub(crate) struct Scripting {
    /// Replicated.
    pub cache: ScriptCache,
    /// Scripts that reached this node only through reads. Not replicated.
    pub local_cache: RefCell<ScriptCache>,
    /// Not replicated. It is kept here so that a `SCRIPT FLUSH` through any gateway clears it.
    pub evaluated: Rc<EvaluatedScripts>,
    /// Replicated.
    pub functions: Functions,
    /// State of the script that is running as a read.
    pub reads: ReadScriptState,
    /// Bytes that scripts may have allocated since the node last admitted them. Not replicated.
    pub(crate) unchecked_bytes: Cell<usize>,
    /// Present if the engine holds only copies of the keys of a transaction across shards.
    pub copies: Option<Rc<Copies>>,
    /// All commands, including those outside the engine.
    catalog: OnceCell<Rc<CommandCatalog>>,
    /// Callbacks into the node.
    pub hooks: Option<Rc<dyn ScriptHooks>>,
    pub control: Option<Rc<dyn ScriptControl>>,
    host: RefCell<Option<Box<dyn ScriptHost>>>,
}

impl Scripting {
    /// Installs or replaces the host, and loads pending libraries into it.
    pub(crate) fn set_host(&mut self, mut host: Box<dyn ScriptHost>) {
        host.reset();
        // These libraries are committed, so they must load whatever memory is left.
        host.set_memory_limit(MEMORY_LIMIT_MAX);
        self.functions.load_pending(&mut *host);
        self.host = RefCell::new(Some(host));
    }

    pub(crate) fn set_catalog(&mut self, catalog: Rc<CommandCatalog>) {
        self.catalog = catalog.into();
    }

    /// Returns the command catalog, which defaults to the engine's own commands.
    pub(crate) fn catalog(&self) -> Rc<CommandCatalog> {
        let engine_catalog =
            || CommandCatalog::new(commands::all().map(|command| (command, false)));
        self.catalog.get_or_init(|| Rc::new(engine_catalog())).clone()
    }

    /// Removes the host so that another engine can use it.
    pub(crate) fn uninstall_host(&mut self) -> Option<Box<dyn ScriptHost>> {
        self.host.get_mut().take()
    }

    /// Fails if a paused script holds the host.
    pub(crate) fn borrow_host(&self) -> Result<RefMut<'_, dyn ScriptHost + 'static>> {
        let host = self.host.try_borrow_mut().map_err(|_| NO_HOST)?;
        let mut host = RefMut::filter_map(host, Option::as_deref_mut).map_err(|_| NO_HOST)?;
        let control = self.control.as_ref();
        host.set_memory_limit(control.map_or(MEMORY_LIMIT_MAX, |it| it.script_memory_limit()));
        Ok(host)
    }

    /// Takes the host, so that it can run while the engine is not borrowed. The caller must pass it
    /// to [`Scripting::return_host`].
    pub(crate) fn take_host(&self) -> Result<Box<dyn ScriptHost>> {
        drop(self.borrow_host()?);
        self.host.take().ok_or(NO_HOST)
    }

    pub(crate) fn return_host(&self, host: Box<dyn ScriptHost>) {
        self.host.replace(Some(host));
    }

    /// Looks up a script for a read, in the replicated cache and then the local one.
    pub(crate) fn find_for_read(&self, sha: &Sha) -> Option<Rc<Script>> {
        self.cache.get(sha).or_else(|| self.local_cache.borrow().get(sha))
    }

    /// Returns whether `target`, the script or function that a command runs, declares `no-writes`.
    pub(crate) fn declares_no_writes(&self, role: ScriptRole, target: &[u8]) -> bool {
        (role != ScriptRole::RunsDigest || self.may_have_no_writes_script())
            && self.flags_of(role, target).is_some_and(|it| it.has(ScriptFlags::NO_WRITES))
    }

    /// The flags of `target`, if it exists and a command with this role runs it.
    pub(crate) fn flags_of(&self, role: ScriptRole, target: &[u8]) -> Option<ScriptFlags> {
        match role {
            ScriptRole::RunsSource => shebang::parse(target).ok().map(|(flags, _)| flags),
            ScriptRole::RunsDigest => Some(self.find_for_read(&Sha::parse(target)?)?.flags),
            ScriptRole::RunsFunction => self.functions.find(target).map(|function| function.flags),
            _ => None,
        }
    }

    fn may_have_no_writes_script(&self) -> bool {
        self.cache.may_have_no_writes_script()
            || self.local_cache.borrow().may_have_no_writes_script()
    }

    pub(crate) fn flush_scripts(&mut self) {
        self.cache = ScriptCache::default();
        *self.local_cache.get_mut() = ScriptCache::default();
        self.evaluated.clear();
        if let Some(host) = self.host.get_mut() {
            host.reset();
        }
    }
}
