//! Renders the dashboard in Grafana's classic JSON model, which releases 10 and later can import.

use std::collections::BTreeSet;

use quoris_commands::admin::{Kind, Metric, all};
use serde_json::{Value, json};

use super::panels::{Panel, ROWS, Style};
use super::query;

/// Width of Grafana's grid, in columns.
const WIDTH: usize = 24;
/// The label matchers that apply the dashboard's variables to a query.
const VARIABLE_MATCHERS: &str = "job=\"$job\", instance=~\"$instance\"";

/// Renders the dashboard file.
pub fn dashboard() -> String {
    let mut layout = Layout::default();
    for (number, row) in ROWS.iter().enumerate() {
        if number > 0 {
            layout.add_row(row.title, false);
        }
        let (width, height) = if number == 0 { (WIDTH / 8, 4) } else { (WIDTH / 2, 8) };
        row.panels.iter().for_each(|panel| layout.add(curated_panel(panel), width, height));
    }
    layout.add_row("Other metrics", true);
    let mut other_metrics = Layout { y: layout.y, ..Layout::default() };
    other_metrics.last_id = layout.last_id;
    let curated = curated_metrics();
    for metric in all().filter(|metric| !curated.contains(metric.name)) {
        other_metrics.add(generic_panel(metric), WIDTH / 3, 6);
    }
    layout.panels.last_mut().expect("a row was just added")["panels"] = other_metrics.panels.into();
    let dashboard_json = json!({
        "title": "Quoris",
        "uid": "quoris",
        "description": "Generated from the metric definitions: see node/serving/commands/tests/monitoring/panels.rs.",
        "tags": ["quoris", "redis"],
        "schemaVersion": 39,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "10s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": variables() },
        "panels": layout.panels,
    });
    serde_json::to_string_pretty(&dashboard_json).expect("the dashboard serializes to JSON") + "\n"
}

/// Returns the metrics that the curated panels already show.
fn curated_metrics() -> BTreeSet<&'static str> {
    let panels = ROWS.iter().flat_map(|row| row.panels);
    let queries = panels.flat_map(|panel| panel.queries).map(|(query, _)| query);
    queries.flat_map(|query| query::metrics_in(query)).map(|(metric, _)| metric.name).collect()
}

/// Arranges panels on the grid, left to right and top to bottom.
#[derive(Default)]
struct Layout {
    panels: Vec<Value>,
    last_id: usize,
    x: usize,
    y: usize,
    height: usize,
}

impl Layout {
    fn add(&mut self, mut panel: Value, width: usize, height: usize) {
        if self.x + width > WIDTH {
            self.end_line();
        }
        self.last_id += 1;
        panel["id"] = self.last_id.into();
        panel["gridPos"] = json!({ "x": self.x, "y": self.y, "w": width, "h": height });
        self.panels.push(panel);
        self.x += width;
        self.height = height;
    }

    fn add_row(&mut self, title: &str, collapsed: bool) {
        self.end_line();
        let row = json!({ "type": "row", "title": title, "collapsed": collapsed, "panels": [] });
        self.add(row, WIDTH, 1);
        self.end_line();
    }

    fn end_line(&mut self) {
        self.y += std::mem::take(&mut self.height);
        self.x = 0;
    }
}

/// Returns the dashboard's template variables.
fn variables() -> Value {
    let label_variable = |name: &str, label: &str, query: &str| {
        json!({
            "type": "query",
            "name": name,
            "label": label,
            "datasource": datasource(),
            "query": { "query": query, "refId": name },
            "refresh": 2,
            "sort": 1,
        })
    };
    let job = label_variable("job", "Cluster", "label_values(quoris_voters, job)");
    let hosts_query = "label_values(quoris_voters{job=\"$job\"}, instance)";
    let mut instance = label_variable("instance", "Host", hosts_query);
    instance["multi"] = true.into();
    instance["includeAll"] = true.into();
    instance["allValue"] = ".*".into();
    instance["current"] = json!({ "text": ["All"], "value": ["$__all"] });
    let source = json!({ "type": "datasource", "name": "source", "label": "Prometheus", "query": "prometheus" });
    json!([source, job, instance])
}

fn datasource() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

