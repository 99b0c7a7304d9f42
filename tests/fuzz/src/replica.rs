//! An engine with one client, and the properties that every request and every state must have.

use std::rc::Rc;

use quoris_engine::scripting::ScriptControl;
use quoris_engine::spec::Group;
use quoris_engine::{Args, Engine, Interests, ReadParams, Run, Seeds, Settings, Stamp, VERSION};
use quoris_resp::{
    Limits, Protocol, Reply, ReplyError, ReplyScanner, RequestParser, Span, Writer, encode_command,
};
use quoris_script::LuaHost;

use crate::{with_memory_limit, words};

/// Every database with a key allocates a table per slot, so a few keep the targets fast.
pub const DATABASES: u16 = 4;
/// The allocation budget of a write, and the limit of a reply or a string.
const BUDGET_BYTES: usize = 256 << 10;
/// The allocation limit of a request: a multiple of its budget, plus all slot tables.
const REQUEST_BYTES_MAX: usize = 8 << 20;
const SCRIPT_BYTES_MAX: usize = 2 << 20;
const SCRIPT_STEPS_MAX: u32 = 30_000;
pub const INTERESTS: Interests =
    Interests { touched: true, notifications: true, script_reads: false };

/// The connection state and the inputs of the next log entry.
#[derive(Clone, Copy)]
pub struct Client {
    pub db: u16,
    pub protocol: Protocol,
    pub now_ms: u64,
    seed: u64,
}

impl Default for Client {
    fn default() -> Self {
        Client { db: 0, protocol: Protocol::Resp2, now_ms: 1_700_000_000_000, seed: 0 }
    }
}

pub struct Replica {
    pub engine: Engine,
    pub client: Client,
    /// The replication stream for Redis replicas.
    pub propagated: Vec<u8>,
    /// The log entry of the last script.
    pub recorded: Option<(Stamp, Vec<u8>)>,
}

impl Default for Replica {
    fn default() -> Self {
        let string_bytes_max = BUDGET_BYTES as u64;
        let settings = Settings { databases: DATABASES, string_bytes_max, ..Settings::default() };
        Replica::new(Engine::new(settings, Seeds { hash: [1; 16] }))
    }
}

impl Replica {
    pub fn new(engine: Engine) -> Self {
        Replica { engine, client: Client::default(), propagated: Vec::new(), recorded: None }
    }

    /// Installs a Lua interpreter with low limits on steps and memory.
    #[must_use]
    pub fn with_lua(mut self) -> Self {
        self.engine.set_script_host(Box::new(LuaHost::new().with_budget(SCRIPT_STEPS_MAX)));
        self.engine.set_script_control(Rc::new(LowMemoryLimit));
        self
    }

    /// Executes a request and returns the encoded reply. Asserts that there is exactly one reply
    /// and that memory stays within the limits.
    pub fn call(&mut self, request: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for arg in request.iter().map(AsRef::as_ref) {
            spans.push(Span { start: bytes.len() as u32, len: arg.len() as u32 });
            bytes.extend_from_slice(arg);
        }
        let args = Args::new(&bytes, &spans);
        let is_script =
            self.engine.resolve(&args).is_some_and(|it| it.spec.group == Group::Scripting);
        // A script has its limit several times: for the interpreter, for arguments and for replies.
        let bytes_max = REQUEST_BYTES_MAX + if is_script { 8 * SCRIPT_BYTES_MAX } else { 0 };
        let mut reply = Vec::new();
        with_memory_limit(bytes_max, || self.execute(args, &mut reply));
        assert_one_reply(&reply);
        reply
    }

    /// Like [`Replica::call`], for a command line.
    pub fn call_line(&mut self, line: &str) -> Vec<u8> {
        self.call(&words(line.as_bytes()))
    }

