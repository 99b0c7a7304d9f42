//! Generates the Prometheus alert rules and the Grafana dashboard in `deploy/monitoring/` from the
//! metric definitions, and checks that the checked-in files match.
//!
//! [`alerts`] defines the rules and [`panels`] the main dashboard panels. Both use Prometheus
//! series names, and an undefined name fails the tests.

mod alerts;
mod grafana;
mod panels;
mod query;

use std::path::Path;

/// `UPDATE_GOLDENFILES=1 cargo test -p quoris-commands monitoring::` brings the files up to
/// date.
fn check_up_to_date(name: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy/monitoring").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, generated).expect("the file can be written");
    }
    let checked_in = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        checked_in == generated,
        "deploy/monitoring/{name} is out of date: set UPDATE_GOLDENFILES=1"
    );
}

#[test]
fn the_alert_rules_are_up_to_date() {
    check_up_to_date("alerts.yaml", &alerts::rules());
}

#[test]
fn the_dashboard_is_up_to_date() {
    check_up_to_date("dashboard.json", &grafana::dashboard());
}
