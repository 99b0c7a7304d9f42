//! Logs, statistics and notifications.

use super::Group;
use crate::checks;
use crate::choices::{LogFormat, LogLevel};
use crate::directive::{Directive, Kind, choice, flag, integer, special, text};

pub(super) const GROUP: Group = Group {
    title: "Logs and statistics",
    introduction: "What the node tells about itself.",
    directives: DIRECTIVES,
};

const I64: (i64, i64) = (0, i64::MAX);

const DIRECTIVES: &[Directive] = &[
    choice("loglevel", LogLevel::WORDS, "notice", "How much is logged."),
    text("logfile", "", "File to which the log is appended; empty for the standard output.")
        .at_start(),
    choice("log-format", LogFormat::WORDS, "text", "Lines for people, or JSON for machines.")
        .at_start(),
    text(
        "otlp-endpoint",
        "",
        "Collector of OpenTelemetry to which metrics, logs and traces are sent by HTTP, like `http://localhost:4318`; empty for none.",
    )
    .checked(checks::collector)
    .at_start(),
    integer(
        "otlp-trace-one-in",
        I64,
        10_000,
        "One write in so many is traced to `otlp-endpoint`, and whatever `SLOWLOG` would keep; 0 for only that.",
    ),
    integer(
        "slowlog-log-slower-than",
        (-1, i64::MAX),
        10_000,
        "Microseconds from which a command is kept in `SLOWLOG`; 0 for all, -1 for none.",
    )
    .alias("commandlog-execution-slower-than"),
    integer("slowlog-max-len", I64, 128, "How many commands `SLOWLOG` keeps.")
        .alias("commandlog-slow-execution-max-len"),
    integer(
        "commandlog-request-larger-than",
        (-1, i64::MAX),
        1 << 20,
        "Bytes from which a request is kept in `COMMANDLOG`; 0 for all, -1 for none.",
    ),
    integer("commandlog-large-request-max-len", I64, 128, "How many large requests are kept."),
    integer(
        "commandlog-reply-larger-than",
        (-1, i64::MAX),
        1 << 20,
        "Bytes of a reply from which a command is kept in `COMMANDLOG`; 0 for all, -1 for none.",
    ),
    integer(
        "commandlog-large-reply-max-len",
        I64,
        128,
        "How many commands with large replies are kept.",
    ),
    integer(
        "latency-monitor-threshold",
        I64,
        0,
        "Milliseconds from which an event is kept in `LATENCY`; 0 for none.",
    ),
    flag("latency-tracking", true, "Keep latency histograms of commands."),
    special(
        "cluster-slot-stats-enabled",
        Kind::Choices { of: &["yes", "no", "cpu", "net", "mem"], default: "no" },
        "Collect per-slot statistics for `CLUSTER SLOT-STATS`. Any value but `no` enables all of them.",
    ),
    special(
        "latency-tracking-info-percentiles",
        Kind::Words {
            default: &["50", "99", "99.9"],
            check: checks::percentiles,
            accumulates: false,
        },
        "Percentiles that `INFO latencystats` shows.",
    ),
    integer("acllog-max-len", I64, 128, "How many refusals `ACL LOG` keeps."),
    special(
        "notify-keyspace-events",
        Kind::KeyspaceEvents,
        "Events about keys to publish: `K` and/or `E` for the channels, then `g$lshzxetdmn` for the classes, or `A` for most of them. `o`, `c`, `a`, `S`, `T`, `I` and `V` are accepted but publish nothing.",
    ),
];
