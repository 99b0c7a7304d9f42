//! `cluster-cli ping`: checks that one node responds. Intended for health checks in containers that
//! have no other client.

use crate::{
    address::Address,
    failure::{Failure, Outcome},
    output::say,
    wire::Connection,
};

pub async fn run(node: &Address, password: Option<&str>) -> Outcome {
    let reply = Connection::ping(node, password).await?;
    if reply.as_str() != Some("PONG") {
        return Err(Failure::unreachable(format!("{node} replied {reply:?} instead of PONG")));
    }
    say("PONG");
    Ok(())
}
