//! `cluster-cli log events`: merges and prints the event logs of all nodes.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;

use super::merge::{Event, EventMerger};
use crate::{
    args::Events,
    connect::{Connection, Connector, ReplyExt, diagnostics::now_ms},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    terminal::{eprint_line, try_print_line},
};

/// The poll interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of events shown without `--since`.
const DEFAULT_COUNT: usize = 100;

/// Prints the events, oldest first. With `--follow`, keeps polling for new ones.
pub async fn run(args: &Events, connector: &Connector) -> CliResult {
    let mut seed = Connection::open(&args.node, connector).await?;
    let since_ms = match args.since {
        Some(since) => Some(since.unix_ms(now_ms(&mut seed).await?)),
        None => None,
    };
    let mut reader = ClusterReader { connector, since_ms, by_endpoint: BTreeMap::new() };
    reader.add_members(&mut seed).await?;
    let mut merger = EventMerger::default();
    let mut events = merger.merge(reader.fetch_events().await);
    if reader.by_endpoint.values().all(|node| node.is_unreachable) {
        return Err(CliError::unreachable("cannot read the events of any node"));
    }
    if since_ms.is_none() {
        let excess = events.len().saturating_sub(DEFAULT_COUNT);
        events.drain(..excess);
    }
    loop {
        for event in &events {
            let line = if args.json { event.to_json().to_string() } else { event.to_line() };
            if try_print_line(line).is_err() {
                return Ok(());
            }
        }
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        reader.refresh_members().await;
        events = merger.merge(reader.fetch_events().await);
    }
}

/// Reads the event logs of all nodes of the cluster.
struct ClusterReader<'a> {
    connector: &'a Connector,
    since_ms: Option<u64>,
    by_endpoint: BTreeMap<Endpoint, NodeReader>,
}

/// The connection to one node, and the read position in its event log.
#[derive(Default)]
struct NodeReader {
    connection: Option<Connection>,
    /// The ID of the last event received: Unix milliseconds and sequence number.
    last_event_id: Option<(u64, u64)>,
    /// The last request failed, and that has been reported.
    is_unreachable: bool,
}

impl ClusterReader<'_> {
    /// Adds the members of this node's view.
    async fn add_members(&mut self, node: &mut Connection) -> CliResult {
        for member in node.view().await?.members() {
            // Replaces the key as well: the address may belong to a new member.
            let known = self.by_endpoint.remove(&member.endpoint()).unwrap_or_default();
            self.by_endpoint.insert(member.endpoint(), known);
        }
        Ok(())
    }

    /// Adds the nodes that have joined since the last poll.
    async fn refresh_members(&mut self) {
        let known = self.by_endpoint.iter_mut().find(|(_, node)| node.connection.is_some());
        let known =
            known.and_then(|(address, node)| Some((address.clone(), node.connection.take()?)));
        if let Some((address, mut connection)) = known
            && self.add_members(&mut connection).await.is_ok()
        {
            self.by_endpoint.entry(address).or_default().connection = Some(connection);
        }
    }

    /// Fetches new events from all nodes. An unreachable node is reported once, on standard error.
    async fn fetch_events(&mut self) -> Vec<Event> {
        let (connector, since_ms) = (self.connector, self.since_ms);
        let requests = self.by_endpoint.iter_mut().map(async |(address, node)| {
            let result = node.fetch_events(address, connector, since_ms).await;
            if let Err(error) = &result
                && !node.is_unreachable
            {
                eprint_line(format_args!("cluster-cli: skipping the events of {address}: {error}"));
            }
            node.is_unreachable = result.is_err();
            result.unwrap_or_default()
        });
        join_all(requests).await.concat()
    }
}

impl NodeReader {
    async fn fetch_events(
        &mut self,
        address: &Endpoint,
        connector: &Connector,
        since_ms: Option<u64>,
    ) -> CliResult<Vec<Event>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(address, connector).await?,
        };
        let since = self.last_event_id.map(|(ms, _)| ms).or(since_ms).map(|ms| ms.to_string());
        let command = ["CLUSTER", "EVENTS", "SINCE", since.as_deref().unwrap_or_default()];
        let command = if since.is_some() { &command[..] } else { &command[..2] };
        let reply = connection.call(command).await?;
        self.connection = Some(connection);
        let events = reply.items().iter().map(|event| Event::parse(event, address));
        let mut events = events.collect::<Option<Vec<_>>>().ok_or_else(|| {
            CliError::aborted(
                "cannot parse the reply to CLUSTER EVENTS; check that the node runs the same \
             release",
            )
        })?;
        events.retain(|event| Some(event.id) > self.last_event_id);
        self.last_event_id = events.iter().map(|event| event.id).max().max(self.last_event_id);
        Ok(events)
    }
}
