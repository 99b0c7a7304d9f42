//! `cluster-cli demo`: runs a local cluster until Ctrl-C.
//!
//! By default each node is a separate process with its own directory. With `--hosts` there is one
//! process per simulated machine, running one node of every shard. Each process has its own process
//! group, so Ctrl-C reaches only `cluster-cli`, which then shuts them down. A process that exits or
//! is killed is restarted after a delay that is long enough to observe the failover.

mod node;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use quoris_types::colocation::Scope;
use tempfile::TempDir;

use self::node::{Ports, Process};
use crate::{
    address::Address,
    args::Demo,
    connect::Connector,
    endpoint::Endpoint,
    error::{CliError, CliResult},
    membership::create::{Formed, form_cluster},
    slots::colocate,
    system::{ShutdownSignals, node_binary},
    terminal::{Progress, eprint_line, print_line},
};

const FORM_TIMEOUT: Duration = Duration::from_mins(1);
const BUS_PORT_OFFSET: u16 = 10_000;
/// The minimum offset of a process's dashboard port from its first node's port. It grows with the
/// node count. The standalone ports have twice the offset.
const ADMIN_PORT_OFFSET: u16 = 100;
/// The database in the printed URL. Cluster clients use database 0, which is spread over the shards.
const COLOCATED_DB: u16 = 1;

/// Runs the command until a signal ends it.
pub async fn run(args: &Demo, connector: &Connector) -> CliResult {
    let mut signals = ShutdownSignals::listen()?;
    let data_root = DataRoot::open(args.dir.as_deref())?;
    let program = node_binary(args.node_binary.as_deref())?;
    let addresses = free_addresses(args)?;
    let mut processes = Vec::new();
    for (number, nodes) in (1..).zip(addresses.chunks(nodes_per_process(args))) {
        let name = if args.hosts { format!("host-{number}") } else { nodes[0].port.to_string() };
        processes.push(Process::new(
            &program,
            nodes,
            other_ports(&nodes[0], args),
            args.bind_all,
            data_root.path(),
            &name,
        )?);
    }
    let result = tokio::select! {
        result = run_cluster(&mut processes, args, &addresses, connector) => result,
        () = signals.wait() => Ok(()),
    };
    eprint_line(format_args!("stopping {} nodes", addresses.len()));
    join_all(processes.iter_mut().map(|process| process.stop(data_root.shutdown_grace()))).await;
    result
}

/// Starts the processes, forms the cluster, and supervises the processes until all have exited.
async fn run_cluster(
    processes: &mut [Process],
    args: &Demo,
    addresses: &[Address],
    connector: &Connector,
) -> CliResult {
    let mut progress = Progress::new(false);
    progress.step(format!("starting {} nodes", addresses.len()));
    for process in processes.iter_mut() {
        process.start()?;
    }
    for process in processes.iter_mut() {
        process.wait_until_ready(connector).await?;
    }
    let replicas = usize::from(args.nodes_per_shard) - 1;
    let nodes: Vec<_> = addresses.iter().cloned().map(Endpoint::seed).collect();
    let formed = form_cluster(&nodes, replicas, connector, FORM_TIMEOUT, &mut progress).await?;
    let first = Endpoint::seed(addresses[0].clone());
    colocate::add_all(&first, connector, &[Scope::Database(COLOCATED_DB)], &mut progress).await?;
    progress.finish();
    print_instructions(args, addresses, formed);
    let mut supervisors: FuturesUnordered<_> =
        processes.iter_mut().map(Process::keep_alive).collect();
    while supervisors.next().await.is_some() {}
    Err(CliError::unfinished("all nodes have exited; see the logs listed above"))
}

fn print_instructions(args: &Demo, addresses: &[Address], formed: Formed) {
    let first = &addresses[0];
    let existing_note = if formed == Formed::Already { " (existing cluster)" } else { "" };
    let last = &addresses[addresses.len() - 1];
    let hosts = if args.hosts {
        format!(" of hosts {} to {}", first.host, last.host)
    } else {
        String::new()
    };
    print_line(format_args!(
        "{} shards of {} nodes are running on ports {}-{}{hosts}{existing_note}",
        args.shards, args.nodes_per_shard, first.port, last.port
    ));
    let node = printed_node(addresses, args);
    let Ports { admin, standalone } = other_ports(node, args);
    let host = &node.host;
    print_line(format_args!("  any Redis client: redis://{host}:{standalone}"));
    print_line(format_args!("  on one shard:     redis://{host}:{standalone}/{COLOCATED_DB}"));
    print_line(format_args!("  cluster clients: redis-cli -c -h {host} -p {}", node.port));
    print_line(format_args!("  dashboard: http://{host}:{admin}/"));
    // Use the invoked path, so that the line can be copied.
    let tool = std::env::args().next().unwrap_or_else(|| "cluster-cli".into());
    print_line(format_args!("  {tool} status {node}"));
    print_line("Press Ctrl-C to stop.");
}

