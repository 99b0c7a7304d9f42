//! OpenTelemetry traces that break a command's latency down by stage.
//!
//! ```text
//! SET                  from reading the request until its reply was written
//! ├ batch              … until the batch was proposed
//! ├ write              from then until the entry was in this node's log
//! ├ sync               … until it was as durable as appendfsync requires
//! ├ replicate 10.0.0.2 … until this follower had it, if it was among the first
//! └ apply              execution of the entry's commands
//! ```
//!
//! A batch is a set of commands that share one log entry. A trace is exported for one in
//! `otlp-trace-one-in` writes, for commands that exceed the slow log threshold, and for every
//! command of a client that has set `CLIENT SETINFO TRACEPARENT`. Commands that do not go through
//! the log have no stages.
//!
//! With tracing disabled, the cost is one comparison per batch and nothing per command. With it
//! enabled, the clock is read three times per batch.

use std::cell::Cell;
use std::time::Duration;

use quoris_consensus::Stage;
use quoris_shard_api::{BatchTimes, BatchTrace, Call, CommandInfo, ItemKind};
use quoris_types::LogIndex;
use tokio::time::Instant;

use super::{ExecutedCommand, Source};
use crate::admin::host_and_port;
use crate::gateway::Gateway;
use crate::session::Session;

/// Minimum time between traces of slow commands, since a slow disk makes every command slow.
const SLOW_TRACE_INTERVAL: Duration = Duration::from_millis(100);

/// The client's span that its commands are children of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace ID.
    pub trace_id: [u8; 16],
    /// The span ID.
    pub span_id: [u8; 8],
}

/// The trace of one command. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The parent span, if the client set one.
    pub parent: Option<TraceParent>,
    /// `get`, or `config|get`.
    pub command: String,
    /// The selected database.
    pub db: u16,
    /// The node's client port.
    pub port: u16,
    /// The index of its log entry, and the number of commands in that entry.
    pub entry: Option<(u64, usize)>,
    /// Start and end.
    pub time_ns: (u64, u64),
    pub stages: Vec<TraceStage>,
}

/// One stage of a traced command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceStage {
    pub name: &'static str,
    /// The follower's address, for a replication stage.
    pub peer: Option<String>,
    /// Start and end.
    pub time_ns: (u64, u64),
}

/// Sampling state that decides which commands are traced.
#[derive(Default)]
pub struct Traces {
    is_on: Cell<bool>,
    one_in: Cell<u64>,
    /// Number of writes to skip before the next sample.
    until_next_sample: Cell<u64>,
    /// At least one client may have set a trace parent.
    has_parents: Cell<bool>,
    /// When the first command of the open batch was read.
    batch_started_at: Cell<Option<Instant>>,
    /// A batch is being applied. Its commands are traced as a batch, not individually.
    is_applying: Cell<bool>,
    next_slow_trace_at: Cell<Option<Instant>>,
}

impl Traces {
    /// `otlp-trace-one-in`.
    pub(super) fn configure(&self, one_in: u64) {
        self.one_in.set(one_in);
        self.until_next_sample.set(one_in.saturating_sub(1));
    }

    /// Whether tracing is on and a client may have set a trace parent.
    pub(super) fn has_parents(&self) -> bool {
        self.has_parents.get()
    }

    /// Records that commands read at `now` have joined the open batch.
    #[inline]
    pub(crate) fn on_batch_joined(&self, now: Instant) {
        if self.is_on.get() && self.batch_started_at.get().is_none() {
            self.batch_started_at.set(Some(now));
        }
    }

    /// Returns the timestamps of the batch being proposed, if tracing is on.
    #[inline]
    pub(crate) fn on_batch_proposed(&self) -> Option<BatchTimes> {
        self.is_on.get().then(|| {
            let now = Instant::now();
            (self.batch_started_at.take().unwrap_or(now), now)
        })
    }

    /// Returns which of the next `count` commands is sampled, if any.
    fn sample(&self, count: usize) -> Option<usize> {
        let (one_in, remaining, count) =
            (self.one_in.get(), self.until_next_sample.get(), count as u64);
        if one_in == 0 || count <= remaining {
            self.until_next_sample.set(remaining.saturating_sub(count));
            return None;
        }
        self.until_next_sample.set((one_in - 1).saturating_sub(count - remaining - 1));
        Some(remaining as usize)
    }

