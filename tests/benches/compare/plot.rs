//! Draws charts as SVG.

use std::fmt::Write as _;

pub const SERVER_NAMES: [&str; 3] = ["Quoris", "Redis", "Valkey"];
const COLORS: [&str; 3] = ["#0072b2", "#d55e00", "#999999"];

/// Dimensions in pixels.
const WIDTH: usize = 720;
const LABEL_WIDTH: usize = 200;
const BAR_WIDTH_MAX: f64 = 460.0;
const BAR_HEIGHT: usize = 12;
const GROUP_GAP: usize = 10;
const LEGEND_HEIGHT: usize = 32;

/// Draws one group of bars per case. The rates are in the order of [`SERVER_NAMES`], and are shown
/// relative to the highest of the peers.
pub fn relative_bars<const N: usize>(cases: &[(String, [f64; N])]) -> String {
    let relative = |rates: &[f64; N]| {
        let best_peer = rates[1..].iter().copied().fold(0.0, f64::max);
        rates.map(|rate| rate / best_peer)
    };
    let ratio_max = cases.iter().flat_map(|(_, rates)| relative(rates)).fold(1.0, f64::max);
    let group_height = N * BAR_HEIGHT + GROUP_GAP;
    let mut svg =
        canvas_with_legend(LEGEND_HEIGHT + cases.len() * group_height, &SERVER_NAMES[..N]);
    for (index, (case, rates)) in cases.iter().enumerate() {
        let top = LEGEND_HEIGHT + index * group_height;
        svg += &text(8.0, top + BAR_HEIGHT, case);
        for (row, (ratio, color)) in relative(rates).into_iter().zip(COLORS).enumerate() {
            let width = ratio / ratio_max * BAR_WIDTH_MAX;
            svg += &bar(LABEL_WIDTH, top + row * BAR_HEIGHT, width, color, &format!("{ratio:.2}×"));
        }
    }
    svg + "</svg>\n"
}

/// Draws one curve per server through its points of requests per second and milliseconds. Points of
/// an overloaded server may lie above the chart.
pub fn latency_curves(curves: &[Vec<(f64, f64)>]) -> String {
    const LATENCY_MAX_MS: u32 = 10;
    const RATE_STEP: usize = 4000;
    let rate_max = curves.iter().flatten().map(|(rate, _)| *rate).fold(1.0, f64::max);
    let x = |rate: f64| 60.0 + rate / rate_max * 620.0;
    let y = |ms: f64| 290.0 - ms / f64::from(LATENCY_MAX_MS) * 250.0;
    let mut svg = canvas_with_legend(335, &SERVER_NAMES[..curves.len()]);
    for ms in (0..=LATENCY_MAX_MS).step_by(2).map(f64::from) {
        svg += &line([(x(0.0), y(ms)), (x(rate_max), y(ms))], "#eeeeee");
        svg += &text(12.0, y(ms) as usize - 6, &format!("{ms} ms"));
    }
    for rate in (0..rate_max as usize + RATE_STEP / 10).step_by(RATE_STEP) {
        svg += &text(x(rate as f64) - 14.0, 296, &rate.to_string());
    }
    svg += r#"<clipPath id="area"><rect y="40" width="100%" height="100%"/></clipPath>"#;
    svg += r#"<g clip-path="url(#area)">"#;
    for (curve, color) in curves.iter().zip(COLORS) {
        svg += &line(curve.iter().map(|(rate, ms)| (x(*rate), y(*ms))), color);
    }
    svg + "</g>" + &text(310.0, 316, "requests per second") + "</svg>\n"
}

