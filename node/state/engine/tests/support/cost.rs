//! The cases of the tests that count what a request costs, and their exceptions.
//!
//! A request costs what its documented complexity says: the counters may grow with the request and
//! its reply, but not with the size of its keys or with what else happens on the shard. The engine's
//! tests count allocated bytes, and those of the server log entries and log bytes.

use quoris_engine::spec::{Arg, ArgKind, Flags, Group, KeyAccess, Traits};
use quoris_engine::{Command, Engine, Rng};

use super::generate;

/// The numbers of elements in a key.
pub const SIZES: [usize; 2] = [10, 100_000];

/// The commands that may allocate in proportion to their keys, although their replies are small.
const ALLOCATES_BY_KEY_SIZE: &[(&[&str], &str)] = &[
    (&["copy"], "it stores a copy"),
    (&["sort", "sort_ro"], "it orders all elements before it applies `LIMIT`"),
    (
        &["sdiffstore", "sinterstore", "sunionstore", "zdiffstore", "zinterstore", "zunionstore"],
        "it stores a result as large as its sources",
    ),
    (&["bitop", "zrangestore", "geosearchstore"], "it stores a result as large as its sources"),
    (&["lcs"], "it is quadratic"),
    (&["append"], "a string that grows is reallocated at intervals"),
];

/// The commands that may transfer a whole value between shards, apart from those.
const TRANSFERS_BY_KEY_SIZE: &[(&[&str], &str)] =
    &[(&["rename", "renamenx"], "it moves the value")];

/// How a client sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Alone,
    /// [`PIPELINE_LEN`] times in one write.
    Pipelined,
    Transaction,
    Script,
}

pub const PIPELINE_LEN: usize = 3;

/// Runs its arguments as a command.
pub const SCRIPT: &str = "return redis.pcall(unpack(ARGV))";

/// A generated request.
pub struct Case {
    pub command: &'static Command,
    pub args: Vec<String>,
    /// The key of [`KEYS`] that it names, or one that does not exist.
    pub key: &'static str,
}

impl Case {
    pub fn may_allocate_by_key_size(&self) -> bool {
        ALLOCATES_BY_KEY_SIZE.iter().any(|(names, _)| names.contains(&self.command.spec.name))
    }

    pub fn may_transfer_by_key_size(&self) -> bool {
        self.may_allocate_by_key_size()
            || TRANSFERS_BY_KEY_SIZE
                .iter()
                .any(|(names, _)| names.contains(&self.command.spec.name))
    }

    /// Whether a script whose keys are on several shards may call it.
    pub fn may_span_shards(&self) -> bool {
        !self.has_unnamed_keys() && self.command.spec.target_database.is_none()
    }

    fn has_unnamed_keys(&self) -> bool {
        let spec = &self.command.spec;
        spec.key_specs[0].is_none_or(|keys| keys.access == KeyAccess::NOT_KEY)
            || spec.traits.has(Traits::SORT_PATTERNS)
    }

    /// The log entries that the request may cause in a form.
    pub fn entries_max(&self, form: Form, is_forwarded: bool) -> u64 {
        let spec = &self.command.spec;
        // An absent stream has no group, and errors are logged.
        let finds_nothing = self.key == ABSENT && spec.group != Group::Stream;
        match form {
            // A read-only transaction cannot be discarded, so one with unnamed keys first commits the
            // time if any key is due.
            Form::Transaction if self.has_unnamed_keys() => 1,
            _ if !self.command.is_write() => 0,
            // A transaction is logged as a whole if one of its commands can write.
            _ if finds_nothing => u64::from(form == Form::Transaction),
            // A gateway forwards a command that may block alone.
            Form::Pipelined if is_forwarded && spec.flags.has(Flags::BLOCKING) => {
                PIPELINE_LEN as u64
            }
            _ => 1,
        }
    }
}

const ABSENT: &str = "absent";
const TRIM_LEN: &str = "99990";

/// One key of each type, and the command that returns its number of elements.
pub const KEYS: [(&str, &str); 9] = [
    ("list", "LLEN"),
    ("set", "SCARD"),
    ("zset", "ZCARD"),
    ("hash", "HLEN"),
    ("stream", "XLEN"),
    ("string", "STRLEN"),
    ("bloom", "BF.CARD"),
    ("json", "JSON.ARRLEN"),
    ("suggestions", "FT.SUGLEN"),
];

