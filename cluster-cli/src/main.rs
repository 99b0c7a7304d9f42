//! `cluster-cli`: creates and administers Quoris clusters.
//!
//! It is an ordinary RESP client and uses only commands that any client can send. Only `repair` and
//! the subcommands that work on log segments access a node's files. It depends on the topology,
//! configuration and protocol crates, but not on the engine.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod args;
mod backup;
mod connect;
mod demo;
mod error;
mod feeds;
mod import;
mod indexes;
mod inspect;
mod kubernetes;
mod log;
mod membership;
mod operate;
mod recovery;
mod settings;
mod slots;
mod system;
mod terminal;
mod writer;

use std::process::ExitCode;

use futures::future::try_join_all;
use quoris_diagnostics::{address, endpoint, findings, table, view};
use rustix::fs::Mode;

use crate::{
    args::{Cli, Command, DEFAULT_NODE, NodeRole, UpgradeCommand},
    backup::restore,
    connect::{
        Connector,
        discovery::{check_same_cluster, find_cluster_port},
    },
    error::{CliResult, ErrorCode},
    inspect::{check, ping, status, top},
    membership::{create, drain, failover},
    recovery::{recover, repair},
    settings::{config, rotate_secret, upgrade},
    slots::{colocate, jobs, reshard},
    terminal::{eprint_line, man_pages},
};

fn main() -> ExitCode {
    let mut cli = Cli::from_process();
    if !matches!(cli.command, Command::Man { .. }) {
        // Keep created files private: backups, repaired data directories and temporary dumps all
        // contain user data.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to create the Tokio runtime");
    match runtime.block_on(run(&mut cli)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let is_default_unreachable = cli.uses_default_node
                && error.code == ErrorCode::Unreachable
                && error.to_string().contains(DEFAULT_NODE);
            let hint = if is_default_unreachable {
                " (this is the default address; select another with --node or QUORIS_NODE)"
            } else {
                ""
            };
            eprint_line(format_args!("cluster-cli: {error}{hint}"));
            ExitCode::from(error.code as u8)
        }
    }
}

async fn run(cli: &mut Cli) -> CliResult {
    let connector = &Connector::new(cli)?;
    if let Some((role, nodes)) = cli.command.nodes_mut() {
        try_join_all(nodes.iter_mut().map(|node| find_cluster_port(node, role, connector))).await?;
        if let Some(seed) = &mut cli.seed {
            find_cluster_port(seed, NodeRole::Seed, connector).await?;
            check_same_cluster(seed, nodes, connector).await?;
        }
    }
    let new_nodes = cli.command.new_nodes_mut().iter_mut();
    try_join_all(new_nodes.map(|node| find_cluster_port(node, NodeRole::Target, connector)))
        .await?;
    match &cli.command {
        Command::Create(args) => create::run(args, connector).await,
        Command::Status(args) => status::run(args, connector).await,
        Command::Check(args) => check::check(args, connector).await,
        Command::Doctor(args) => check::doctor(args, connector).await,
        Command::Top(args) => top::run(args, connector).await,
        Command::AddNode(args) => membership::add_node(args, connector).await,
        Command::RemoveNode(args) => membership::remove_node(args, connector).await,
        Command::ReplaceNode(args) => membership::replace_node(args, connector).await,
        Command::AddShard(args) => membership::add_shard(args, connector).await,
        Command::RemoveShard(args) => membership::remove_shard(args, connector).await,
        Command::Reshard(args) => reshard::reshard(args, connector).await,
        Command::Rebalance(args) => reshard::rebalance(args, connector).await,
        Command::Colocate(args) => colocate::run(args, connector).await,
        Command::Feed { command } => feeds::run(command, connector).await,
        Command::Operate(args) => operate::run(args, connector).await,
        Command::Kubernetes { command } => kubernetes::run(command, connector).await,
        Command::Jobs(args) => jobs::run(args, connector).await,
        Command::Drain(args) => drain::run(args, connector).await,
        Command::Config { command } => config::run(command, connector).await,
        Command::RotateSecret(args) => rotate_secret::run(args, connector).await,
        Command::Upgrade { command: UpgradeCommand::Finalize(args) } => {
            upgrade::finalize(args, connector).await
        }
        Command::Failover(args) => failover::run(args, connector).await,
        Command::Backup(args) => backup::take::run(args, connector).await,
        Command::Restore(args) => restore::run(args, connector).await,
        Command::Import(args) => import::import(args, connector).await,
        Command::Export(args) => import::export(args, connector).await,
        Command::Compare(args) => import::compare_command::run(args, connector).await,
        Command::Recover(args) => recover::run(args, None, connector).await,
        Command::Site { command } => membership::sites::run(command, connector).await,
        Command::Repair(args) => repair::run(args, connector).await,
        Command::Log { command } => log::run(command, connector).await,
        Command::Ping(args) => ping::run(&args.node, connector).await,
        Command::Demo(args) => demo::run(args, &connector.without_credentials()).await,
        Command::Completions { shell } => {
            man_pages::print_completions(*shell);
            Ok(())
        }
        Command::Man { dir } => man_pages::generate(dir.as_deref()),
    }
}
