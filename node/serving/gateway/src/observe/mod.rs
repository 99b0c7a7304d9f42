//! Command instrumentation: slow log, latency monitor, `MONITOR`, hot keys, slot statistics and
//! traces.
//!
//! The hot path makes one cheap check per command, [`Instruments::should_record`]. Everything
//! behind it is rare.

pub mod client_info;
pub(crate) mod command_timer;
pub mod hotkeys;
pub mod large;
pub mod latency;
pub mod monitor;
pub mod rate;
pub mod redact;
pub mod slots;
pub mod slowlog;
pub mod traces;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use hotkeys::{HotKeys, HotKeysTracker};
use large::LargeLog;
use latency::Latency;
use quoris_config::Config;
use quoris_engine::Args;
use quoris_engine::spec::Flags;
use quoris_env::Clock;
use quoris_shard_api::{Call, CommandInfo};
use rate::Rates;
use slots::{ResourceUsage, SlotStats};
use slowlog::CommandLog;
use tokio::time::Instant;
use traces::Traces;

use crate::clients::Clients;
use crate::net::socket::Ports;
use crate::session::Session;
use crate::telemetry::process::Process;
use crate::telemetry::stats::Stats;

/// If the slow log threshold is below this, cheap commands are timed individually too.
const FINE_TIMING_THRESHOLD_US: u64 = 1000;

/// The node's instrumentation state.
pub struct Instruments {
    clients: Rc<Clients>,
    clock: Rc<dyn Clock>,
    ports: Rc<Cell<Ports>>,
    /// `SLOWLOG`.
    pub slowlog: RefCell<CommandLog>,
    /// `COMMANDLOG` type `large-request`.
    pub large_requests: LargeLog,
    /// `COMMANDLOG` type `large-reply`.
    pub large_replies: LargeLog,
    /// `CLUSTER SLOT-STATS`.
    pub slots: SlotStats,
    /// `HOTKEYS`.
    pub hotkeys: HotKeys,
    /// `LATENCY`.
    pub latency: RefCell<Latency>,
    /// Rates for `INFO stats`.
    pub rates: RefCell<Rates>,
    /// Sampling state for OpenTelemetry traces.
    pub traces: Traces,
    /// `DEBUG PAUSE-CRON`: periodic maintenance is suspended.
    pub cron_paused: Cell<bool>,
    /// Peak allocated memory, in bytes.
    pub memory_peak: Cell<u64>,
    /// Time of the peak, in Unix milliseconds.
    pub memory_peak_ms: Cell<u64>,
    /// Memory allocated before the first client connected, in bytes.
    pub memory_baseline: Cell<u64>,
    process: Rc<dyn Process>,
    monitors: RefCell<Vec<monitor::Monitor>>,
    is_monitored: Cell<bool>,
    /// The lower of the slow log and latency monitor thresholds.
    slow_threshold: Cell<Duration>,
    slowlog_threshold: Cell<Duration>,
    latency_threshold: Cell<Duration>,
    times_individually: Cell<bool>,
    /// Whether command costs are attributed to slots or keys.
    tracks_key_usage: Cell<bool>,
    /// Whether every command must be reported, regardless of its duration.
    records_all: Cell<bool>,
}

impl Instruments {
    pub(crate) fn new(
        config: &Config,
        clients: Rc<Clients>,
        clock: Rc<dyn Clock>,
        ports: Rc<Cell<Ports>>,
        process: Rc<dyn Process>,
    ) -> Self {
        let allocated = process.allocated_bytes();
        let instruments = Instruments {
            clients,
            clock,
            ports,
            slowlog: RefCell::default(),
            large_requests: LargeLog::default(),
            large_replies: LargeLog::default(),
            slots: SlotStats::default(),
            hotkeys: HotKeys::default(),
            latency: RefCell::default(),
            rates: RefCell::default(),
            traces: Traces::default(),
            cron_paused: Cell::new(false),
            memory_peak: Cell::new(allocated),
            memory_peak_ms: Cell::new(0),
            memory_baseline: Cell::new(allocated),
            process,
            monitors: RefCell::default(),
            is_monitored: Cell::new(false),
            slow_threshold: Cell::new(Duration::MAX),
            slowlog_threshold: Cell::new(Duration::MAX),
            latency_threshold: Cell::new(Duration::MAX),
            times_individually: Cell::new(false),
            tracks_key_usage: Cell::new(false),
            records_all: Cell::new(false),
        };
        instruments.configure(config);
        instruments
    }