    /// Rate limit for traces of slow commands.
    fn may_trace_slow(&self, now: Instant) -> bool {
        let is_allowed = self.next_slow_trace_at.get().is_none_or(|end| now >= end);
        if is_allowed {
            self.next_slow_trace_at.set(Some(now + SLOW_TRACE_INTERVAL));
        }
        is_allowed
    }
}

impl Gateway {
    /// Enables tracing if the process has a trace exporter.
    pub fn init_tracing(&self) {
        let is_enabled = self.instruments.process().exports_traces();
        self.instruments.traces.is_on.set(is_enabled);
        if is_enabled && let Some(group) = self.shard.try_group() {
            group.timeline().enable();
        }
    }

    /// `CLIENT SETINFO TRACEPARENT`.
    pub(crate) fn set_trace_parent(&self, session: &Session, parent: Option<TraceParent>) {
        session.trace_parent.set(parent);
        if parent.is_some() && self.instruments.traces.is_on.get() {
            self.instruments.traces.has_parents.set(true);
            self.instruments.refresh_flags();
        }
    }

    /// Clears `has_parents` once no client has a trace parent.
    pub(super) fn refresh_has_parents(&self) {
        let traces = &self.instruments.traces;
        if traces.has_parents.get() {
            let sessions = self.sessions.list();
            traces
                .has_parents
                .set(sessions.iter().any(|session| session.trace_parent.get().is_some()));
            self.instruments.refresh_flags();
        }
    }

    /// Answers a batch through `answer` and exports traces for its selected commands.
    pub(crate) fn traced<'a, T>(
        &self,
        BatchTrace { times, log_index, call_count }: BatchTrace,
        calls: impl Iterator<Item = Call<'a, Session>>,
        answer: impl FnOnce() -> T,
    ) -> T {
        let traces = &self.instruments.traces;
        let apply_start = Instant::now();
        traces.is_applying.set(true);
        let result = answer();
        traces.is_applying.set(false);
        let now = Instant::now();
        let sampled = traces.sample(call_count);
        let is_slow = now - times.0 >= self.instruments.slowlog_threshold.get();
        if sampled.is_none() && !is_slow && !traces.has_parents.get() {
            return result;
        }
        let calls: Vec<_> = calls.collect();
        let mut selected: Vec<_> =
            calls.iter().map(|call| (call, call.client.trace_parent.get())).collect();
        selected.retain(|(_, parent)| parent.is_some());
        let extra = sampled.or_else(|| {
            (is_slow && selected.is_empty() && traces.may_trace_slow(now)).then_some(0)
        });
        selected.extend(extra.map(|index| (&calls[index], None)));
        // A precomputed reply has no command to trace.
        selected.retain(|(call, _)| call.kind != ItemKind::ReadyReply);
        if selected.is_empty() {
            return result;
        }
        let stages = self.entry_stages(times, (apply_start, now), log_index);
        for (call, parent) in selected {
            let mut trace = self.new_trace(call.command, (times.0, now), parent);
            trace.db = call.db;
            trace.entry = Some((log_index.0, call_count));
            trace.stages.clone_from(&stages);
            self.instruments.process().export_trace(trace);
        }
        result
    }

    /// Returns the stages of the log entry at `index`.
    fn entry_stages(
        &self,
        (received_at, proposed): BatchTimes,
        applied: (Instant, Instant),
        index: LogIndex,
    ) -> Vec<TraceStage> {
        let clock = (Instant::now(), self.clock.unix_us());
        let new_stage = |name, peer, (from, to)| TraceStage {
            name,
            peer,
            time_ns: to_unix_span(clock, from, to),
        };
        let stages =
            self.shard.try_group().map(|group| group.timeline().stages_of(index, proposed));
        let stages = stages.unwrap_or_default();
        let written = stages.get(&Stage::Written).copied().unwrap_or(proposed);
        let mut trace_stages = vec![new_stage("batch", None, (received_at, proposed))];
        trace_stages.extend(stages.into_iter().map(|(stage, reached_at)| match stage {
            Stage::Written => new_stage("write", None, (proposed, reached_at)),
            Stage::Durable => new_stage("sync", None, (written, reached_at)),
            Stage::Replicated(node) => {
                new_stage("replicate", self.address_of(node), (written, reached_at))
            }
        }));
        trace_stages.push(new_stage("apply", None, applied));
        trace_stages
    }

    fn address_of(&self, node: u64) -> Option<String> {
        let topology = self.cluster().view.topology();
        let node = topology.node_by_raft_id(node)?;
        Some(host_and_port(&node.host, node.client_port(false)))
    }

    /// Traces a command that did not go through the log, if it is slow or has a parent.
    pub(super) fn trace_command(
        &self,
        executed: &ExecutedCommand<'_>,
        time: Duration,
        source: Source,
    ) {
        let traces = &self.instruments.traces;
        if !traces.is_on.get() || traces.is_applying.get() || source != Source::Client {
            return;
        }
        let (now, parent) = (Instant::now(), executed.session.trace_parent.get());
        let is_slow = time >= self.instruments.slowlog_threshold.get();
        if parent.is_some() || is_slow && traces.may_trace_slow(now) {
            let started_at = now.checked_sub(time).unwrap_or(now);
            let trace = self.new_trace(executed.entry, (started_at, now), parent);
            self.instruments.process().export_trace(Trace { db: executed.db, ..trace });
        }
    }

    fn new_trace(
        &self,
        entry: &CommandInfo,
        time: (Instant, Instant),
        parent: Option<TraceParent>,
    ) -> Trace {
        let clock = (Instant::now(), self.clock.unix_us());
        Trace {
            parent,
            command: entry.full_name(),
            db: 0,
            port: self.ports.get().main(),
            entry: None,
            time_ns: to_unix_span(clock, time.0, time.1),
            stages: Vec::new(),
        }
    }
}

