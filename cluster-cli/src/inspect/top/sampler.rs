//! Samples one node periodically over one connection, until the receiver is dropped. An
//! unresponsive node delays only its own task.

use std::time::Duration;

use quoris_resp::Reply;
use quoris_types::{
    Slot,
    latency::{Histogram, Latencies, Stage},
};
use tokio::{
    sync::mpsc::Sender,
    time::{MissedTickBehavior, interval},
};

use crate::{
    address::Address,
    connect::{
        Connection, Connector,
        diagnostics::{NodeReport, ReportError, parse_info, query_report},
    },
    endpoint::Endpoint,
    error::CliResult,
    slots::reshard::measure,
};

/// Fetches the candidates for hot slots: those with the most CPU time since the node started.
const HOT_SLOTS_COMMAND: [&str; 7] =
    ["CLUSTER", "SLOT-STATS", "ORDERBY", "CPU-USEC", "LIMIT", "100", "DESC"];

/// One node's statistics at one point in time.
#[derive(Clone, Debug)]
pub struct Sample {
    pub report: NodeReport,
    /// Cumulative since the node started.
    pub latencies: Latencies,
    /// The cumulative CPU time per slot in microseconds, if the node collects it.
    pub slot_cpu_usec: Option<Vec<(Slot, u64)>>,
}

/// A node's address with its sample or the error.
pub type SampleResult = (Address, Result<Sample, ReportError>);

/// Sends one sample per interval to `sender`.
pub async fn sample_loop(
    address: Endpoint,
    connector: Connector,
    period: Duration,
    sender: Sender<SampleResult>,
) {
    let mut ticker = interval(period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut connection, mut has_slot_stats) = (None, true);
    loop {
        ticker.tick().await;
        let sample = take_sample(&mut connection, &address, &connector, has_slot_stats).await;
        // Each refusal would count as an error in the node's statistics.
        has_slot_stats = sample.as_ref().map_or(true, |it| it.slot_cpu_usec.is_some());
        let sample = sample.map_err(|error| {
            connection = None;
            error.into()
        });
        if sender.send((address.address().clone(), sample)).await.is_err() {
            return;
        }
    }
}

async fn take_sample(
    connection: &mut Option<Connection>,
    address: &Endpoint,
    connector: &Connector,
    has_slot_stats: bool,
) -> CliResult<Sample> {
    let node = match connection {
        Some(node) => node,
        None => connection.insert(Connection::open(address, connector).await?),
    };
    let report = query_report(node, address).await?;
    let latencies = parse_latencies(&node.call(&["INFO", "latency"]).await?);
    let slot_stats =
        if has_slot_stats { Some(node.call_raw(&HOT_SLOTS_COMMAND).await?) } else { None };
    let slot_stats = slot_stats.filter(|reply| reply.as_error().is_none());
    let slot_cpu_usec = slot_stats.and_then(|reply| measure::parse_slot_stats(&reply, "cpu-usec"));
    Ok(Sample { report, latencies, slot_cpu_usec })
}

fn parse_latencies(reply: &Reply) -> Latencies {
    let (fields, mut latencies) = (parse_info(reply), Latencies::default());
    for stage in Stage::all() {
        let text = fields.get(&format!("{}{}", Latencies::FIELD_PREFIX, stage.name()));
        latencies[stage] = text.and_then(|text| Histogram::parse(text)).unwrap_or_default();
    }
    latencies
}