    /// Applies the instrumentation directives.
    pub fn configure(&self, config: &Config) {
        let micros = config.slowlog_log_slower_than();
        let slowlog = u64::try_from(micros).map_or(Duration::MAX, Duration::from_micros);
        let latency = match config.latency_monitor_threshold() {
            0 => Duration::MAX,
            millis => Duration::from_millis(millis),
        };
        self.slowlog_threshold.set(slowlog);
        self.latency_threshold.set(latency);
        self.slow_threshold.set(slowlog.min(latency));
        self.traces.configure(config.otlp_trace_one_in());
        self.slots.configure(config.cluster_slot_stats_enabled());
        self.refresh_flags();
        self.slowlog.borrow_mut().set_len_max(config.slowlog_max_len());
        self.large_requests.configure(
            config.commandlog_request_larger_than(),
            config.commandlog_large_request_max_len(),
        );
        self.large_replies.configure(
            config.commandlog_reply_larger_than(),
            config.commandlog_large_reply_max_len(),
        );
    }

    /// Recomputes the flags that the hot path checks.
    fn refresh_flags(&self) {
        self.tracks_key_usage.set(self.slots.is_on() || self.hotkeys.is_on());
        self.records_all.set(self.tracks_key_usage.get() || self.traces.has_parents());
        let has_low_threshold =
            self.slowlog_threshold.get() < Duration::from_micros(FINE_TIMING_THRESHOLD_US);
        self.times_individually.set(has_low_threshold || self.records_all.get());
    }

    #[inline]
    pub(crate) fn tracks_key_usage(&self) -> bool {
        self.tracks_key_usage.get()
    }

    /// Attributes a command's cost to its slot and keys.
    #[cold]
    pub(crate) fn record_key_usage(
        &self,
        entry: &CommandInfo,
        args: &Args<'_>,
        usage: ResourceUsage,
    ) {
        if self.slots.is_on() {
            self.slots.add(entry, args, usage);
        }
        if self.hotkeys.is_on() {
            self.hotkeys.add(entry, args, usage);
        }
    }

    pub fn start_hotkeys(&self, tracker: HotKeysTracker) {
        self.hotkeys.start(tracker);
        self.refresh_flags();
    }

    /// Stops hot key tracking. Returns `false` if it was not running.
    pub fn stop_hotkeys(&self, now: Instant) -> bool {
        let was_on = self.hotkeys.stop(now, self.process().cpu());
        self.refresh_flags();
        was_on
    }

    /// Whether even cheap commands must be timed individually.
    #[inline]
    pub(crate) fn times_individually(&self) -> bool {
        self.times_individually.get()
    }

    /// Whether a command with this duration must be reported. `duration` is `None` if it was not
    /// timed individually.
    #[inline]
    pub(crate) fn should_record(&self, duration: Option<Duration>) -> bool {
        self.is_monitored.get()
            || self.records_all.get()
            || duration.is_some_and(|duration| duration >= self.slow_threshold.get())
    }

    pub fn process(&self) -> Rc<dyn Process> {
        Rc::clone(&self.process)
    }

    /// Whether any client is in `MONITOR` mode.
    #[inline]
    pub(crate) fn is_monitored(&self) -> bool {
        self.is_monitored.get()
    }
}

/// The caller of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Client,
    /// A script run by the client.
    Script,
}

/// A command that has run, as reported to the instrumentation.
#[derive(Clone, Copy)]
pub(crate) struct ExecutedCommand<'a> {
    pub(crate) session: &'a Session,
    pub(crate) entry: &'a CommandInfo,
    pub(crate) args: Args<'a>,
    /// The selected database.
    pub(crate) db: u16,
    /// The execution time, if it was measured individually.
    pub(crate) duration: Option<Duration>,
}

