//! Asks every node of a cluster, at the same time, what it is and what it sees.
//!
//! The node named by the user is asked first; its view says whom else to ask.

use std::collections::BTreeMap;

use futures::future::join_all;
use quoris_survey::COMMANDS;
pub use quoris_survey::survey::*;
use tokio::time::Instant;

use crate::{
    address::Address, endpoint::Endpoint, failure::Outcome, tls, view::Member, wire::Connection,
};

/// Asks the cluster that `seed` belongs to.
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

/// Asks one node.
pub async fn report(address: &Endpoint, password: Option<&str>) -> Outcome<Report> {
    ask(&mut Connection::open(address, password).await?, address).await
}

/// Asks the node at the other end of a connection, which is at `address`.
pub async fn ask(node: &mut Connection, address: &Address) -> Outcome<Report> {
    let (mut replies, mut asked) = (Vec::new(), Instant::now());
    for command in COMMANDS {
        asked = Instant::now();
        replies.push(node.call(command).await?);
    }
    Ok(Report::read(&replies, address, tls::is_on(), asked)?)
}
