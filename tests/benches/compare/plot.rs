//! Draws bar charts as SVG.

use std::fmt::Write as _;

pub const SERVER_NAMES: [&str; 3] = ["Quoris", "Redis", "Valkey"];
const COLORS: [&str; 3] = ["#0072b2", "#d55e00", "#999999"];

/// Dimensions in pixels.
const WIDTH: usize = 720;
const LABEL_WIDTH: usize = 200;
const BAR_WIDTH_MAX: f64 = 460.0;
const BAR_HEIGHT: usize = 12;
const GROUP_HEIGHT: usize = 3 * BAR_HEIGHT + 10;
const LEGEND_HEIGHT: usize = 32;

/// Draws one group of bars per case. The rates are in the order of [`SERVER_NAMES`], and are shown
/// relative to the higher of the last two.
pub fn relative_bars(cases: &[(String, [f64; 3])]) -> String {
    let relative = |rates: &[f64; 3]| rates.map(|rate| rate / rates[1].max(rates[2]));
    let ratio_max = cases.iter().flat_map(|(_, rates)| relative(rates)).fold(1.0, f64::max);
    let height = LEGEND_HEIGHT + cases.len() * GROUP_HEIGHT;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    let mut bar = |x: usize, y: usize, width: f64, color: &str, label: &str| {
        let _ = writeln!(
            svg,
            "<rect x=\"{x}\" y=\"{y}\" width=\"{width:.0}\" height=\"{}\" fill=\"{color}\"/>\
             <text x=\"{:.0}\" y=\"{}\">{label}</text>",
            BAR_HEIGHT - 1,
            x as f64 + width + 4.0,
            y + BAR_HEIGHT - 2,
        );
    };
    for (index, (name, color)) in SERVER_NAMES.into_iter().zip(COLORS).enumerate() {
        bar(LABEL_WIDTH + index * 90, 8, BAR_HEIGHT as f64, color, name);
    }
    for (index, (case, rates)) in cases.iter().enumerate() {
        let top = LEGEND_HEIGHT + index * GROUP_HEIGHT;
        bar(4, top + BAR_HEIGHT, 0.0, "none", case);
        for (row, (ratio, color)) in relative(rates).into_iter().zip(COLORS).enumerate() {
            let width = ratio / ratio_max * BAR_WIDTH_MAX;
            bar(LABEL_WIDTH, top + row * BAR_HEIGHT, width, color, &format!("{ratio:.2}×"));
        }
    }
    svg + "</svg>\n"
}
