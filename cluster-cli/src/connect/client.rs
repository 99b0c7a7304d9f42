//! A cluster client that fails over between nodes.
//!
//! Each command goes to one node. If that node fails, the command is resent to the next known node,
//! so it must be idempotent. The client follows redirects and retries transient errors.

use std::time::Duration;

use quoris_resp::Reply;
use quoris_types::ReplyCode;
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    connect::{
        Connection, Connector,
        connection::{is_transient, reply_error},
        diagnostics::{self, ClusterStatus},
        retry,
    },
    endpoint::Endpoint,
    error::{CliResult, ErrorCode},
    view::View,
};

/// Long enough for an election in a shard or in the topology group.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// The reply timeout, which allows for commands that need consensus.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of the whole cluster.
#[derive(Debug)]
pub struct Client {
    connector: Connector,
    /// The known nodes, starting with the one that responded last.
    nodes: Vec<Endpoint>,
    connection: Option<Connection>,
}

impl Client {
    /// Connects to `seed`, which must be reachable, and discovers the other nodes from it.
    pub async fn open(seed: &Endpoint, connector: &Connector) -> CliResult<Self> {
        let mut connection = Connection::open(seed, connector).await?;
        let view = connection.view().await?;
        let connector = connector.clone();
        let mut client =
            Self { connector, nodes: vec![seed.clone()], connection: Some(connection) };
        client.learn_nodes(&view);
        Ok(client)
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Collects the status of all nodes, starting from the first known node that responds.
    pub async fn cluster_status(&mut self) -> CliResult<ClusterStatus> {
        let mut last_error = None;
        for index in 0..self.nodes.len() {
            match diagnostics::collect(&self.nodes[index], self.connector()).await {
                Ok(status) => {
                    if index > 0 {
                        self.nodes[..=index].rotate_right(1);
                        self.connection = None;
                    }
                    self.learn_nodes(&status.view);
                    return Ok(status);
                }
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.expect("at least one node is known"))
    }

    /// Returns the topology as the current node sees it.
    pub async fn view(&mut self) -> CliResult<View> {
        let reply = self.call(&["CLUSTER", "SHARDS"]).await?;
        self.connection.as_ref().expect("the call has just used this connection").parse_view(&reply)
    }

    /// Sends a command, following redirects and retrying on other nodes until the retry timeout.
    pub async fn call(&mut self, command: &[&str]) -> CliResult<Reply> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut unreachable_count = 0;
        let mut backoff = retry::backoff();
        loop {
            let error = match self.send(command).await {
                Ok(Reply::Error(text)) => {
                    let error = reply_error(&self.nodes[0], command, &text);
                    match parse_redirect(&text) {
                        Some(target) => self.follow_redirect(&target).await,
                        None if error.has_code(ReplyCode::NodeRemoved)
                            || error.is_from_busy_node() =>
                        {
                            self.rotate_node()
                        }
                        None if is_transient(&text) => {}
                        None => return Err(error),
                    }
                    error
                }
                Ok(reply) => return Ok(reply),
                Err(error) if error.code == ErrorCode::Unreachable || error.is_from_busy_node() => {
                    self.rotate_node();
                    unreachable_count += 1;
                    if unreachable_count < self.nodes.len() {
                        continue;
                    }
                    error
                }
                Err(error) => return Err(error),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn send(&mut self, command: &[&str]) -> CliResult<Reply> {
        let mut connection = if let Some(connection) = self.connection.take() {
            connection
        } else {
            let node = Connection::open(&self.nodes[0], self.connector()).await?;
            node.with_timeout(COMMAND_TIMEOUT)
        };
        let reply = connection.call_raw(command).await?;
        self.connection = Some(connection);
        Ok(reply)
    }

    /// Stops using a node that is being removed, because a node cannot be asked to forget itself.
    pub fn exclude_node(&mut self, node: &Address) {
        if self.nodes.len() > 1 {
            self.nodes.retain(|known| known.address() != node);
            self.connection = None;
        }
    }

    pub fn is_connected_to(&self, id: &str) -> bool {
        self.connection.as_ref().is_some_and(|it| it.identity().node == id)
    }

    /// Switches to the next known node.
    pub fn rotate_node(&mut self) {
        self.nodes.rotate_left(1);
        self.connection = None;
    }

    /// Adds the members of `view` to the known nodes.
    fn learn_nodes(&mut self, view: &View) {
        for member in view.members() {
            // A replacement may have taken over the address of an earlier member.
            match self.nodes.iter_mut().find(|known| *known.address() == member.address) {
                Some(known) => *known = member.endpoint(),
                None => self.nodes.push(member.endpoint()),
            }
        }
    }

    /// A redirect carries no node ID, so its target is looked up in the view of the node that sent
    /// it.
    async fn follow_redirect(&mut self, target: &Address) {
        if let Some(mut connection) = self.connection.take()
            && let Ok(view) = connection.view().await
        {
            self.learn_nodes(&view);
        }
        if let Some(index) = self.nodes.iter().position(|known| known.address() == target) {
            self.nodes[..=index].rotate_right(1);
        }
    }
}

/// Parses the target of a redirect such as `MOVED 0 10.0.0.1:7000` or `REDIRECT 10.0.0.1:7000`.
fn parse_redirect(error: &str) -> Option<Address> {
    let mut tokens = error.split_whitespace();
    matches!(tokens.next(), Some("MOVED" | "ASK" | "REDIRECT"))
        .then(|| tokens.last()?.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_target_is_parsed() {
        let expected = Some(Address::new("10.0.0.1", 7000));
        assert_eq!(parse_redirect("MOVED 0 10.0.0.1:7000"), expected);
        assert_eq!(parse_redirect("REDIRECT 10.0.0.1:7000"), expected);
        for text in ["", "MOVED", "MOVED 3", "ERR no 10.0.0.1:7000"] {
            assert_eq!(parse_redirect(text), None, "{text}");
        }
    }
}
