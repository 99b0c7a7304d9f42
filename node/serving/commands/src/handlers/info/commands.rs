//! The `commandstats`, `errorstats`, `latencystats` and `latency` sections of `INFO`.

use quoris_types::latency::{Latencies, Stage};

use super::context::InfoContext;
use super::writer::InfoWriter;
use super::{Rule, Section};

pub(super) const STATS: Section = Section {
    is_default: false,
    lines: write_command_stats,
    ..Section::new("commandstats", "Commandstats", Rule::Sum)
};

pub(super) const ERRORS: Section =
    Section { lines: write_error_stats, ..Section::new("errorstats", "Errorstats", Rule::Sum) };

pub(super) const LATENCIES: Section = Section {
    is_default: false,
    lines: write_latency_stats,
    ..Section::new("latencystats", "Latencystats", Rule::Max)
};

pub(super) const STAGES: Section = Section {
    is_default: false,
    lines: write_stages,
    ..Section::new("latency", "Latency", Rule::Histogram)
};

fn write_command_stats(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    cx.gateway.stats.for_each_command(|command_index, stats| {
        let name = cx.gateway.registry.entry(command_index).full_name();
        let micros = stats.total_nanos / 1000;
        let usec_per_call = if stats.calls == 0 {
            0.0
        } else {
            stats.total_nanos as f64 / 1e3 / stats.calls as f64
        };
        out.field(
            format_args!("cmdstat_{name}"),
            format_args!(
                "calls={},usec={micros},usec_per_call={usec_per_call:.2},rejected_calls={},\
             failed_calls={}",
                stats.calls, stats.rejected, stats.failed
            ),
        );
    });
}

fn write_error_stats(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    cx.gateway.stats.for_each_error(|code, count| {
        out.field(format_args!("errorstat_{code}"), format_args!("count={count}"));
    });
}

fn write_latency_stats(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    if !cx.config.latency_tracking() {
        return;
    }
    let percentiles = cx.config.latency_tracking_info_percentiles();
    cx.gateway.stats.for_each_command(|command_index, stats| {
        let Some(latency) = &stats.latency else { return };
        let values: Vec<String> = percentiles
            .iter()
            .map(|percent| {
                let micros = latency.percentile(percent / 100.0) as f64 / 1000.0;
                format!("p{percent}={micros:.3}")
            })
            .collect();
        let name = cx.gateway.registry.entry(command_index).full_name();
        out.field(format_args!("latency_percentiles_usec_{name}"), values.join(","));
    });
}

fn write_stages(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    let latencies = cx.server.latencies();
    for stage in Stage::all() {
        out.field(format_args!("{}{}", Latencies::FIELD_PREFIX, stage.name()), &latencies[stage]);
    }
}
