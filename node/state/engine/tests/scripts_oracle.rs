//! Runs every golden script against Redis 8.8 and compares each reply with that of the engine.
//!
//! Redis's wall clock is frozen at the script's time, and its background tasks are off. A blocking
//! command is sent in a transaction, because the engine never blocks, and `quoris.setting` is sent
//! as `CONFIG SET`. Effects are not compared.
//!
//! A command whose replies are not equal needs one of these tags, as in `[random] > SPOP s`. Each
//! replaces the comparison with another check:
//!
//! | Tag | Meaning | Check |
//! |---|---|---|
//! | `not-in-redis` | Redis lacks the command. | Redis replies that it is unknown. |
//! | `valkey` | Redis lacks a feature of Valkey. | Redis rejects the command, and Valkey 9.1 replies like the engine. |
//! | `unordered` | The order is unspecified. | The replies have the same elements. |
//! | `random`, `seeded` | The choice or the cursor is unspecified. | The replies have the same type and length. |
//! | `dump-version` | A payload has the oldest RDB version that can hold it. | Only the footers differ. |
//! | `over-limit` | Redis has no such limit, and would exhaust time or memory. | The command is not sent. The engine reports a limit. |
//! | `differs-<reason>` | See [`DIFFERENCES`]. | The replies differ. |
//!
//! After a write with such a tag, Redis loads the engine's data, so the following commands are
//! compared as usual.
//!
//! A key or field expires at its expiration time, but in Redis one millisecond later. A command that
//! observes this millisecond is tagged `at-expiry`, and Redis runs it one millisecond later.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};

use goldenscript::{Command, Context, Runner};
use quoris_engine::spec::Flags;
use quoris_engine::{Args, Engine, Run};
use quoris_resp::split_words;
use quoris_tests::wait;

use super::script_paths;
use crate::support::frozen_clock::FrozenClock;
use crate::support::reply::Reply;
use crate::support::server::{Product, Server};
use crate::support::session::{START_MS, Session};

/// The tags of commands that Redis 8.8 answers differently.
const DIFFERENCES: [&str; 13] = [
    // Redis allocates memory for `COUNT` entries in advance, which fails for the largest count.
    "differs-allocation",
    // Redis follows a clock that moves backward, but the time of log entries does not.
    "differs-clock-backward",
    // The functions of a cluster are replicated to each shard, which accepts a change once more.
    "differs-cluster-functions",
    // There is no script debugger.
    "differs-debugger",
    // Arithmetic is exact, whereas Redis rounds to `long double`.
    "differs-decimal",
    // Payloads are not compressed, keep the element order, and have exact header fields.
    "differs-dump-encoding",
    // Strings are `embstr` up to 44 bytes whatever the length of the key, and `SORT` converts no
    // sorted set.
    "differs-encoding",
    // The names of a library's functions must differ in more than case.
    "differs-function-case",
    // Redis's idle time is one second short after its 24-bit clock has wrapped around.
    "differs-idle-wraparound",
    // Redis lacks the TTLs of set members.
    "differs-member-ttl",
    // What has expired is deleted at other times. Until then, `DBSIZE` and `TYPE` see it. In
    // Redis, so do `HSET` and the idempotent IDs of `XADD`.
    "differs-purge",
    // Streams have no radix tree, so `XINFO STREAM` only estimates its number of nodes.
    "differs-radix-tree",
    // Functions can use Valkey's name `server` for the API.
    "differs-server-api",
];

/// Parts of the replies that report a limit.
const LIMIT_ERRORS: [&str; 4] = ["instructions", "memory", "stack limit", "out of range"];

/// The RDB version and the checksum at the end of a `DUMP` payload.
const FOOTER_BYTES: usize = 10;

/// The relation between the two replies to a command. The module documentation describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    Equal,
    NotInRedis,
    Valkey,
    Unordered,
    Random,
    DumpVersion,
    OverLimit,
    Differs(&'static str),
}

impl Check {
    fn from_tags(tags: &BTreeSet<String>) -> Check {
        let mut checks = tags.iter().filter_map(|tag| match tag.as_str() {
            "sorted" | "seeded" | "local" | "at-expiry" => None,
            "not-in-redis" => Some(Check::NotInRedis),
            "valkey" => Some(Check::Valkey),
            "unordered" => Some(Check::Unordered),
            "random" => Some(Check::Random),
            "dump-version" => Some(Check::DumpVersion),
            "over-limit" => Some(Check::OverLimit),
            _ => {
                let known = DIFFERENCES.into_iter().find(|known| known == tag);
                Some(Check::Differs(known.unwrap_or_else(|| panic!("no such tag: {tag}"))))
            }
        });
        let default = if tags.contains("seeded") { Check::Random } else { Check::Equal };
        let check = checks.next().unwrap_or(default);
        assert_eq!(checks.next(), None, "conflicting tags: {tags:?}");
        check
    }

