//! Renders the dashboard in Grafana's classic JSON model, which releases 10 and later can import.

use std::collections::BTreeSet;

use quoris_gateway::metrics::{Kind, Metric, all};
use serde_json::{Value, json};

use super::panels::{Panel, ROWS, Style};
use super::query;

/// Width of Grafana's grid, in columns.
const WIDTH: usize = 24;
/// The label matchers that apply the dashboard's variables to a query.
const VARIABLE_MATCHERS: &str = "job=\"$job\", instance=~\"$instance\"";

/// Renders the dashboard file.
pub fn dashboard() -> String {
    let mut panels = Layout::default();
    for (number, row) in ROWS.iter().enumerate() {
        if number > 0 {
            panels.row(row.title, false);
        }
        let (width, height) = if number == 0 { (WIDTH / 8, 4) } else { (WIDTH / 2, 8) };
        row.panels.iter().for_each(|panel| panels.add(curated(panel), width, height));
    }
    panels.row("Other metrics", true);
    let mut rest = Layout { y: panels.y, ..Layout::default() };
    rest.last_id = panels.last_id;
    let seen = curated_metrics();
    for metric in all().filter(|metric| !seen.contains(metric.name)) {
        rest.add(generic_panel(metric), WIDTH / 3, 6);
    }
    panels.panels.last_mut().expect("the row")["panels"] = rest.panels.into();
    let dashboard_json = json!({
        "title": "Quoris",
        "uid": "quoris",
        "description": "Generated from the metric definitions: see node/gateway/tests/monitoring/panels.rs.",
        "tags": ["quoris", "redis"],
        "schemaVersion": 39,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "10s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": variables() },
        "panels": panels.panels,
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

    fn row(&mut self, title: &str, collapsed: bool) {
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
    let of_labels = |name: &str, label: &str, query: &str| {
        json!({
            "type": "query",
            "name": name,
            "label": label,
            "datasource": source(),
            "query": { "query": query, "refId": name },
            "refresh": 2,
            "sort": 1,
        })
    };
    let job = of_labels("job", "Cluster", "label_values(quoris_voters, job)");
    let machines = "label_values(quoris_voters{job=\"$job\"}, instance)";
    let mut instance = of_labels("instance", "Host", machines);
    instance["multi"] = true.into();
    instance["includeAll"] = true.into();
    instance["allValue"] = ".*".into();
    instance["current"] = json!({ "text": ["All"], "value": ["$__all"] });
    let source = json!({ "type": "datasource", "name": "source", "label": "Prometheus", "query": "prometheus" });
    json!([source, job, instance])
}

fn source() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

fn curated(panel: &Panel) -> Value {
    let (kind, own, custom, options) = match panel.style {
        Style::Number(from, danger) => {
            let steps = [("green", None), ("yellow", Some(from)), ("red", Some(danger))];
            // The later of two equal steps counts.
            ("stat", json!({ "thresholds": thresholds(&steps) }), json!({}), stat())
        }
        Style::Status(good, bad) => {
            let steps = [("red", None), ("green", Some(1.0))];
            let own =
                json!({ "thresholds": thresholds(&steps), "mappings": value_mappings(good, bad) });
            ("stat", own, json!({}), stat())
        }
        Style::Plain => {
            ("stat", json!({ "thresholds": thresholds(&[("blue", None)]) }), json!({}), stat())
        }
        Style::TimeSeries => {
            let own = json!({ "min": 0, "color": { "mode": "palette-classic" } });
            ("timeseries", own, json!({ "fillOpacity": 10, "showPoints": "never" }), legend())
        }
        Style::Timeline(word) => {
            let steps = [("transparent", None), ("green", Some(1.0))];
            let own =
                json!({ "thresholds": thresholds(&steps), "mappings": value_mappings(word, " ") });
            let mut options =
                json!({ "mergeValues": true, "showValue": "never", "rowHeight": 0.8 });
            options["legend"] = place_legend(false);
            ("state-timeline", own, json!({ "fillOpacity": 80, "lineWidth": 0 }), options)
        }
    };
    let mut defaults = own;
    defaults["unit"] = panel.unit.into();
    defaults["custom"] = custom;
    if defaults.get("color").is_none() {
        defaults["color"] = json!({ "mode": "thresholds" });
    }
    json!({
        "type": kind,
        "title": panel.title,
        "description": panel.help,
        "datasource": source(),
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
        "datasource": source(),
        "targets": targets([(query, "__auto")]),
        "fieldConfig": { "defaults": { "unit": unit }, "overrides": [] },
        "options": legend(),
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
            "datasource": source(),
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

fn stat() -> Value {
    json!({
        "colorMode": "background",
        "graphMode": "none",
        "textMode": "value",
        "reduceOptions": { "calcs": ["lastNotNull"], "fields": "", "values": false },
    })
}

fn legend() -> Value {
    json!({
        "legend": place_legend(true),
        "tooltip": { "mode": "multi", "sort": "desc" },
    })
}

fn place_legend(is_shown: bool) -> Value {
    json!({ "showLegend": is_shown, "displayMode": "list", "placement": "bottom", "calcs": [] })
}
