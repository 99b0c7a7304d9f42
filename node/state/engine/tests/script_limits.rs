//! The limits on a script's steps, memory and stack. A script that exceeds one fails with a
//! descriptive error, and the interpreter remains usable.

use std::rc::Rc;

use quoris_engine::error::Result;
use quoris_engine::scripting::{
    LoadError, RegisteredFunction, Script, ScriptContext, ScriptHost, ScriptParams, memory_limit,
};
use quoris_resp::Writer;
use quoris_script::LuaHost;

use crate::support::allocator::measure;
use crate::support::session::Session;

/// A small limit on steps per script, so that the tests exhaust it quickly.
const STEPS_MAX: u32 = 5_000_000;

const BUDGET_ERROR: &str =
    "(error) ERR The script ran for more than 5000000 instructions and was ended";
const MEMORY_ERROR: &str = "(error) ERR The script needs more memory than a script may have";

/// A host that keeps the smallest memory limit, 8 MiB, whatever the engine sets.
struct SmallHost(LuaHost);

impl ScriptHost for SmallHost {
    fn set_memory_limit(&mut self, _: usize) {
        self.0.set_memory_limit(memory_limit(0));
    }

    fn compile(&mut self, script: &Rc<Script>) -> Result<(), LoadError> {
        self.0.compile(script)
    }

    fn load(&mut self, library: &Rc<Script>) -> Result<Vec<RegisteredFunction>, LoadError> {
        self.0.load(library)
    }

    fn run(
        &mut self,
        script: &Rc<Script>,
        parameters: ScriptParams<'_>,
        context: &mut dyn ScriptContext,
        reply: &mut Writer<'_>,
    ) -> Result {
        self.0.run(script, parameters, context, reply)
    }

    fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    fn reset(&mut self) {
        self.0.reset();
    }
}

fn session(host: impl ScriptHost + 'static) -> Session {
    let mut session = Session::new(7);
    session.engine.set_script_host(Box::new(host));
    session
}

fn call(session: &mut Session, command: &[&str]) -> String {
    let command: Vec<&[u8]> = command.iter().map(|arg| arg.as_bytes()).collect();
    session.call(&command).render().trim_end().to_owned()
}

fn eval(session: &mut Session, script: &str) -> String {
    call(session, &["EVAL", script, "0"])
}

/// Runs the scripts in one interpreter with a small step budget, and checks the reply prefixes.
fn assert_reply_prefixes(scripts: &[(&str, &str)]) {
    let session = &mut session(LuaHost::new().with_budget(STEPS_MAX));
    for (script, prefix) in scripts {
        let reply = eval(session, script);
        assert!(reply.starts_with(prefix), "{script}: {reply:.200}");
        assert_eq!(eval(session, "return 'unharmed'"), "\"unharmed\"", "{script}");
    }
}

/// Like [`assert_reply_prefixes`], with a memory limit of 8 MiB instead. Also checks how much the
/// scripts allocate.
fn assert_reply_prefixes_in_little_memory(scripts: &[(&str, &str)]) {
    let session = &mut session(SmallHost(LuaHost::new()));
    for (script, prefix) in scripts {
        let (reply, allocations) = measure(|| eval(session, script));
        assert!(reply.starts_with(prefix), "{script}: {reply:.200}");
        assert!(allocations.peak < 4 * memory_limit(0), "{script}: {allocations:?}");
        assert_eq!(eval(session, "return #('x'):rep(7e6)"), "(integer) 7000000", "{script}");
    }
}

#[test]
fn long_strings_that_differ_in_the_middle_do_not_collide() {
    // Each entry that a lookup passes in the string table costs a step. With one hash for all of
    // these strings that would be 12 million steps or more.
    for padding in [50, 500] {
        let script = format!(
            "local t, padding = {{}}, ('x'):rep({padding}) \
             for i = 1, 5000 do t[i] = padding .. (10000 + i) .. padding end return #t"
        );
        assert_reply_prefixes(&[(&script, "(integer) 5000")]);
    }
}

#[test]
fn next_stops_at_the_first_entry() {
    let fill = "local t = {} for i = 1, 5000 do t['k' .. i] = i end";
    let script = format!("{fill} for i = 1, 5000 do next(t) end return 1");
    assert_reply_prefixes(&[(&script, "(integer) 1")]);

    // As in Redis, draining skips the emptied slots, which costs about 50 million steps.
    let session = &mut session(LuaHost::new().with_budget(80_000_000));
    let script =
        format!("{fill} local n = 0 while next(t) do t[next(t)], n = nil, n + 1 end return n");
    assert_eq!(eval(session, &script), "(integer) 5000");
}

#[test]
fn nested_tables_are_bounded_when_serialized() {
    assert_reply_prefixes(&[
        ("local t = {} for i = 1, 999 do t = {t} end return #cjson.encode(t)", "(integer) 2000"),
        (
            "local t = {} t[1] = t return cjson.encode(t)",
            "(error) ERR user_script:1: Cannot serialise, excessive nesting (1001)",
        ),
        (
            "local s = ('['):rep(1000) .. (']'):rep(1000) return #cjson.encode(cjson.decode(s))",
            "(integer) 2000",
        ),
        (
            "return cjson.decode(('['):rep(1001))",
            "(error) ERR user_script:1: Found too many nested data structures (1001)",
        ),
        (
            "return cmsgpack.unpack(('\\145'):rep(100000))",
            "(error) ERR user_script:1: stack overflow",
        ),
        ("local t = {1} for i = 1, 60 do t = {t, t} end return #cjson.encode(t)", BUDGET_ERROR),
        (
            "local t = {1} for i = 1, 15 do t = {t, t, t, t, t} end return #cmsgpack.pack(t)",
            BUDGET_ERROR,
        ),
        ("local t = {1} for i = 1, 60 do t = {t, t} end return t", BUDGET_ERROR),
        ("local t = {} for i = 1, 129 do t = {t} end return t", "(error) ERR reached lua stack"),
    ]);
}

