//! The harness of the differential tests: the engine and a real server, kept in the same state.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use quoris_engine::{Engine, Seeds, Settings};
use quoris_resp::Protocol;

use super::grammar::Request;
use super::scripted::unwrap_script;
use crate::support::reply::Reply;
use crate::support::server::{Product, Server};
use crate::support::session::{Session, host_scripts};

/// Commands that remove all data, scripts and functions.
const FLUSH_COMMANDS: [&[&str]; 3] = [&["FLUSHALL"], &["SCRIPT", "FLUSH"], &["FUNCTION", "FLUSH"]];

/// The configuration of a generated request sequence, derived from its seed.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// Whether clients speak RESP3.
    pub resp3: bool,
    /// Whether the compact encoding thresholds are very small.
    pub small_thresholds: bool,
    /// Whether sets use only the two encodings of Redis 7.0.
    pub redis_7_sets: bool,
}

impl Profile {
    pub fn from_seed(seed: u64) -> Profile {
        Profile {
            resp3: seed & 1 == 1,
            small_thresholds: seed & 2 == 2,
            redis_7_sets: seed & 4 == 4,
        }
    }

    /// Returns the directives to set on both sides.
    fn directives(self) -> [(&'static str, &'static str); 11] {
        let pick = |default, small| if self.small_thresholds { small } else { default };
        [
            ("hash-max-listpack-entries", pick("128", "4")),
            ("hash-max-listpack-value", pick("64", "16")),
            ("zset-max-listpack-entries", pick("128", "4")),
            ("zset-max-listpack-value", pick("64", "16")),
            ("set-max-intset-entries", pick("512", "4")),
            ("list-max-listpack-size", pick("-2", "3")),
            ("hll-sparse-max-bytes", pick("3000", "60")),
            ("set-max-listpack-entries", if self.redis_7_sets { "0" } else { pick("128", "4") }),
            ("set-max-listpack-value", pick("64", "16")),
            ("stream-node-max-entries", pick("100", "3")),
            ("stream-node-max-bytes", pick("4096", "200")),
        ]
    }
}

/// The engine and the real server under comparison.
pub struct Harness {
    pub session: Session,
    /// The real server's product and version.
    pub product: Product,
    server: Server,
    /// Requests already pipelined to the real server, with their replies.
    pipelined: VecDeque<(Request, Reply)>,
    /// During a dry run, the requests that would be sent to the real server.
    recorded: Option<Vec<Request>>,
    /// The engine's replies by database and request, cached during read-only comparisons.
    reply_cache: Option<BTreeMap<(u16, Request), Reply>>,
    /// When the engine's clock was set from the real server's. It has not advanced since.
    clock_stopped_at: Instant,
    /// Whether `SORT` has run, which makes Redis convert a small sorted set to a skip list.
    pub has_run_sort: bool,
}

impl Harness {
    pub fn new(product: Product, server: Server) -> Harness {
        let session = Session { checks_follower: true, ..Session::new(7) };
        let (pipelined, clock_stopped_at) = (VecDeque::new(), Instant::now());
        let (recorded, reply_cache, has_run_sort) = (None, None, false);
        Harness {
            session,
            product,
            server,
            pipelined,
            recorded,
            reply_cache,
            clock_stopped_at,
            has_run_sort,
        }
    }

    /// Flushes both sides and applies `profile`.
    pub fn reset(&mut self, profile: Profile) {
        let mut settings = Settings { string_bytes_max: 1024 * 1024, ..Settings::default() };
        let mut setup = vec![vec!["HELLO", if profile.resp3 { "3" } else { "2" }]];
        for (name, value) in profile.directives() {
            assert!(settings.set(name, value), "{name}");
            // Redis 7.0 does not know all of them.
            setup.push(vec!["CONFIG", "SET", name, value]);
        }
        setup.push(vec!["SELECT", "0"]);
        setup.extend(FLUSH_COMMANDS.map(<[&str]>::to_vec));
        self.server.pipeline::<&str>(&setup);
        self.pipelined.clear();
        self.has_run_sort = false;
        self.session = Session { checks_follower: true, ..Session::new(7) };
        self.session.engine = Engine::new(settings, Seeds { hash: [7; 16] });
        host_scripts(&mut self.session.engine);
        self.session.protocol = if profile.resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        self.clock_stopped_at = Instant::now();
        self.session.now_ms = self.server_time_ms();
    }

