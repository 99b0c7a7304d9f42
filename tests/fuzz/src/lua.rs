//! Scripts: the interpreter is memory-safe, a script stays within its memory limit and yields one
//! well-formed reply, a replica without an interpreter reaches the same state from the recorded
//! writes, and the interpreter remains usable.
//!
//! An input is the source of a script.

use quoris_engine::Rng;

use crate::replica::{INTERESTS, Replica, assert_same_state, escape};
use crate::{commands, pick, words};

/// Templates in which `$e` stands for an expression, `$f` for a function and `$s` for a statement.
const STATEMENTS: &str = "t[$e] = $e;t[#t + 1] = $e;x = $e;pcall($f, $e, $e);\
    x = {pcall($f, $e, $e, $e)};for i = 1, 300 do $s end;for k, x in pairs(t) do $s end;\
    setmetatable(t, {__index = $f, __newindex = $f, __mode = 'v'});\
    setmetatable(t, {__tostring = $f, __call = $f, __concat = $f, __lt = $f});\
    local function f(...) $s return (f($e, ...)) end pcall(f);if $e then return $e end;error($e)";
const EXPRESSIONS: &str = "t;x;nil;true;0;-1;1.5;255;2^31;-2^31;2^53;2^63;1/0;0/0;'';'a';'%';'%1';\
    '%s%q%5.2f';'(.-)%b()';'\\0\\255';'>i3c0s';'[1,{\"a\":null}]';KEYS[1];ARGV;_G;cjson.null;$f;\
    ('x'):rep(70000);{};{$e, $e};{[$e] = $e};{err = $e};{ok = $e};{map = $e};{set = $e};\
    {double = $e};{big_number = $e};{verbatim_string = {format = $e, string = $e}};$e .. $e;\
    $f($e);$f($e, $e);$f($e, $e, $e);select(2, pcall($f, $e, $e));redis.pcall('SET', 'k', $e);\
    redis.pcall('RPUSH', 'l', $e, $e);unpack(t)";
const FUNCTIONS: &str = "(function(...) $s return $e end);coroutine.wrap(function(...) $s end);\
    assert;collectgarbage;error;getmetatable;ipairs;\
    load;loadstring;next;pairs;pcall;rawget;rawset;select;\
    setmetatable;tonumber;tostring;unpack;xpcall;coroutine.create;coroutine.resume;\
    coroutine.status;coroutine.wrap;coroutine.yield;string.byte;string.char;string.find;\
    string.format;string.gmatch;string.gsub;string.match;string.rep;string.reverse;string.sub;\
    table.concat;table.foreach;table.foreachi;table.insert;table.maxn;table.remove;table.sort;\
    math.fmod;math.ldexp;math.random;math.randomseed;os.clock;bit.lshift;bit.tohex;cjson.decode;\
    cjson.encode;cjson.new;\
    cjson.encode_max_depth;cjson.encode_sparse_array;cmsgpack.pack;cmsgpack.unpack;\
    cmsgpack.unpack_limit;struct.pack;struct.size;struct.unpack;redis.acl_check_cmd;redis.call;\
    redis.error_reply;redis.log;redis.pcall;redis.setresp;redis.sha1hex;redis.status_reply";
/// Declares the variables that the templates use.
const PROLOGUE: &str = "local t, x = {3, 1, 2}\n";

pub fn check(input: &[u8]) -> bool {
    let request: [&[u8]; 5] = [b"EVAL", input, b"1", b"k", b"argument"];
    let mut replica = Replica::default().with_lua();
    if replica.call(&request).starts_with(b"-ERR Error compiling") {
        return false;
    }
    let (stamp, payload) = replica.recorded.take().expect("EVAL is executed on the leader");
    let mut follower = Replica::default().engine;
    let mut entry = follower.begin_entry(stamp, INTERESTS);
    entry.run_payload(&payload).expect("the record holds only writes");
    entry.finish();
    assert_same_state(&follower, &replica.engine);
    let reply =
        replica.call(&["EVAL", "return ('x'):rep(2) .. redis.call('ECHO', #_VERSION)", "0"]);
    assert_eq!(escape(&reply), escape(b"$3\r\nxx7\r\n"), "the script has damaged the interpreter");
    true
}

/// Returns the scripts of the golden scripts.
pub fn seeds() -> Vec<Vec<u8>> {
    let requests = commands::golden_scripts("scripts").concat().into_iter().map(|it| words(&it));
    let evals = requests.filter(|request| request.len() > 1 && request[0] == b"EVAL");
    evals.map(|mut request| request.swap_remove(1)).collect()
}

/// Inserts a generated statement, or replaces a word or a string literal by a generated expression.
pub fn mutate(input: &[u8], seed: u64) -> Vec<u8> {
    let rng = &mut Rng::new(seed);
    let body = input.strip_prefix(PROLOGUE.as_bytes()).unwrap_or(input);
    let offsets = |matches: &dyn Fn(usize) -> bool| {
        (0..body.len()).filter(|at| matches(*at)).collect::<Vec<_>>()
    };
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"._".contains(byte);
    let operands = offsets(&|at| {
        at > 0
            && b"(,{ ".contains(&body[at - 1])
            && (body[at].is_ascii_digit() || body[at] == b'\'')
    });
    let (start, end, template) = if !operands.is_empty() && rng.below(2) == 0 {
        let start = *pick(&operands, rng);
        let rest = &body[start + 1..];
        let len = match body[start] {
            b'\'' => rest.iter().position(|byte| *byte == b'\'').map_or(0, |len| len + 1),
            _ => rest.iter().take_while(|byte| is_word(byte)).count(),
        };
        (start, start + 1 + len, "$e")
    } else {
        let line_starts = offsets(&|at| at == 0 || body[at - 1] == b'\n');
        let start = if line_starts.is_empty() { 0 } else { *pick(&line_starts, rng) };
        (start, start, "$s;\n")
    };
    [PROLOGUE.as_bytes(), &body[..start], expand(template, 0, rng).as_bytes(), &body[end..]]
        .concat()
}

fn expand(template: &str, depth: u32, rng: &mut Rng) -> String {
    let mut parts = template.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for (kind, rest) in parts.map(|part| part.split_at(1)) {
        let choices = match kind {
            "s" if depth > 3 => "x = t",
            "s" => STATEMENTS,
            _ if depth > 4 => "x",
            "e" => EXPRESSIONS,
            _ => FUNCTIONS,
        };
        let choice = *pick(&choices.split(';').collect::<Vec<_>>(), rng);
        text.push_str(&expand(choice, depth + 1, rng));
        text.push_str(rest);
    }
    text
}
