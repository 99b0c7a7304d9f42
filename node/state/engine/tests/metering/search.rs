//! Searches all commands, and the [requests of search](super::indexes), for requests that cost more than they are charged.
//!
//! A request is *charged* for what its meter counts, up to the meter's limits, and for each byte of
//! itself, of its values and of its reply. The search keeps the costliest request of each command
//! relative to that charge, and varies it. It fails at [`MEMORY_MULTIPLE`] or [`TIME_MULTIPLE`].
//!
//! Allocations are the same in every run. Time is not, so the tests that measure it run only in the
//! soak, for `SEARCH_SECONDS`. `FROM` sets the seed.

use std::collections::BTreeSet;
use std::time::Duration;

use quoris_engine::meter::{STEP_NS, steps_max};
use quoris_engine::spec::{Flags, Group, Traits};
use quoris_engine::{Command, Rng};
use quoris_search::{Index, Kind};
use quoris_tests::seeds;
use quoris_types::version::SAFE_DEFAULTS;

use super::data::{self, Scale};
use super::queries::IndexRequest;
use super::requests::{Choices, request};
use super::{TOO_COMPLEX, indexes};
use crate::support::allocator::measure;
use crate::support::generate::commands;
use crate::support::reply::Reply;
use crate::support::session::Session;

/// The sum of the live allocations may reach this multiple of the charged memory.
const MEMORY_MULTIPLE: f64 = 4.0;
/// The CPU time may reach this multiple of the charged work.
const TIME_MULTIPLE: f64 = 8.0;

/// What any request is charged.
const BASE_BYTES: usize = 128 << 10;
const BASE_STEPS: usize = 200_000;
/// The charge for an argument or an element of a reply, without its text. It includes the test's copy.
const ITEM_BYTES: usize = 64;

/// The commands that have a fixed limit of about a second instead of a meter.
const FIXED_LIMITS: [&str; 2] = ["lcs", "pfselftest"];

const SMALL: Scale = Scale { elements: 2000, repetitions: 200, filter_repetitions: 2 };
const LARGE: Scale = Scale { elements: 20_000, repetitions: 2000, filter_repetitions: 200 };

/// The real cost of a request, and what it is charged beyond the base.
pub struct Cost {
    pub time: Duration,
    pub peak_bytes: usize,
    pub charged_steps: usize,
    pub charged_bytes: usize,
    pub is_valid: bool,
}

/// The ratios of a request's real cost to the most that it may cost.
#[derive(Clone, Copy, Debug, Default)]
struct Ratios {
    memory: f64,
    time: f64,
}

#[derive(Clone, Copy)]
enum Subject {
    Command(Option<&'static str>, &'static Command),
    Index(IndexRequest),
}

impl Subject {
    fn words(self, choices: &Choices, scale: Scale) -> Vec<String> {
        let words = match self {
            Subject::Command(container, command) => request((container, command), choices, scale),
            Subject::Index(request) => request.words(choices, scale),
        };
        words.iter().map(|word| word.replace("%n", "0").replace("%i", "0")).collect()
    }

    /// How many requests a round tries. A grammar needs more than a list of arguments does.
    fn tries(self) -> usize {
        match self {
            Subject::Command(_, command) if command.spec.group == Group::Json => 4,
            Subject::Command(..) => 1,
            Subject::Index(_) => 24,
        }
    }
}

#[derive(Clone, Copy)]
struct Candidate {
    subject: Subject,
    choices: Choices,
    ratio: f64,
    ratios: Ratios,
    /// The CPU time of all its requests, if that is measured.
    time: Duration,
}

struct Search {
    session: Session,
    index: Index,
    scale: Scale,
    rng: Rng,
    candidates: Vec<Candidate>,
    measures_time: bool,
    request_count: usize,
    success_count: usize,
}

impl Search {
    fn new(scale: Scale, measures_time: bool, selects: impl Fn(&Subject) -> bool) -> Self {
        let mut session = data::session(scale);
        session.limit = Some(scale.elements << 10);
        let is_data_command = |command: &Command| {
            let spec = &command.spec;
            !spec.flags.has(Flags::INTERNAL)
                && !matches!(spec.group, Group::Scripting | Group::Server)
                && !FIXED_LIMITS.contains(&spec.name)
        };
        let candidates = commands(&session.engine)
            .into_iter()
            .filter(|(_, command)| is_data_command(command))
            .map(|(container, command)| Subject::Command(container, command))
            .chain(IndexRequest::ALL.map(Subject::Index))
            .filter(selects)
            .map(|subject| Candidate {
                subject,
                choices: [0; 48],
                ratio: 0.0,
                ratios: Ratios::default(),
                time: Duration::ZERO,
            })
            .collect();
        let rng = Rng::new(seeds::range(0, 1).start);
        Search {
            index: indexes::index(&session.engine, scale),
            session,
            scale,
            rng,
            candidates,
            measures_time,
            request_count: 0,
            success_count: 0,
        }
    }

