//! `cluster-cli ping`: checks that one node responds. Intended for health checks in containers that
//! have no other client.

use crate::{
    address::Address,
    connect::connection::Connection,
    error::{CliError, CliResult},
    terminal::output::print_line,
};

pub async fn run(node: &Address, password: Option<&str>) -> CliResult {
    let reply = Connection::ping(node, password).await?;
    if reply.as_str() != Some("PONG") {
        return Err(CliError::unreachable(format!("{node} replied {reply:?} instead of PONG")));
    }
    print_line("PONG");
    Ok(())
}