impl<'a> ExecutedCommand<'a> {
    #[inline]
    pub(crate) fn of(call: &Call<'a, Session>, duration: Option<Duration>) -> Self {
        ExecutedCommand {
            session: call.client,
            entry: call.command,
            args: call.args,
            db: call.db,
            duration,
        }
    }
}

impl Instruments {
    /// Shows a script to monitors before it runs, so that it precedes the commands that it calls.
    #[inline]
    pub(crate) fn monitor_script(&self, executed: &ExecutedCommand<'_>) {
        if self.is_monitored.get() && executed.entry.has(Flags::SKIP_MONITOR) {
            self.show_to_monitors(executed, Source::Client);
        }
    }

    /// Shows `EXEC` to monitors. It bypasses the normal execution path.
    pub(crate) fn monitor_exec(&self, session: &Session, entry: &CommandInfo, args: Args<'_>) {
        if self.is_monitored.get() {
            let executed = ExecutedCommand {
                session,
                entry,
                args,
                db: session.options.db.get(),
                duration: None,
            };
            self.show_to_monitors(&executed, Source::Client);
        }
    }

    #[cold]
    pub(crate) fn record_command(&self, executed: &ExecutedCommand<'_>, source: Source) {
        let flags = executed.entry.command.spec.flags;
        if self.is_monitored.get() && !flags.has(Flags::ADMIN) && !flags.has(Flags::SKIP_MONITOR) {
            self.show_to_monitors(executed, source);
        }
        if let Some(duration) = executed.duration {
            if self.tracks_key_usage() && source == Source::Client {
                self.record_key_usage(
                    executed.entry,
                    &executed.args,
                    ResourceUsage { time: duration, ..ResourceUsage::default() },
                );
            }
            self.record_duration(executed, duration, source);
            self.trace_command(executed, duration, source);
        }
    }

    /// Reports a blocked command that was just served, as the client sent it. Monitors already saw
    /// it when it blocked.
    pub(crate) fn record_served(&self, executed: &ExecutedCommand<'_>) {
        if let Some(duration) = executed.duration
            && duration >= self.slow_threshold.get()
        {
            self.record_duration(executed, duration, Source::Client);
        }
    }

    fn record_duration(&self, executed: &ExecutedCommand<'_>, duration: Duration, source: Source) {
        let flags = executed.entry.command.spec.flags;
        if duration >= self.slowlog_threshold.get() && !flags.has(Flags::SKIP_SLOWLOG) {
            self.slowlog.borrow_mut().add(
                executed,
                source,
                duration.as_micros() as u64,
                self.clock.unix_us(),
            );
        }
        if duration >= self.latency_threshold.get() {
            let event = if flags.has(Flags::FAST) { "fast-command" } else { "command" };
            self.record_latency(event, duration);
        }
    }

    /// Records a `LATENCY` event if it reaches `latency-monitor-threshold`.
    pub fn record_latency(&self, event: &'static str, duration: Duration) {
        if duration >= self.latency_threshold.get() {
            let now_s = self.clock.unix_ms() / 1000;
            let millis = u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
            self.latency.borrow_mut().add(event, millis, now_s);
        }
    }

    /// Stops hot key tracking if its `DURATION` has elapsed.
    pub fn stop_hotkeys_if_due(&self) {
        let now = Instant::now();
        if self.hotkeys.is_due(now) {
            self.stop_hotkeys(now);
        }
    }

    /// Periodic work: samples the rates and expires hot key tracking and trace parents.
    pub fn sample(&self, stats: &Stats, now: Instant) {
        self.stop_hotkeys_if_due();
        self.refresh_has_parents();
        let counts = [
            stats.commands_processed.get(),
            stats.bytes_in.get(),
            stats.bytes_out.get(),
            stats.event_loop_cycles.get(),
        ];
        self.rates.borrow_mut().sample(now, counts);
    }

    /// Returns the current memory usage and updates the peak. `now_ms` is Unix time.
    pub fn measure_memory(&self, now_ms: u64) -> crate::telemetry::process::MemoryUse {
        let memory = self.process.memory();
        if memory.allocated > self.memory_peak.get() || self.memory_peak_ms.get() == 0 {
            self.memory_peak.set(self.memory_peak.get().max(memory.allocated));
            self.memory_peak_ms.set(now_ms);
        }
        memory
    }
}