    /// Returns whether the replies have this relation. `valkey` is asked only if necessary.
    fn holds(self, quoris: &Reply, redis: &Reply, valkey: impl FnOnce() -> Reply) -> bool {
        match (self, quoris, redis) {
            (Check::Equal, ..) => quoris == redis,
            (Check::Differs(_), ..) => quoris != redis,
            (Check::NotInRedis, _, Reply::Error(text)) => {
                quoris != redis
                    && ["ERR unknown command", "ERR unknown subcommand"]
                        .iter()
                        .any(|prefix| text.starts_with(prefix))
            }
            (Check::Valkey, _, Reply::Error(_)) => quoris != redis && *quoris == valkey(),
            (Check::Unordered, ..) => sort_deeply(quoris.clone()) == sort_deeply(redis.clone()),
            (Check::Random, Reply::Array(ours), Reply::Array(theirs)) => ours.len() == theirs.len(),
            (Check::Random, Reply::Bulk(_), Reply::Bulk(_)) => true,
            (Check::DumpVersion, Reply::Bulk(ours), Reply::Bulk(theirs)) => {
                let [our_value, their_value] =
                    [ours, theirs].map(|it| &it[..it.len() - FOOTER_BYTES]);
                ours != theirs && our_value == their_value
            }
            (Check::OverLimit, ..) => LIMIT_ERRORS.iter().any(|it| quoris.render().contains(it)),
            _ => false,
        }
    }
}

fn sort_deeply(reply: Reply) -> Reply {
    match reply {
        Reply::Array(elements) => Reply::Array(elements.into_iter().map(sort_deeply).collect()),
        other => other,
    }
    .sorted()
}

/// The engine's data in a form that Redis can load.
struct Export {
    rdb_file: Vec<u8>,
    /// Whether the file omits the TTL of a set member, and so becomes outdated as time passes.
    omits_ttls: bool,
}

impl Export {
    /// Leaves out what has expired, the TTLs of set members, and protection from eviction.
    fn of(session: &mut Session) -> Export {
        let engine = Engine::restore(&session.engine.snapshot()).expect("a snapshot loads");
        let mut copy = Session { engine, now_ms: session.now_ms, ..Session::new(1) };
        let strings = |reply| {
            let Reply::Array(elements) = reply else { return Vec::new() };
            let bytes = |it| if let Reply::Bulk(bytes) = it { Some(bytes) } else { None };
            elements.into_iter().filter_map(bytes).collect()
        };
        let mut omits_ttls = false;
        for db in 0..session.engine.settings().databases {
            copy.db = db;
            for key in strings(copy.call(&[b"KEYS", b"*"])) {
                copy.call(&[b"quoris.expire", &key]);
                copy.call(&[b"BLESS", b"CLEAR", &key, b"NO-EVICT"]);
                for member in strings(copy.call(&[b"SMEMBERS", &key])) {
                    copy.call(&[b"SPERSIST", &key, b"MEMBERS", b"1", &member]);
                    omits_ttls |= copy.changes > 0;
                }
            }
        }
        Export { rdb_file: copy.engine.snapshot(), omits_ttls }
    }
}

/// Runs one script on the engine and on Redis.
struct Comparison<'a> {
    session: Session,
    redis: Server,
    clock: &'a FrozenClock,
    /// Whether Redis's periodic task runs. Idle times need it, but it also deletes idempotent IDs
    /// at unpredictable times.
    runs_cron: bool,
    /// Whether Redis has to load the engine's data again when the time changes.
    reloads_with_time: bool,
    /// The check of each command so far.
    checks: Vec<Check>,
    failures: Vec<String>,
}

impl<'a> Comparison<'a> {
    fn start(clock: &'a FrozenClock, runs_cron: bool) -> Self {
        clock.set(START_MS);
        let settings = ["--enable-debug-command", "yes", "--hz", "500"];
        let redis = Server::start_with(Product::Redis8, &settings, None, &clock.environment());
        let mut comparison = Comparison {
            session: Session::new(7),
            redis,
            clock,
            runs_cron,
            reloads_with_time: false,
            checks: Vec::new(),
            failures: Vec::new(),
        };
        comparison.control("DEBUG SET-ACTIVE-EXPIRE 0");
        comparison.control(&format!("DEBUG PAUSE-CRON {}", u8::from(!runs_cron)));
        comparison
    }

