//! A script on a fiber yields regularly and can be killed, whatever it does.
//!
//! The tests count steps instead of measuring time.

use std::cell::Cell;
use std::rc::Rc;

use quoris_script::{Fiber, FiberControl, LuaHost};

use crate::support::session::Session;

const KILLED: &str = "(error) ERR Script killed by user with SCRIPT KILL...";

/// Declares a table of 10,000 numbers, a string of 1 MB, and a string of as many digits.
const SETUP: &str = "local t, s, digits = {}, ('x'):rep(1e6), ('0'):rep(1e6) \
    for i = 1, 1e4 do t[i] = i end ";
/// More than any setup in this file needs.
const SETUP_STEPS: u64 = 3_000_000;

/// Scripts that run for minutes or forever.
const ENDLESS: &[&str] = &[
    "while true do end",
    "local function f() return f() end f()",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(error, function() while true do end end) end",
    "local function f() while true do xpcall(f, f) end end f()",
    "coroutine.wrap(function() while true do end end)()",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "while true do coroutine.wrap(function() end)() end",
    "return setmetatable({}, {__index = function() while true do end end}).x",
    "return pcall(error, setmetatable({}, {__index = function() while true do end end}))",
    "table.sort(t, function() while true do end end)",
    "load(function() while true do end end)",
    "load(function() return ' ' end)",
    "while #redis.call('KEYS', 'job:*') == 0 do end",
    "while true do redis.pcall('NOSUCHCOMMAND') end",
    "table.insert({}, '-2000000000', 1)",
    "table.insert({}, -2e9, 1)",
    "s:find('.-.-.-.-.-b')",
    "pcall(string.find, s, '.-.-.-.-.-b') while true do end",
    "s:match(('x*'):rep(20) .. 'b')",
    "s:match(('x?'):rep(60) .. 'b')",
    "s:gsub('(.-)(.-)(.-)b', '%1')",
    "s:gsub('.-.-.-b', function() end)",
    "s:gsub('', ('%0'):rep(1e6))",
    "s:find('[' .. digits .. ']')",
    "s:find('[' .. digits .. 'x]*y')",
    "s:find('(x*)%1y')",
    "for _ in ('('):rep(1e6):gmatch('%b()') do end",
    "s:rep(8):find(s .. 'y', 1, true)",
    "digits = digits:rep(20) for i = 1, 7000 do t[i] = digits end math.max(unpack(t, 1, 7000))",
    "local code = 'return a' .. (' or a'):rep(6e4) while true do loadstring(code) end",
    "t = {1} for i = 1, 60 do t = {t, t} end return t",
    "t = {1} for i = 1, 60 do t = {map = {t, t}} end return t",
    "t = {1} for i = 1, 200 do t = {t, t} end cjson.encode(t)",
    "t = {1} for i = 1, 15 do t = {t, t, t, t, t} end cmsgpack.pack(t)",
    "cjson.encode_sparse_array(false, 0) cjson.encode({[2e9] = 1})",
];

/// Statements that execute a few instructions but take time in proportion to their data, each with
/// the setup that it needs.
const LINEAR: &[(&str, &str)] = &[
    ("", "local _ = s .. 'y'"),
    ("", "local _ = s:sub(2)"),
    ("local other = s .. 'y'", "local _ = s < other"),
    ("", "local _ = digits + 1"),
    ("", "tonumber(digits)"),
    ("", "tonumber(digits, 2)"),
    ("", "s:upper()"),
    ("", "s:reverse()"),
    ("", "s:rep(2)"),
    ("", "s:byte(1, 7000)"),
    ("", "string.format('%s!', s)"),
    ("", "string.format('%q', s)"),
    ("", "s:find('y', 1, true)"),
    ("", "('y'):find(s)"),
    ("", "pcall(assert, false, s)"),
    ("local code = '--' .. s", "loadstring(code)"),
    ("", "table.concat(t)"),
    ("", "table.insert(t, 1, 1)"),
    ("", "table.remove(t, 1)"),
    ("", "table.sort(t)"),
    ("", "table.maxn(t)"),
    ("", "table.foreachi(t, math.randomseed)"),
    ("", "unpack(t, 1, 7000)"),
    ("for i = 1, 1e4 do t[i] = nil end", "next(t)"),
    ("", "collectgarbage()"),
    ("", "redis.sha1hex(s)"),
    ("", "redis.call('ECHO', s)"),
    ("redis.call('SET', 'k', s)", "redis.call('GET', 'k')"),
    ("", "cjson.encode(s)"),
    ("", "cjson.encode(t)"),
    ("local json = cjson.encode(t)", "cjson.decode(json)"),
    ("", "cmsgpack.pack(s)"),
    ("local packed = cmsgpack.pack(t)", "cmsgpack.unpack(packed)"),
    ("", "struct.size(s)"),
    ("", "struct.pack('s', s)"),
    ("", "struct.unpack('c1000000', s)"),
];