fn curated_panel(panel: &Panel) -> Value {
    let (kind, field_config, custom, options) = match panel.style {
        Style::Number(warning, critical) => {
            let steps = [("green", None), ("yellow", Some(warning)), ("red", Some(critical))];
            // The later of two equal steps counts.
            ("stat", json!({ "thresholds": thresholds(&steps) }), json!({}), stat_options())
        }
        Style::Status(good, bad) => {
            let steps = [("red", None), ("green", Some(1.0))];
            let field_config =
                json!({ "thresholds": thresholds(&steps), "mappings": value_mappings(good, bad) });
            ("stat", field_config, json!({}), stat_options())
        }
        Style::Plain => (
            "stat",
            json!({ "thresholds": thresholds(&[("blue", None)]) }),
            json!({}),
            stat_options(),
        ),
        Style::TimeSeries => {
            let field_config = json!({ "min": 0, "color": { "mode": "palette-classic" } });
            (
                "timeseries",
                field_config,
                json!({ "fillOpacity": 10, "showPoints": "never" }),
                time_series_options(),
            )
        }
        Style::Timeline(label) => {
            let steps = [("transparent", None), ("green", Some(1.0))];
            let field_config =
                json!({ "thresholds": thresholds(&steps), "mappings": value_mappings(label, " ") });
            let mut options =
                json!({ "mergeValues": true, "showValue": "never", "rowHeight": 0.8 });
            options["legend"] = legend_placement(false);
            ("state-timeline", field_config, json!({ "fillOpacity": 80, "lineWidth": 0 }), options)
        }
    };
    let mut defaults = field_config;
    defaults["unit"] = panel.unit.into();
    defaults["custom"] = custom;
    if defaults.get("color").is_none() {
        defaults["color"] = json!({ "mode": "thresholds" });
    }
    json!({
        "type": kind,
        "title": panel.title,
        "description": panel.help,
        "datasource": datasource(),
        "targets": targets(panel.queries.iter().map(|(query, name)| ((*query).to_owned(), *name))),
        "fieldConfig": { "defaults": defaults, "overrides": [] },
        "options": options,
    })
}

/// Returns a generic panel for a metric that no curated panel shows.
fn generic_panel(metric: &Metric) -> Value {
    let name = &query::series(metric)[0];
    let (query, unit) = match metric.kind {
        Kind::Gauge if name.ends_with("_timestamp_seconds") => {
            (format!("{name} * 1000"), "dateTimeAsIso")
        }
        Kind::Gauge => (name.clone(), unit(metric, ["bytes", "s", "short"])),
        Kind::Counter | Kind::Histogram => {
            let rate = format!("rate({name}[$__rate_interval])");
            (rate, unit(metric, ["Bps", "percentunit", "ops"]))
        }
    };
    json!({
        "type": "timeseries",
        "title": metric.name,
        "description": metric.help,
        "datasource": datasource(),
        "targets": targets([(query, "__auto")]),
        "fieldConfig": { "defaults": { "unit": unit }, "overrides": [] },
        "options": time_series_options(),
    })
}

/// Chooses the unit for bytes, seconds or other values by the metric's name.
fn unit(metric: &Metric, [bytes, seconds, other]: [&'static str; 3]) -> &'static str {
    if metric.name.ends_with("_bytes") {
        bytes
    } else if metric.name.contains("_seconds") {
        seconds
    } else {
        other
    }
}

fn targets<'a>(queries: impl IntoIterator<Item = (String, &'a str)>) -> Value {
    let target = |(letter, (text, name)): (char, (String, &str))| {
        json!({
            "refId": letter,
            "datasource": datasource(),
            "expr": query::with_labels(&text, VARIABLE_MATCHERS),
            "legendFormat": name,
        })
    };
    ('A'..).zip(queries).map(target).collect()
}

fn thresholds(steps: &[(&str, Option<f64>)]) -> Value {
    let step = |(color, value): &(&str, Option<f64>)| json!({ "color": color, "value": value });
    json!({ "mode": "absolute", "steps": steps.iter().map(step).collect::<Vec<_>>() })
}

fn value_mappings(one: &str, zero: &str) -> Value {
    json!([{ "type": "value", "options": { "1": { "text": one }, "0": { "text": zero } } }])
}

fn stat_options() -> Value {
    json!({
        "colorMode": "background",
        "graphMode": "none",
        "textMode": "value",
        "reduceOptions": { "calcs": ["lastNotNull"], "fields": "", "values": false },
    })
}

fn time_series_options() -> Value {
    json!({
        "legend": legend_placement(true),
        "tooltip": { "mode": "multi", "sort": "desc" },
    })
}

fn legend_placement(is_shown: bool) -> Value {
    json!({ "showLegend": is_shown, "displayMode": "list", "placement": "bottom", "calcs": [] })
}