#[test]
fn call_depth_is_bounded() {
    assert_reply_prefixes(&[
        ("local function f() pcall(f) end f() return 1", "(integer) 1"),
        ("local function f() return coroutine.wrap(f)() end return f()", "(error) ERR user_script"),
        (
            "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
            "(error) ERR user_script:1: C stack overflow",
        ),
        (
            "local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) \
             return tostring(t)",
            "(error) ERR C stack overflow",
        ),
        ("local function f(s) return s:gsub('.', f) end return f('a')", "(error) ERR C stack"),
        ("return loadstring(('('):rep(1000)) == nil", "(integer) 1"),
        ("while true do pcall(error, 'again') end", BUDGET_ERROR),
        ("while true do coroutine.wrap(function() coroutine.yield() end)() end", BUDGET_ERROR),
        ("return coroutine.yield(1)", "(error) ERR attempt to yield across"),
        (
            "return string.find(('a'):rep(1e5), ('a?'):rep(1e5))",
            "(error) ERR user_script:1: pattern too complex",
        ),
    ]);
}

#[test]
fn known_vulnerabilities_are_fixed() {
    assert_reply_prefixes(&[
        // Bytecode can corrupt memory.
        ("return loadstring(string.dump(function() end)) == nil", "(integer) 1"),
        (
            "local code = string.dump(function() end) \
             return load(function() local piece = code code = nil return piece end) == nil",
            "(integer) 1",
        ),
        // CVE-2025-46817: an integer overflow in `unpack`.
        ("return unpack({}, -2^31, 2^31 - 1)", "(error) ERR user_script:1: too many results"),
        ("return unpack({}, 0, 2^31 - 1)", "(error) ERR user_script:1: too many results"),
        // CVE-2025-46818: shared state that one script can change for another.
        ("getmetatable('').__index.rep = nil", "(error) ERR user_script:1: Attempt to modify"),
        ("return getfenv", "(error) ERR user_script:1: Script attempted to access"),
        ("return newproxy", "(error) ERR user_script:1: Script attempted to access"),
        // CVE-2025-49844: a collection frees the chunk name while the parser uses it.
        (
            "local code = '?' return select(2, load(function() \
             collectgarbage() local piece = code .. '' code = '' return piece end))",
            "\"(load):1: unexpected symbol",
        ),
    ]);
}

#[test]
fn garbage_does_not_count_against_the_memory_limit() {
    assert_reply_prefixes_in_little_memory(&[
        ("local s,p='',('x'):rep(1000) for i=1,1500 do s=s..p end return #s", "(integer) 1500000"),
        ("local kept = ('x'):rep(7e6) for i = 1, 3e5 do local _ = {i} end return 1", "(integer) 1"),
        ("for i = 1, 20 do local _ = #('x'):rep(7e6 + i) end return 1", "(integer) 1"),
        (
            "for i = 1, 20 do local t = {} for j = 1, 1e5 do t[j] = j end end return 1",
            "(integer) 1",
        ),
        ("for i = 1, 20 do cjson.decode(cjson.encode({('x'):rep(1e6 + i)})) end", "(nil)"),
        (
            "for i = 1, 20 do redis.call('SETRANGE', 'k', 1e6, i) redis.call('GET', 'k') end",
            "(nil)",
        ),
    ]);
}

#[test]
fn live_memory_is_bounded() {
    assert_reply_prefixes_in_little_memory(&[
        ("local s = 'x' while true do s = s .. s end", MEMORY_ERROR),
        ("local t = {} for i = 1, 10 do t[i] = ('x'):rep(1e6 + i) end", MEMORY_ERROR),
        ("local t = {} for i = 1, 1e9 do t[i] = i end", MEMORY_ERROR),
        ("local t while true do t = {t} end", MEMORY_ERROR),
        ("local t while true do pcall(function() while true do t = {t} end end) end", MEMORY_ERROR),
        ("collectgarbage('stop') local t while true do t = {t} end", MEMORY_ERROR),
        ("local t = {} for i = 1, 1e9 do t[i] = cjson.new() end", MEMORY_ERROR),
        ("return ('x'):rep(1e9)", MEMORY_ERROR),
        ("return ('x'):rep(1e6):gsub('', ('y'):rep(100))", MEMORY_ERROR),
        ("return cjson.decode('[' .. ('[],'):rep(1e6) .. '1]')", MEMORY_ERROR),
        ("local s = ('x'):rep(2e6) return cjson.encode({s, s, s, s, s})", MEMORY_ERROR),
        ("local s = ('x'):rep(2e6) return redis.call('SET', 'a', s, s, s, s, s)", MEMORY_ERROR),
        ("local t = {('x'):rep(1e6)} for i = 1, 60 do t = {t, t} end return t", MEMORY_ERROR),
        (
            "local _, message = pcall(function() local t while true do t = {t} end end) \
             return message .. #('x'):rep(7e6)",
            "\"not enough memory7000000\"",
        ),
    ]);
}

#[test]
fn library_state_does_not_count_against_a_call_but_is_bounded() {
    let library = "#!lua name=hoard\nlocal t = {} redis.register_function('add', function() \
        t[#t + 1] = ('x'):rep(3e6 + #t) return #('y'):rep(4e6) and #t end)";
    let session = &mut session(SmallHost(LuaHost::new()));
    call(session, &["FUNCTION", "LOAD", library]);
    for count in [1, 2, 3, 1, 2] {
        assert_eq!(call(session, &["FCALL", "add", "0"]), format!("(integer) {count}"));
    }
}