    /// Tries each command once, and those with paths or with a high ratio more often. Returns the
    /// requests that cost too much, and does not try their commands again.
    fn round(&mut self) -> Vec<String> {
        let total_time: Duration = self.candidates.iter().map(|candidate| candidate.time).sum();
        for index in 0..self.candidates.len() {
            let Candidate { subject, ratio, time, .. } = self.candidates[index];
            let tries = subject.tries();
            // Slow commands must leave time for the others.
            if time * self.candidates.len() as u32 > total_time * 2 * tries as u32 {
                continue;
            }
            for _ in 0..tries + (4.0 * ratio) as usize {
                self.vary(index);
            }
        }
        let found = self.candidates.extract_if(.., |candidate| candidate.ratio > 1.0);
        let describe = |found: Candidate| {
            let words = found.subject.words(&found.choices, self.scale);
            let shown: Vec<_> = words.iter().map(|word| shorten(word, 200)).collect();
            let Ratios { memory, time } = found.ratios;
            format!(
                "memory {memory:.1} and time {time:.1} times the limit: {} ({} words)",
                shorten(&shown.join(" "), 1000),
                words.len()
            )
        };
        found.map(describe).collect()
    }

    fn vary(&mut self, index: usize) {
        let mut candidate = self.candidates[index];
        if candidate.ratio > 1.0 {
            return;
        }
        let is_fresh = self.rng.below(2) == 0;
        for choice in &mut candidate.choices {
            if is_fresh || self.rng.below(8) == 0 {
                *choice = self.rng.next_u64() as u32;
            }
        }
        let words = candidate.subject.words(&candidate.choices, self.scale);
        let start = cpu_time();
        let mut ratios = self.run(candidate.subject, &words);
        // Other processes and page faults disturb a single measurement.
        for _ in 0..2 {
            if ratios.time > 1.0 {
                ratios.time = ratios.time.min(self.run(candidate.subject, &words).time);
            }
        }
        (candidate.ratio, candidate.ratios) = (ratios.memory.max(ratios.time), ratios);
        if candidate.ratio >= self.candidates[index].ratio {
            self.candidates[index] = candidate;
        }
        if self.measures_time {
            self.candidates[index].time += cpu_time().saturating_sub(start);
        }
    }

    fn run(&mut self, subject: Subject, words: &[String]) -> Ratios {
        let (engine, scale) = (&self.session.engine, self.scale);
        let query = |kind| indexes::query(&self.index, kind, &words[1..], scale);
        let cost = match subject {
            Subject::Command(_, command) => self.run_command(command, words),
            Subject::Index(IndexRequest::Create) => indexes::create(engine, &words[1], &words[2..]),
            Subject::Index(IndexRequest::Search) => query(Kind::Search),
            Subject::Index(IndexRequest::Aggregate) => query(Kind::Aggregate),
        };
        self.request_count += 1;
        self.success_count += usize::from(cost.is_valid);
        let time_ns = if self.measures_time { cost.time.as_nanos() as f64 } else { 0.0 };
        let (bytes, steps) = (BASE_BYTES + cost.charged_bytes, BASE_STEPS + cost.charged_steps);
        Ratios {
            memory: cost.peak_bytes as f64 / (MEMORY_MULTIPLE * bytes as f64),
            time: time_ns / (TIME_MULTIPLE * (STEP_NS * steps) as f64),
        }
    }

    fn run_command(&mut self, command: &Command, words: &[String]) -> Cost {
        let session = &mut self.session;
        let limit_bytes = session.limit.expect("the session has a limit");
        let mut names: BTreeSet<&str> = words.iter().map(String::as_str).collect();
        if command.spec.traits.has(Traits::SORT_PATTERNS) {
            names.insert("weight:e");
        }
        let value_bytes = match command.spec.key_specs[0] {
            Some(_) => names.iter().map(|name| session.engine.key_bytes(0, name.as_bytes())).sum(),
            None => ITEM_BYTES * session.engine.keyspace().database(0).len(),
        };
        let request_bytes: usize = words.iter().map(|word| ITEM_BYTES + 2 * word.len()).sum();
        let arguments: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        let charged_before = session.engine.charged_bytes();
        session.engine.meter().take_charge();

        let start = cpu_time();
        let (reply, allocated) = measure(|| session.call(&arguments));
        let time = cpu_time().saturating_sub(start);

        let charge = session.engine.meter().take_charge();
        let input_bytes = request_bytes + value_bytes;
        let output_bytes = match &reply {
            Reply::Error(text) if text.starts_with("OOM") || text.contains("too large") => {
                limit_bytes
            }
            reply => {
                reply_bytes(reply) + (session.engine.charged_bytes() - charged_before) as usize
            }
        };
        let limited_bytes = match &reply {
            // The error has replaced the start of a reply, which has a limit of its own.
            Reply::Error(text) if !command.is_write() && text.contains(TOO_COMPLEX) => limit_bytes,
            _ => (output_bytes + charge.peak_bytes).min(limit_bytes.max(output_bytes)),
        };
        let metered_steps = charge.steps.min(steps_max(input_bytes)) as usize;
        if session.changes > 0 {
            data::reset(session, names.into_iter());
        }
        Cost {
            time,
            peak_bytes: allocated.peak,
            charged_steps: input_bytes + output_bytes + metered_steps,
            charged_bytes: input_bytes + limited_bytes,
            is_valid: !matches!(reply, Reply::Error(_)),
        }
    }