    fn execute(&mut self, args: Args<'_>, reply: &mut Vec<u8>) {
        self.client.seed += 1;
        let Client { db, protocol, now_ms, seed } = self.client;
        let mut writer = Writer::new(reply, protocol);
        let command = match self.engine.table().resolve_checked(&args) {
            Ok((_, command)) => command,
            Err(error) => return writer.error(error.as_str()),
        };
        let total = self.engine.charged_bytes() + BUDGET_BYTES as u64;
        let budget_args = ["quoris.budget".into(), total.to_string(), SCRIPT_BYTES_MAX.to_string()];
        let mut budget = Vec::new();
        encode_command(&mut budget, budget_args.iter().map(String::as_bytes));
        let stamp = Stamp { now_ms, seed, engine_version: VERSION };
        // The engine writes its errors to the reply.
        match command.run {
            Run::Read(_) => {
                let params =
                    ReadParams { db, now_ms, expiry_cutoff_ms: now_ms, seed, updates_access: true };
                let _ =
                    self.engine.read(params, command, args, &mut writer.with_limit(BUDGET_BYTES));
            }
            Run::Write(..) => {
                let mut entry = self.engine.begin_entry(stamp, INTERESTS);
                assert_eq!(entry.run_payload(&budget), Ok(0));
                let _ = entry.run(db, command, args, &mut writer);
                self.propagated.append(&mut entry.finish().replication.take());
            }
            Run::Script(_) => {
                let (payload, mut effects) =
                    self.engine.execute_and_commit(stamp, INTERESTS, |entry, engine| {
                        let mut spans = Vec::new();
                        RequestParser::default()
                            .next(&budget, &Limits::default(), &mut spans, &mut Vec::new())
                            .expect("an encoded command can be parsed");
                        let budget = Args::new(&budget, &spans);
                        let budget_command =
                            engine.borrow().resolve(&budget).expect("it is declared");
                        entry.configure(&mut engine.borrow_mut(), budget_command, budget);
                        let _ = entry.run(engine, (db, None), command, args, &mut writer);
                    });
                self.propagated.append(&mut effects.replication.take());
                self.recorded = Some((stamp, payload));
            }
            Run::Container(_) | Run::Node => writer.error("ERR not a command of the engine"),
        }
    }

    /// Returns the keys of the selected database.
    pub fn keys(&mut self) -> Vec<Vec<u8>> {
        let reply = parse(&self.call_line("KEYS *"));
        let keys = reply.as_slice().unwrap_or_default().iter();
        keys.filter_map(Reply::as_bytes).map(<[u8]>::to_vec).collect()
    }

    /// Returns `None` if the key is missing or its payload exceeds the reply limit.
    pub fn dump(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        parse(&self.call(&[b"DUMP", key])).as_bytes().map(<[u8]>::to_vec)
    }

    /// Asserts that `RESTORE` accepts the `DUMP` of a key and recreates the same value.
    pub fn assert_dump_round_trip(&mut self, key: &[u8]) {
        let Some(payload) = self.dump(key) else { return };
        let reply = self.call(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]);
        assert_eq!(escape(&reply), "+OK\\r\\n", "RESTORE of {}", escape(&payload));
        assert_eq!(self.dump(key).as_deref().map(escape), Some(escape(&payload)));
    }

    /// Asserts that the engine loads its own snapshot and that the state is unchanged.
    pub fn assert_snapshot_round_trip(&mut self) {
        let restored = Engine::restore(&self.engine.snapshot()).expect("a snapshot must load");
        assert_same_state(&restored, &self.engine);
    }
}

pub fn assert_same_state(left: &Engine, right: &Engine) {
    assert_eq!(left.digest(), right.digest(), "the states differ");
}

pub fn assert_one_reply(bytes: &[u8]) {
    let scan = ReplyScanner::default().scan(bytes);
    let is_one = match scan {
        Ok(len) => len == Some(bytes.len()),
        // The reply of a script can exceed the scanner's limits on depth and on line length.
        Err(ReplyError::TooDeep) => true,
        Err(_) => bytes.split(|byte| *byte == b'\r').any(|line| line.len() > 64 << 10),
    };
    assert!(is_one, "not exactly one reply: {scan:?} in {:.300}", escape(bytes));
}

pub(crate) fn parse(reply: &[u8]) -> Reply {
    Reply::parse(reply).ok().flatten().expect("the reply is complete").0
}

pub(crate) fn escape(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Gives scripts a low memory limit.
struct LowMemoryLimit;

impl ScriptControl for LowMemoryLimit {
    fn roll_back(&self) {}

    fn script_memory_limit(&self) -> usize {
        SCRIPT_BYTES_MAX
    }

    fn admits_writes(&self, _: usize, _: bool) -> bool {
        true
    }

    fn was_stopped(&self) -> bool {
        false
    }
}