fn eval(session: &mut Session, script: &str) -> String {
    session.call(&[b"EVAL", script.as_bytes(), b"0"]).render().trim_end().to_owned()
}

/// Returns a fiber that passes a new session to `work`.
fn start<T: 'static>(
    control: &Rc<FiberControl>,
    work: impl FnOnce(&mut Session) -> T + 'static,
) -> Fiber<T> {
    let mut session = Session::new(7);
    session.engine.set_script_host(Box::new(LuaHost::with_fibers(control)));
    Fiber::start(control, move || work(&mut session)).expect("failed to allocate a stack")
}

/// Runs `scripts` in sequence on one fiber. Calls `on_yield` whenever `steps` steps have passed.
fn run_scripts(scripts: &[&str], steps: u64, on_yield: impl Fn(&FiberControl)) -> Vec<String> {
    let control = FiberControl::new(move |elapsed| elapsed >= steps);
    let scripts: Vec<String> = scripts.iter().map(ToString::to_string).collect();
    let mut fiber =
        start(&control, move |session| scripts.iter().map(|it| eval(session, it)).collect());
    loop {
        match fiber.resume() {
            Some(replies) => return replies,
            None => on_yield(&control),
        }
    }
}

#[test]
fn endless_scripts_yield_and_are_killed() {
    for script in ENDLESS {
        let scripts = [&format!("{SETUP}{script}"), "return 'unharmed'"];
        let replies = run_scripts(&scripts, SETUP_STEPS, FiberControl::kill);
        assert!(replies[0].starts_with(KILLED), "{script}: {:.200}", replies[0]);
        assert_eq!(replies[1], "\"unharmed\"", "{script}");
    }
}

#[test]
fn statements_with_linear_cost_tick_every_time() {
    const REPETITIONS: u32 = 10;
    for (setup, statement) in LINEAR {
        let ticks = [0, REPETITIONS].map(|count| {
            let script = format!("{SETUP}{setup} for _ = 1, {count} do {statement} end");
            let ticks = Cell::new(0);
            let replies = run_scripts(&[&script], 0, |_| ticks.set(ticks.get() + 1));
            assert_eq!(replies, ["(nil)"], "{statement}");
            ticks.get()
        });
        // The first repetition may only bring forward a tick that was due anyway.
        assert!(ticks[1] >= ticks[0] + REPETITIONS - 1, "{statement}: {ticks:?} ticks");
    }
}

#[test]
fn every_command_is_followed_by_a_tick() {
    let script = "redis.call('INCR', 'n') redis.pcall('INCR', 'n')";
    let replies = run_scripts(&[script], 0, FiberControl::kill);
    assert!(replies[0].ends_with(", on @user_script:1."), "{replies:?}");

    let ticks = Cell::new(0);
    run_scripts(&[script], 0, |_| ticks.set(ticks.get() + 1));
    assert_eq!(ticks.get(), 2);
}

#[test]
fn killed_script_executes_no_further_command() {
    let script = "pcall(function() while true do end end) redis.call('SET', 'k', 1)";
    let replies =
        run_scripts(&[script, "return redis.call('EXISTS', 'k')"], 100_000, FiberControl::kill);
    assert!(replies[0].starts_with(KILLED), "{replies:?}");
    assert_eq!(replies[1], "(integer) 0");
}

#[test]
fn kill_all_ends_every_later_script() {
    let replies = run_scripts(&["while true do end", "return 1"], 10_000, FiberControl::kill_all);
    assert!(replies.iter().all(|reply| reply.contains("Script killed")), "{replies:?}");
}

#[test]
fn kill_between_scripts_has_no_effect() {
    let control = FiberControl::new(|_| false);
    let inner = Rc::clone(&control);
    let mut fiber = start(&control, move |session| {
        inner.suspend();
        eval(session, "for i = 1, 1e4 do end return 1")
    });
    assert_eq!(fiber.resume(), None);
    control.kill();
    assert_eq!(fiber.resume().as_deref(), Some("(integer) 1"));
}

#[test]
fn steps_of_short_scripts_add_up_to_a_yield_between_them() {
    let control = FiberControl::new(|steps| steps >= 5000);
    let inner = Rc::clone(&control);
    let mut fiber = start(&control, move |session| {
        for _ in 0..100 {
            eval(session, "for i = 1, 100 do end");
            inner.yield_if_due();
        }
    });
    assert_eq!(fiber.resume(), None);
}