/// Draws one curve per server through its points of microseconds and recall.
pub fn recall_curves(curves: &[Vec<(f64, f64)>]) -> String {
    const RECALL_MIN_PERCENT: u32 = 80;
    let micros_max = curves.iter().flatten().map(|(micros, _)| *micros).fold(1.0, f64::max);
    let x = |micros: f64| 60.0 + micros / micros_max * 620.0;
    let y = |percent: f64| 40.0 + (100.0 - percent) / f64::from(100 - RECALL_MIN_PERCENT) * 250.0;
    let mut svg = canvas_with_legend(335, &SERVER_NAMES[..curves.len()]);
    for percent in (RECALL_MIN_PERCENT..=100).step_by(5).map(f64::from) {
        svg += &line([(x(0.0), y(percent)), (x(micros_max), y(percent))], "#eeeeee");
        svg += &text(12.0, y(percent) as usize - 6, &format!("{percent} %"));
    }
    for micros in (0..=micros_max as usize).step_by(100) {
        svg += &text(x(micros as f64) - 10.0, 296, &micros.to_string());
    }
    for (curve, color) in curves.iter().zip(COLORS) {
        svg += &line(curve.iter().map(|(micros, recall)| (x(*micros), y(100.0 * recall))), color);
    }
    svg + &text(250.0, 316, "recall@10 against µs of CPU time per search") + "</svg>\n"
}

/// Draws one curve per case through the percentiles of its latencies, which are in ascending
/// milliseconds. The axis of the percentiles is logarithmic.
pub fn percentile_curves(cases: &[(&str, Vec<f64>)]) -> String {
    const NINES_MAX: f64 = 3.0;
    const LATENCY_MAX_MS: u32 = 5;
    let x = |nines: f64| 60.0 + nines / NINES_MAX * 620.0;
    let y = |ms: f64| 290.0 - (ms / f64::from(LATENCY_MAX_MS)).min(1.0) * 250.0;
    let mut svg = canvas_with_legend(335, &[]);
    for ms in (0..=LATENCY_MAX_MS).map(f64::from) {
        svg += &line([(x(0.0), y(ms)), (x(NINES_MAX), y(ms))], "#eeeeee");
        svg += &text(12.0, y(ms) as usize - 6, &format!("{ms} ms"));
    }
    for (nines, label) in [(0.3, "50"), (1.0, "90"), (2.0, "99"), (NINES_MAX, "99.9")] {
        svg += &text(x(nines) - 10.0, 296, label);
    }
    for (index, ((name, times), color)) in cases.iter().zip(COLORS).enumerate() {
        let point = |nines: f64| {
            (x(nines), y(times[((1.0 - 0.1_f64.powf(nines)) * times.len() as f64) as usize]))
        };
        svg += &line((0..=60).map(|step| point(f64::from(step) / 60.0 * NINES_MAX)), color);
        svg += &bar(60 + index * 200, 8, BAR_HEIGHT as f64, color, name);
    }
    svg + &text(260.0, 316, "latency of GET and SET by percentile") + "</svg>\n"
}

fn canvas_with_legend(height: usize, names: &[&str]) -> String {
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    for (index, (name, color)) in names.iter().zip(COLORS).enumerate() {
        svg += &bar(LABEL_WIDTH + index * 90, 8, BAR_HEIGHT as f64, color, name);
    }
    svg
}

fn line(points: impl IntoIterator<Item = (f64, f64)>, color: &str) -> String {
    let mut svg =
        format!("<polyline fill=\"none\" stroke=\"{color}\" stroke-width=\"2\" points=\"");
    points.into_iter().for_each(|(x, y)| _ = write!(svg, "{x:.0},{y:.0} "));
    svg + "\"/>\n"
}

/// A bar with its label on the right.
fn bar(x: usize, top: usize, width: f64, color: &str, label: &str) -> String {
    let (height, label) = (BAR_HEIGHT - 1, text(x as f64 + width + 4.0, top, label));
    format!(
        "<rect x=\"{x}\" y=\"{top}\" width=\"{width:.0}\" height=\"{height}\" fill=\"{color}\"/>{label}"
    )
}

fn text(x: f64, top: usize, label: &str) -> String {
    format!("<text x=\"{x:.0}\" y=\"{}\">{label}</text>\n", top + BAR_HEIGHT - 2)
}