/// Converts two instants to Unix nanoseconds, given that the wall clock showed `unix_us` at `now`.
fn to_unix_span((now, unix_us): (Instant, u64), from: Instant, to: Instant) -> (u64, u64) {
    let to_unix_ns = |instant| {
        let ago = now.saturating_duration_since(instant).as_nanos() as u64;
        (unix_us * 1000).saturating_sub(ago)
    };
    (to_unix_ns(from), to_unix_ns(to))
}

impl TraceParent {
    /// Parses a W3C Trace Context `traceparent`. Returns `Ok(None)` if its sampled flag is not set.
    ///
    /// # Errors
    /// Fails if the value is malformed.
    pub(crate) fn parse(text: &[u8]) -> Result<Option<TraceParent>, ()> {
        let parts: Vec<&[u8]> = text.split(|byte| *byte == b'-').collect();
        let [version, trace, span, flags, ..] = parts[..] else { return Err(()) };
        let ([version], [flags]) = (decode_hex(version)?, decode_hex(flags)?);
        let parent = TraceParent { trace_id: decode_hex(trace)?, span_id: decode_hex(span)? };
        let has_extra_fields = parts.len() > 4;
        if version == 0xff || version == 0 && has_extra_fields || parent.has_zero_id() {
            return Err(());
        }
        Ok((flags & 1 == 1).then_some(parent))
    }

    fn has_zero_id(&self) -> bool {
        self.trace_id == [0; 16] || self.span_id == [0; 8]
    }
}

/// Decodes exactly `N` bytes from lowercase hexadecimal.
fn decode_hex<const N: usize>(text: &[u8]) -> Result<[u8; N], ()> {
    if text.iter().any(u8::is_ascii_uppercase) {
        return Err(());
    }
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).map_err(drop)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_one_in_n_across_batches() {
        for batches in [&[1; 30][..], &[7, 3, 12, 8], &[30]] {
            let traces = Traces::default();
            traces.configure(10);
            let mut first = 0;
            let mut sampled = Vec::new();
            for count in batches {
                sampled.extend(traces.sample(*count).map(|index| first + index));
                first += count;
            }
            // At most one command per batch is sampled.
            let expected: &[usize] = if batches.len() == 1 { &[9] } else { &[9, 19, 29] };
            assert_eq!(sampled, expected, "{batches:?}");
        }
        let traces = Traces::default();
        assert_eq!(traces.sample(1000), None);
    }

    #[test]
    fn parses_w3c_traceparent() {
        let parse = |text: &str| TraceParent::parse(text.as_bytes());
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let parent = parse(&format!("00-{trace}-{span}-01"))
            .expect("valid traceparent")
            .expect("the sampled flag is set");
        assert_eq!((parent.trace_id[0], parent.span_id[7]), (0x4b, 0xb7));
        assert_eq!(parse(&format!("00-{trace}-{span}-00")), Ok(None));
        assert_eq!(parse(&format!("01-{trace}-{span}-01-later")), Ok(Some(parent)));
        let malformed = [
            String::new(),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}0-01"),
        ];
        for text in malformed {
            assert_eq!(parse(&text), Err(()), "{text}");
        }
    }
}
