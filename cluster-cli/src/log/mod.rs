//! `cluster-cli log`: inspects the cluster's event logs and a shard's AOF segments.

mod events;
mod merge;
mod read;

use crate::{args::LogCommand, backup::prune, connect::Connector, error::CliResult};

pub async fn run(command: &LogCommand, connector: &Connector) -> CliResult {
    match command {
        LogCommand::Events(args) => events::run(args, connector).await,
        LogCommand::Print(args) => read::print(args),
        LogCommand::Verify(args) => read::verify(args),
        LogCommand::Prune(args) => prune::run(args),
        LogCommand::Follow(args) => read::follow(args).await,
    }
}