/// Returns the first node of the last process. Leaders are assigned from the first process on, so
/// this node keeps serving when a user kills the leader of the first shard.
fn printed_node<'a>(addresses: &'a [Address], args: &Demo) -> &'a Address {
    &addresses[addresses.len() - nodes_per_process(args)]
}

fn nodes_per_process(args: &Demo) -> usize {
    if args.hosts { args.shards.into() } else { 1 }
}

/// Returns the other ports of the process whose first node is `first`.
fn other_ports(first: &Address, args: &Demo) -> Ports {
    let offset = ADMIN_PORT_OFFSET.max(host_layout(args).1);
    Ports { admin: first.port + offset, standalone: first.port + 2 * offset }
}

/// The parent of the nodes' data directories: `--dir`, or a temporary directory.
enum DataRoot {
    Persistent(PathBuf),
    Temporary(TempDir),
}

impl DataRoot {
    fn open(dir: Option<&Path>) -> CliResult<Self> {
        let to_error = |target: String, error: std::io::Error| {
            CliError::aborted(format!(
                "cannot create {target}: {error}; choose another directory with --dir"
            ))
        };
        let Some(dir) = dir else {
            let result = tempfile::Builder::new().prefix("quoris-demo-").tempdir();
            return result
                .map(Self::Temporary)
                .map_err(|error| to_error("a temporary directory".into(), error));
        };
        let result = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
        result.map(Self::Persistent).map_err(|error| to_error(dir.display().to_string(), error))
    }

    /// How long a node may take to shut down. With persistent data it may wait for a leadership
    /// transfer; with temporary data there is nothing to protect.
    fn shutdown_grace(&self) -> Duration {
        match self {
            Self::Persistent(_) => Duration::from_secs(15),
            Self::Temporary(_) => Duration::from_secs(1),
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Persistent(path) => path,
            Self::Temporary(dir) => dir.path(),
        }
    }
}

/// Returns the number of hosts and the number of nodes on each.
fn host_layout(args: &Demo) -> (u16, u16) {
    if args.hosts {
        (args.nodes_per_shard, args.shards)
    } else {
        (1, args.shards * args.nodes_per_shard)
    }
}

/// Returns the nodes' addresses, host by host, after checking that all needed ports are free.
fn free_addresses(args: &Demo) -> CliResult<Vec<Address>> {
    let (hosts, count) = host_layout(args);
    let last = args.port.checked_add(count - 1 + BUS_PORT_OFFSET);
    if last.is_none() || count > BUS_PORT_OFFSET {
        return Err(CliError::aborted(format!(
            "the bus ports of {count} nodes starting at port {} would exceed 65535; choose a \
             lower --port",
            args.port
        )));
    }
    let ports = args.port..args.port + count;
    let mut addresses = Vec::new();
    for host in (1..=hosts).map(|host| format!("127.0.0.{host}")) {
        let offsets =
            [0, BUS_PORT_OFFSET, ADMIN_PORT_OFFSET.max(count), 2 * ADMIN_PORT_OFFSET.max(count)];
        for port in offsets.iter().flat_map(|offset| ports.clone().map(move |port| port + offset)) {
            std::net::TcpListener::bind((host.as_str(), port)).map_err(|error| {
                CliError::aborted(format!(
                    "port {port} of {host} cannot be used ({error}); choose another --port"
                ))
            })?;
        }
        addresses.extend(ports.clone().map(|port| Address::new(&host, port)));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn printed_urls_belong_to_the_last_process() {
        let addresses: Vec<_> = (0..9).map(|port| Address::new("127.0.0.1", port)).collect();
        for (line, index) in [("demo", 8), ("demo --hosts", 6)] {
            let matches =
                Demo::augment_args(Command::new("demo")).get_matches_from(line.split(' '));
            let args = Demo::from_arg_matches(&matches).expect(line);
            assert_eq!(printed_node(&addresses, &args), &addresses[index], "{line}");
        }
    }
}
