//! `cluster-cli demo`: a cluster on this machine until Ctrl-C.
//!
//! Every node is a process of its own with its own directory, or with `--hosts`
//! there is a process for each machine that a deployment would have, with a node
//! of every shard. Each is started in its own process group so that Ctrl-C
//! reaches only this program, which then stops them in order. One that ends by itself (or by `kill -9`, which is
//! what a demo is for) is started again after a while, long enough to watch the
//! others go on without it.

mod node;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tempfile::TempDir;

use self::node::Process;
use crate::{
    address::Address,
    args::Demo,
    create::{Formed, form},
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    output::{say, tell},
    program::node_program,
    progress::Progress,
    stop::Stop,
};

const FORM_WITHIN: Duration = Duration::from_mins(1);
const BUS_PORT_OFFSET: u16 = 10_000;
/// The dashboard of a process is so far above its first node, or further if there are more nodes.
const ADMIN_PORT_OFFSET: u16 = 100;

/// Runs the command until a signal ends it.
pub async fn run(args: &Demo) -> Outcome {
    let mut stop = Stop::listen()?;
    let home = Home::open(args.dir.as_deref())?;
    let program = node_program(args.node_binary.as_deref())?;
    let addresses = addresses(args)?;
    let mut processes = Vec::new();
    let nodes_per_process = if args.hosts { layout(args).1 } else { 1 };
    for (number, nodes) in (1..).zip(addresses.chunks(nodes_per_process.into())) {
        let name = if args.hosts { format!("host-{number}") } else { nodes[0].port.to_string() };
        processes.push(Process::new(
            &program,
            nodes,
            admin_port(&nodes[0], args),
            home.path(),
            &name,
        )?);
    }
    let outcome = tokio::select! {
        outcome = serve(&mut processes, args, &addresses) => outcome,
        () = stop.wait() => Ok(()),
    };
    tell(format_args!("stopping {} nodes", addresses.len()));
    join_all(processes.iter_mut().map(|process| process.stop(home.grace()))).await;
    outcome
}

async fn serve(processes: &mut [Process], args: &Demo, addresses: &[Address]) -> Outcome {
    let mut progress = Progress::new(false);
    progress.step(format!("starting {} nodes", addresses.len()));
    for process in processes.iter_mut() {
        process.start()?;
    }
    for process in processes.iter_mut() {
        process.wait_until_it_answers().await?;
    }
    let replicas = usize::from(args.nodes_per_shard) - 1;
    let nodes: Vec<_> = addresses.iter().cloned().map(Endpoint::seed).collect();
    let formed = form(&nodes, replicas, None, FORM_WITHIN, &mut progress).await?;
    progress.finish();
    introduce(args, addresses, formed);
    let mut watched: FuturesUnordered<_> = processes.iter_mut().map(Process::keep_alive).collect();
    while watched.next().await.is_some() {}
    Err(Failure::unfinished("every node has ended; see the logs named above"))
}

fn introduce(args: &Demo, addresses: &[Address], formed: Formed) {
    let first = &addresses[0];
    let again = if formed == Formed::Already { " again" } else { "" };
    let last = &addresses[addresses.len() - 1];
    let hosts =
        if args.hosts { format!(" of {} to {}", first.host, last.host) } else { String::new() };
    say(format_args!(
        "{} shards of {} nodes run{again} on ports {}-{}{hosts}",
        args.shards, args.nodes_per_shard, first.port, last.port
    ));
    let dashboard = Address::new(&first.host, admin_port(first, args));
    say(format_args!("  http://{dashboard}/ shows them"));
    say(format_args!("  redis-cli -c -p {}", first.port));
    // As it was called, so that the line can be copied.
    let tool = std::env::args().next().unwrap_or_else(|| "cluster-cli".into());
    say(format_args!("  {tool} status {first}"));
    say("Ctrl-C stops them.");
}

/// Where the process whose first node is this one shows its dashboard.
fn admin_port(first: &Address, args: &Demo) -> u16 {
    first.port + ADMIN_PORT_OFFSET.max(layout(args).1)
}

/// Where the nodes live: the directory that was asked for, or one that goes
/// away with the demo.
enum Home {
    Kept(PathBuf),
    Passing(TempDir),
}

impl Home {
    fn open(dir: Option<&Path>) -> Outcome<Self> {
        let refused = |what: String, error: std::io::Error| {
            Failure::refused(format!("cannot make {what}: {error}; name another with --dir"))
        };
        let Some(dir) = dir else {
            let made = tempfile::Builder::new().prefix("quoris-demo-").tempdir();
            return made
                .map(Self::Passing)
                .map_err(|error| refused("a temporary directory".into(), error));
        };
        let made = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
        made.map(Self::Kept).map_err(|error| refused(dir.display().to_string(), error))
    }

    /// How long a node may take to stop. One whose data is kept may look for a
    /// new leader until it gives up; the others have nothing left to lose.
    fn grace(&self) -> Duration {
        match self {
            Self::Kept(_) => Duration::from_secs(15),
            Self::Passing(_) => Duration::from_secs(1),
        }
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Passing(dir) => dir.path(),
        }
    }
}

/// How many hosts there are, and how many nodes run on each.
fn layout(args: &Demo) -> (u16, u16) {
    if args.hosts {
        (args.nodes_per_shard, args.shards)
    } else {
        (1, args.shards * args.nodes_per_shard)
    }
}

/// The nodes' addresses host by host, once every port they need is known to be free.
fn addresses(args: &Demo) -> Outcome<Vec<Address>> {
    let (hosts, count) = layout(args);
    let last = args.port.checked_add(count - 1 + BUS_PORT_OFFSET);
    if last.is_none() || count > BUS_PORT_OFFSET {
        return Err(Failure::refused(format!(
            "{count} nodes from port {} on do not fit below 65536 with their buses 10000 above; \
             choose a lower --port",
            args.port
        )));
    }
    let ports = args.port..args.port + count;
    let mut addresses = Vec::new();
    for host in (1..=hosts).map(|host| format!("127.0.0.{host}")) {
        let offsets = [0, BUS_PORT_OFFSET, ADMIN_PORT_OFFSET.max(count)];
        for port in offsets.iter().flat_map(|offset| ports.clone().map(move |port| port + offset)) {
            std::net::TcpListener::bind((host.as_str(), port)).map_err(|error| {
                Failure::refused(format!(
                    "port {port} of {host} cannot be used ({error}); choose another --port"
                ))
            })?;
        }
        addresses.extend(ports.clone().map(|port| Address::new(&host, port)));
    }
    Ok(addresses)
}