    /// Sends Redis a command that is not part of the script.
    fn control(&mut self, line: &str) -> String {
        let reply = self.redis.inline(line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        reply.render()
    }

    fn reload(&mut self) {
        let export = Export::of(&mut self.session);
        self.redis.write_rdb_file(&export.rdb_file);
        self.control("DEBUG RELOAD NOSAVE");
        self.reloads_with_time = export.omits_ttls;
    }

    fn apply_directive(&mut self, line: &str) {
        self.session.run_line(line, false);
        match line.split(' ').next() {
            Some("@db") => drop(self.control(&format!("SELECT {}", self.session.db))),
            Some("@resp2") => drop(self.control("HELLO 2")),
            Some("@resp3") => drop(self.control("HELLO 3")),
            Some("@now") => {
                self.clock.set(self.session.now_ms);
                if self.runs_cron {
                    let field = format!("lru_clock:{}", self.session.now_ms / 1000 % (1 << 24));
                    wait::until("Redis has updated its LRU clock", || {
                        let info = self.control("INFO server");
                        info.split(['\r', '\\']).any(|line| line.ends_with(&field)).then_some(())
                    });
                }
                if self.reloads_with_time {
                    self.reload();
                }
            }
            _ => {}
        }
    }

    fn call_redis(&mut self, words: &[&[u8]], is_blocking: bool) -> Reply {
        if words[0].eq_ignore_ascii_case(b"quoris.setting") {
            return self.redis.call(&[&[b"CONFIG".as_slice(), b"SET"], &words[1..]].concat());
        }
        if !is_blocking {
            return self.redis.call(words);
        }
        self.control("MULTI");
        let queued = self.redis.call(words);
        match self.redis.call(&["EXEC"]) {
            Reply::Array(mut replies) => replies.remove(0),
            _ => queued,
        }
    }

    fn compare(&mut self, line: &str, tags: &BTreeSet<String>) {
        let (mut spans, mut bytes) = (Vec::new(), Vec::new());
        split_words(line.as_bytes(), &mut spans, &mut bytes).expect("the quotes are balanced");
        let args = Args::new(&bytes, &spans);
        let words: Vec<&[u8]> = args.from(0).collect();
        let command = self.session.engine.table().resolve_checked(&args).ok().map(|(_, it)| it);
        let check = Check::from_tags(tags);
        let sort = |reply: Reply| if tags.contains("sorted") { reply.sorted() } else { reply };

        let before = (check == Check::Valkey).then(|| Export::of(&mut self.session).rdb_file);
        let valkey = || Server::start(Product::Valkey9, &[], before.as_deref()).call(&words);
        let quoris = sort(self.session.call(&words));
        self.clock.set(self.session.now_ms + u64::from(tags.contains("at-expiry")));
        let is_blocking = command.is_some_and(|it| it.spec.flags.has(Flags::BLOCKING));
        let redis = match check {
            Check::OverLimit => Reply::Null,
            _ => sort(self.call_redis(&words, is_blocking)),
        };
        self.clock.set(self.session.now_ms);

        self.checks.push(check);
        if !check.holds(&quoris, &redis, valkey) {
            let (number, quoris, redis) = (self.checks.len(), quoris.render(), redis.render());
            self.failures.push(format!(
                "command {number} is not {check:?}: {line}\nQuoris:\n{quoris}Redis:\n{redis}"
            ));
        }
        let may_write = command.is_some_and(|it| !matches!(it.run, Run::Read(_)));
        if may_write && !matches!(check, Check::Equal | Check::Unordered) {
            self.reload();
        }
    }
}

impl Runner for Comparison<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        if command.name.starts_with('@') {
            self.apply_directive(&command.name);
        } else {
            self.compare(&command.name, &context.tags);
        }
        Ok(String::new())
    }
}

#[test]
fn every_reply_matches_redis() {
    let clock = FrozenClock::compile();
    let (mut counts, mut failures) = (BTreeMap::<Check, usize>::new(), 0);
    // The reference server is built without modules.
    let is_module = |path: &std::path::Path| {
        ["bloom", "json", "suggestions"]
            .iter()
            .any(|family| path.with_file_name("").ends_with(family))
    };
    for path in script_paths().into_iter().filter(|path| !is_module(path)) {
        let input = std::fs::read_to_string(&path).expect("failed to read the script");
        let mut comparison = Comparison::start(&clock, input.contains("IDLETIME"));
        let run = AssertUnwindSafe(|| goldenscript::generate(&mut comparison, &input));
        assert!(matches!(catch_unwind(run), Ok(Ok(_))), "failed to run {}", path.display());
        for failure in &comparison.failures {
            eprintln!("{}: {failure}", path.display());
        }
        failures += comparison.failures.len();
        for check in comparison.checks {
            *counts.entry(check).or_default() += 1;
        }
    }
    println!("commands by check: {counts:#?}");
    assert_eq!(failures, 0, "replies differ from those of Redis, or tags are outdated");
}

#[test]
fn a_tag_fails_if_its_reason_does_not_apply() {
    let clock = FrozenClock::compile();
    for line in [
        "> DELIFEQ k v",
        "[not-in-redis] > GET k",
        "[not-in-redis] > GET",
        "[not-in-redis] > NOSUCH",
        "[valkey] > BITCOUNT k",
        "[valkey] > SUNIONCARD 1 k",
        "[unordered] > DUMP k",
        "[random] > STRLEN k",
        "[dump-version] > GET k",
        "[over-limit] > GET k",
        "[differs-encoding] > OBJECT ENCODING k",
    ] {
        let mut comparison = Comparison::start(&clock, false);
        let script = format!("> SET k longer-than-a-footer\n{line}\n---\n");
        goldenscript::generate(&mut comparison, &script).expect("failed to run the script");
        assert_eq!(comparison.failures.len(), 1, "{line}");
    }
}