    fn assert_nothing_found(&self, found: &[String]) {
        assert!(found.is_empty(), "{}", found.join("\n"));
        let Search { request_count, success_count, .. } = *self;
        assert!(success_count > request_count / 3, "{success_count} of {request_count} are valid");
    }
}

/// Keeps up to `bytes` at each end of `text`.
fn shorten(text: &str, bytes: usize) -> String {
    let omitted = text.len().saturating_sub(2 * bytes);
    if omitted == 0 {
        return text.to_owned();
    }
    let (start, end) = (text.floor_char_boundary(bytes), text.ceil_char_boundary(bytes + omitted));
    format!("{}<{omitted} bytes>{}", &text[..start], &text[end..])
}

fn reply_bytes(reply: &Reply) -> usize {
    ITEM_BYTES
        + match reply {
            Reply::Bulk(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(reply_bytes).sum(),
            _ => 0,
        }
}

#[expect(unsafe_code, reason = "the standard library has no clock for the CPU time of a thread")]
pub fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) }, 0);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Whether the search finds a request with `marker` in the cluster version without meters.
fn finds_without_meter(name: &str, marker: &str, measures_time: bool) -> bool {
    let scale = Scale { filter_repetitions: if measures_time { 20 } else { 1 }, ..SMALL };
    let has_name = |subject: &_| matches!(subject, Subject::Command(_, it) if it.spec.name == name);
    let mut search = Search::new(scale, measures_time, has_name);
    search.session.version = SAFE_DEFAULTS - 1;
    let fresh = search.candidates.clone();
    (0..1000).any(|_| {
        if search.candidates.is_empty() {
            search.candidates.clone_from(&fresh);
        }
        search.round().iter().any(|finding| finding.contains(marker))
    })
}

#[test]
fn no_request_allocates_much_more_than_its_charge() {
    let mut search = Search::new(SMALL, false, |subject| matches!(subject, Subject::Command(..)));
    let found: Vec<_> = (0..6).flat_map(|_| search.round()).collect();
    search.assert_nothing_found(&found);
}

#[test]
fn no_search_request_allocates_much_more_than_its_charge() {
    for request in IndexRequest::ALL {
        let is_selected = |subject: &_| matches!(subject, Subject::Index(it) if *it == request);
        let mut search = Search::new(SMALL, false, is_selected);
        let found: Vec<_> = (0..6).flat_map(|_| search.round()).collect();
        search.assert_nothing_found(&found);
    }
}

#[test]
fn search_finds_the_merge_that_has_no_meter() {
    assert!(finds_without_meter("json.merge", "json:objects", false));
}

#[test]
#[ignore = "it measures time; the soak runs it"]
#[expect(clippy::print_stderr, reason = "a long run reports its findings at once")]
fn no_request_takes_much_longer_than_its_charge() {
    let seconds = seeds::count("SEARCH_SECONDS", 60);
    let (mut search, mut found) = (Search::new(LARGE, true, |_| true), Vec::new());
    let end = cpu_time() + Duration::from_secs(seconds);
    while cpu_time() < end {
        found.extend(search.round().into_iter().inspect(|finding| eprintln!("{finding}")));
    }
    eprintln!("{} requests", search.request_count);
    search.assert_nothing_found(&found);
}

#[test]
#[ignore = "it measures time; the soak runs it"]
fn search_finds_the_patterns_that_have_no_meter() {
    assert!(finds_without_meter("json.mset", "=~", true));
}

#[test]
fn metered_writes_have_a_memory_budget() {
    let engine = Session::new(1).engine;
    let spans = [quoris_resp::Span { start: 0, len: 1 }; 40];
    let args = quoris_engine::Args::new(b"9", &spans);
    for (_, command) in commands(&engine) {
        let has_budget = command.spec.growth.needs_budget(&args);
        assert!(has_budget || !command.is_metered_write(&args), "{}", command.spec.name);
    }
}
