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
mod import;
mod inspect;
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

use clap::Parser;
use quoris_diagnostics::{address, endpoint, findings, table, view};
use rustix::fs::Mode;

use crate::{
    args::{Cli, Command},
    backup::restore,
    error::CliResult,
    inspect::{check, ping, status, top},
    membership::{create, drain, failover},
    recovery::{recover, repair},
    settings::{config, rotate_secret},
    slots::{colocate, jobs, reshard},
    terminal::{man_pages, output::eprint_line},
};

fn main() -> ExitCode {
    let cli = Cli::parse();
    if !matches!(cli.command, Command::Man { .. }) {
        // Keep created files private: backups, repaired data directories and temporary dumps all
        // contain user data.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
    connect::connector::set_user(cli.user.as_deref());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to create the Tokio runtime");
    let result = connect::tls::init(&cli.tls).and_then(|()| runtime.block_on(run(&cli.command)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("cluster-cli: {error}"));
            ExitCode::from(error.code as u8)
        }
    }
}

async fn run(command: &Command) -> CliResult {
    match command {
        Command::Create(args) => create::run(args).await,
        Command::Status(args) => status::run(args).await,
        Command::Check(args) => check::check(args).await,
        Command::Doctor(args) => check::doctor(args).await,
        Command::Top(args) => top::run(args).await,
        Command::AddNode(args) => membership::add_node(args).await,
        Command::RemoveNode(args) => membership::remove_node(args).await,
        Command::ReplaceNode(args) => membership::replace_node(args).await,
        Command::AddShard(args) => membership::add_shard(args).await,
        Command::RemoveShard(args) => membership::remove_shard(args).await,
        Command::Reshard(args) => reshard::reshard(args).await,
        Command::Rebalance(args) => reshard::rebalance(args).await,
        Command::Colocate(args) => colocate::run(args).await,
        Command::Operate(args) => operate::run(args).await,
        Command::Jobs(args) => jobs::run(args).await,
        Command::Drain(args) => drain::run(args).await,
        Command::Config { command } => config::run(command).await,
        Command::RotateSecret(args) => rotate_secret::run(args).await,
        Command::Failover(args) => failover::run(args).await,
        Command::Backup(args) => backup::take::run(args).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Import(args) => import::import(args).await,
        Command::Export(args) => import::export(args).await,
        Command::Compare(args) => import::compare_command::run(args).await,
        Command::Recover(args) => recover::run(args).await,
        Command::Repair(args) => repair::run(args).await,
        Command::Log { command } => log::run(command).await,
        Command::Ping(args) => ping::run(&args.node, args.auth.password.as_deref()).await,
        Command::Demo(args) => demo::run(args).await,
        Command::Completions { shell } => {
            man_pages::print_completions(*shell);
            Ok(())
        }
        Command::Man { dir } => man_pages::generate(dir.as_deref()),
    }
}
