//! `cluster-cli ping`: checks that one node responds. Intended for health checks in containers that
//! have no other client.

use crate::{
    address::Address,
    connect::{Connection, Connector},
    error::{CliError, CliResult},
    terminal::print_line,
};

pub async fn run(node: &Address, connector: &Connector) -> CliResult {
    let reply = Connection::ping(node, connector).await?;
    if reply.as_str() != Some("PONG") {
        return Err(CliError::unreachable(format!("{node} replied {reply:?} instead of PONG")));
    }
    print_line("PONG");
    Ok(())
}