/// A script that creates a template of each of [`KEYS`], with `ARGV[1]` elements.
pub const FILL: &str = "local size = tonumber(ARGV[1])
    redis.call('SETRANGE', 'template:string', 8 * size - 1, 'x')
    redis.call('JSON.SET', 'template:json', '$', '[' .. ('[1],'):rep(size - 1) .. '1]')
    for first = 1, size, 1000 do
        local elements, pairs = {}, {}
        for n = first, math.min(first + 999, size) do
            elements[#elements + 1], pairs[#pairs + 1], pairs[#pairs + 2] = 'e' .. n, n, 'e' .. n
            redis.call('XADD', 'template:stream', n .. '-1', 'f', 'v')
            redis.call('FT.SUGADD', 'template:suggestions', 'e' .. n, n)
        end
        redis.call('RPUSH', 'template:list', unpack(elements))
        redis.call('SADD', 'template:set', unpack(elements))
        redis.call('ZADD', 'template:zset', unpack(pairs))
        redis.call('HSET', 'template:hash', unpack(pairs))
        redis.call('BF.INSERT', 'template:bloom', 'CAPACITY', 4 * size, 'ITEMS', unpack(elements))
    end
    redis.call('XGROUP', 'CREATE', 'template:stream', 'g', 0)
    redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', size / 2, 'STREAMS', 'template:stream', '>')";

/// A script that resets the key `ARGV[1]`, whose length `ARGV[2]` returns, if it is much smaller
/// than its template. It deletes the keys that requests create.
pub const RESET: &str = "local key, template = ARGV[1], 'template:' .. ARGV[1]
    local len, size = redis.pcall(ARGV[2], key), redis.call(ARGV[2], template)
    if type(len) ~= 'number' or len < size - size / 100
        or key == 'stream' and #redis.call('XINFO', 'GROUPS', key) == 0 then
        redis.call('COPY', template, key, 'REPLACE')
    end
    redis.call('DEL', 'other', 'absent')";

/// Returns one request for each data command and strategy of trimming, and one on an absent key for
/// each command that polls.
pub fn cases(engine: &Engine, rng: &mut Rng) -> Vec<Case> {
    let mut cases = Vec::new();
    for (container, command) in generate::commands(engine) {
        let spec = &command.spec;
        let key = match spec.group {
            _ if spec.flags.has(Flags::INTERNAL) || spec.flags.has(Flags::ADMIN) => continue,
            // Scripts are a form. The others replace whole databases.
            Group::Scripting => continue,
            Group::Server if command.is_write() => continue,
            Group::Set => "set",
            Group::SortedSet | Group::Geo => "zset",
            Group::Hash => "hash",
            Group::Stream => "stream",
            Group::Bloom => "bloom",
            Group::Json => "json",
            Group::Suggestion => "suggestions",
            Group::String | Group::Bitmap | Group::HyperLogLog => "string",
            _ => "list",
        };
        for key in [key].into_iter().chain(spec.polling.map(|_| ABSENT)) {
            let args = generate::request_with(command, container, rng, &|arg, _| value(arg, key));
            // A threshold that trims few entries depends on the strategy.
            if args.iter().any(|arg| arg == "MAXLEN") {
                let by_id = args.iter().map(|arg| match arg.as_str() {
                    "MAXLEN" => "MINID".into(),
                    TRIM_LEN => "3-1".into(),
                    _ => arg.clone(),
                });
                cases.push(Case { command, args: by_id.collect(), key });
            }
            cases.push(Case { command, args, key });
        }
    }
    cases
}

/// Chooses arguments with which a request touches few elements, nothing expires, and no client
/// waits for long.
fn value(arg: &Arg, key: &'static str) -> Option<&'static str> {
    Some(match (arg.kind, arg.name) {
        (ArgKind::Key, name) if name.contains("dest") || name.contains("new") => "other",
        (ArgKind::Key, _) => key,
        _ if arg.token == Some("BLOCK") => "1",
        (_, "timeout") => "0.001",
        (_, "error" | "error_rate") => "0.01",
        (_, "path") => "$[1]",
        _ if arg.token == Some("MINID") => "MAXLEN",
        (_, "threshold") => TRIM_LEN,
        (ArgKind::UnixTime, _) => "9000000000000",
        (ArgKind::Integer, name) if name.contains("seconds") => "100000000",
        (ArgKind::String, "group") => "g",
        (ArgKind::String, "consumer") => "c",
        (ArgKind::String, "member" | "element" | "pivot" | "prefix") => "e1",
        (ArgKind::String, "id" | "start" | "end") if key == "stream" => "2-1",
        (ArgKind::Integer | ArgKind::Double | ArgKind::String, _) => "1",
        _ => return None,
    })
}
