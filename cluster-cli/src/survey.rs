//! Collects the status of all nodes of a cluster concurrently.
//!
//! The seed node is queried first; its view lists the other nodes.

use std::collections::BTreeMap;

use futures::future::join_all;
use quoris_survey::COMMANDS;
pub use quoris_survey::survey::*;
use tokio::time::{Duration, Instant, sleep};

use crate::{
    address::Address,
    endpoint::Endpoint,
    failure::Outcome,
    findings::{judge, worst},
    tls,
    view::Member,
    wire::Connection,
};

const CONFIRM_DELAY: Duration = Duration::from_millis(300);

/// Collects the status of the cluster that `seed` belongs to. Fails only if the seed cannot be
/// queried.
pub async fn take(seed: &Endpoint, password: Option<&str>) -> Outcome<Survey> {
    let first = report(seed, password).await?;
    let mut reports: BTreeMap<String, Result<Report, String>> = BTreeMap::new();
    let others: Vec<&Member> =
        first.view.members().filter(|member| member.id != first.id).collect();
    let asked = others.iter().map(async |member| report(&member.endpoint(), password).await);
    for (member, outcome) in others.iter().zip(join_all(asked).await) {
        reports.insert(member.id.clone(), outcome.map_err(|failure| failure.to_string()));
    }
    let id = first.id.clone();
    reports.insert(id.clone(), Ok(first));
    Ok(Survey::of(&id, reports))
}

/// Like [`collect`], but tries a second time if all nodes respond and the cluster is not healthy: a
/// leader transfer or a topology change in progress looks like a fault for a few milliseconds.
pub async fn take_confirmed(seed: &Endpoint, password: Option<&str>) -> Outcome<Survey> {
    let survey = take(seed, password).await?;
    if worst(&judge(&survey)).is_none() || survey.reports().count() < survey.answers.len() {
        return Ok(survey);
    }
    sleep(CONFIRM_DELAY).await;
    take(seed, password).await
}

/// Connects to one node and fetches its report.
pub async fn report(address: &Endpoint, password: Option<&str>) -> Outcome<Report> {
    ask(&mut Connection::open(address, password).await?, address).await
}

/// Fetches a report over an existing connection to `address`.
pub async fn ask(node: &mut Connection, address: &Address) -> Outcome<Report> {
    let (mut replies, mut asked) = (Vec::new(), Instant::now());
    let [facts @ .., health] = COMMANDS;
    for command in facts {
        asked = Instant::now();
        replies.push(node.call(command).await?);
    }
    replies.push(node.ask(health).await?);
    Ok(Report::read(&replies, address, tls::is_on(), asked)?)
}
