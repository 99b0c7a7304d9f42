//! Asks one node again and again, over one connection, for as long as somebody
//! listens. A node that is silent delays nobody but itself.

use std::time::Duration;

use quoris_resp::Reply;
use tokio::{
    sync::mpsc::Sender,
    time::{MissedTickBehavior, interval},
};

use super::latency::Histogram;
use crate::{
    address::Address,
    endpoint::Endpoint,
    failure::Outcome,
    reshard::measure,
    survey::{Report, ask},
    wire::Connection,
};

/// Hot slots are among those that have cost most since the node's start.
const HOTTEST: [&str; 7] = ["CLUSTER", "SLOT-STATS", "ORDERBY", "CPU-USEC", "LIMIT", "100", "DESC"];

/// What a node has told at one time.
#[derive(Clone, Debug)]
pub struct Sample {
    /// About itself.
    pub report: Report,
    /// How long commands have taken since its start.
    pub latency: Histogram,
    /// Microseconds that slots have cost since its start, if it counts them.
    pub slots: Option<Vec<(u16, u64)>>,
}

/// Where a sample comes from, and the sample, or why there is none.
pub type Told = (Address, Result<Sample, String>);

/// Sends a sample in every period.
pub async fn observe(
    address: Endpoint,
    password: Option<String>,
    every: Duration,
    out: Sender<Told>,
) {
    let mut periods = interval(every);
    periods.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut connection = None;
    loop {
        periods.tick().await;
        let sample = take(&mut connection, &address, password.as_deref()).await;
        let sample = sample.map_err(|failure| {
            connection = None;
            failure.to_string()
        });
        if out.send((address.address().clone(), sample)).await.is_err() {
            return;
        }
    }
}

async fn take(
    connection: &mut Option<Connection>,
    address: &Endpoint,
    password: Option<&str>,
) -> Outcome<Sample> {
    let node = match connection {
        Some(node) => node,
        None => connection.insert(Connection::open(address, password).await?),
    };
    let report = ask(node, address).await?;
    let latency = Histogram::read(&node.ask(&["LATENCY", "HISTOGRAM"]).await?);
    let slots = match node.ask(&HOTTEST).await? {
        Reply::Error(_) => None,
        reply => measure::read(&reply, "cpu-usec"),
    };
    Ok(Sample { report, latency, slots })
}