    /// Returns whether two times differ by no more than the time elapsed on the real server.
    pub fn is_within_clock_drift(&self, engine_ms: i64, server_ms: i64) -> bool {
        // The engine's clock was truncated to whole seconds.
        let elapsed_ms = self.clock_stopped_at.elapsed().as_millis() as u64 + 1000;
        engine_ms.abs_diff(server_ms) <= elapsed_ms
    }

    /// Returns the real server's time, truncated to whole seconds.
    fn server_time_ms(&mut self) -> u64 {
        let Reply::Array(parts) = self.server.call(&["TIME"]) else {
            panic!("TIME returns an array")
        };
        let Reply::Bulk(seconds) = &parts[0] else { panic!("TIME returns strings") };
        let seconds = quoris_resp::parse_i64(seconds).expect("seconds are a number");
        seconds.cast_unsigned() * 1000
    }

    /// Returns the engine's reply. A panic is converted to an error reply.
    pub fn call_engine(&mut self, request: &Request) -> Reply {
        if self.reply_cache.is_none() {
            return self.call_engine_uncached(request);
        }
        let cache_key = (self.session.db, request.clone());
        if let Some(reply) = self.reply_cache.as_ref().and_then(|cache| cache.get(&cache_key)) {
            return reply.clone();
        }
        let reply = self.call_engine_uncached(request);
        self.reply_cache.get_or_insert_default().insert(cache_key, reply.clone());
        reply
    }

    fn call_engine_uncached(&mut self, request: &Request) -> Reply {
        let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        catch_unwind(AssertUnwindSafe(|| self.session.call(&args)))
            .unwrap_or_else(|_| Reply::Error("the engine panicked".into()))
    }

    /// Returns the real server's reply.
    pub fn call_server(&mut self, request: &Request) -> Reply {
        if let Some(recorded) = &mut self.recorded {
            recorded.push(request.clone());
            return self.call_engine(request);
        }
        self.has_run_sort |= unwrap_script(request)[0].to_ascii_lowercase().starts_with(b"sort");
        match self.pipelined.pop_front() {
            Some((pipelined_request, reply)) if pipelined_request == *request => reply,
            _ => {
                self.pipelined.clear();
                self.server.call(request)
            }
        }
    }

    /// Pipelines requests to the real server, because round trips dominate the test's run time.
    pub fn pipeline(&mut self, requests: &[Request]) {
        let replies = self.server.pipeline::<Vec<u8>>(requests);
        self.pipelined = requests.iter().cloned().zip(replies).collect();
    }

    /// Returns whether any pipelined replies are unconsumed.
    pub fn has_pipelined_replies(&self) -> bool {
        !self.pipelined.is_empty()
    }

    /// Runs `check` twice: a dry run against the engine records the requests, which are then
    /// pipelined to the real server for the second run.
    pub fn with_pipelining<T>(&mut self, check: impl Fn(&mut Harness) -> T) -> T {
        self.recorded = Some(Vec::new());
        check(self);
        let requests = self.recorded.take().expect("recording was started above");
        self.pipeline(&requests);
        check(self)
    }

    /// Like [`Self::with_pipelining`] for read-only requests. The engine's replies are cached
    /// between the two runs.
    pub fn read_with_pipelining<T>(&mut self, check: impl Fn(&mut Harness) -> T) -> T {
        self.reply_cache = Some(BTreeMap::new());
        let result = self.with_pipelining(check);
        self.reply_cache = None;
        result
    }

    /// Flushes both sides after they may have diverged.
    pub fn flush(&mut self) {
        self.pipelined.clear();
        for args in FLUSH_COMMANDS {
            let request = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
            self.call_engine(&request);
            self.call_server(&request);
        }
    }

    /// Selects a database on both sides.
    pub fn select(&mut self, db: u16) {
        self.call_server(&vec![b"SELECT".to_vec(), db.to_string().into_bytes()]);
        self.session.db = db;
    }
}
