//! Client workloads that run during fault injection. The seed selects a few for each run.

pub mod acl;
mod across_shards;
pub mod append;
pub mod bank;
pub mod cache;
pub(crate) mod census;
pub mod commands;
pub mod consumer_group;
pub mod deletion;
mod exactly_once;
mod expiry;
pub(crate) mod feed;
mod lease;
pub mod lock;
pub mod multi;
pub mod pubsub;
pub mod queue;
pub mod register;
pub mod relay;
pub mod script;
pub(crate) mod search;
mod settings;

use std::cell::Cell;
use std::rc::Rc;

use clap::ValueEnum;
use quoris_resp::Reply;

pub(crate) use self::exactly_once::{group_database, group_prefix};
use crate::client::{Client, Outcome};
use crate::history::{Completion, History, Invocation, PendingOperation};
use crate::machine::Machine;
use crate::nodes::SeedNodes;
use crate::profile::Eviction;
use crate::random::Random;

/// A pattern of client operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Reads and writes of single keys.
    Registers,
    /// Appends to lists.
    Appends,
    /// Appends to two lists in one transaction.
    Transactions,
    /// Optimistic transfers between accounts.
    Bank,
    /// Locks with a TTL and fencing tokens.
    Locks,
    /// Queues with blocking pops.
    Queues,
    /// Blocking moves along a chain of lists.
    #[value(name = "list-moves")]
    Relays,
    /// A stream consumer group with claims.
    Groups,
    /// Appends to two lists in one Lua script.
    Scripts,
    /// Reads and writes of keys with a TTL.
    Expiry,
    /// Large values that may be evicted.
    Cache,
    /// Transactions, scripts, functions and follower reads on all data types.
    Commands,
    /// Changes of ACL users, and scripts that run as these users.
    Acl,
    /// Messages between the subscribers and publishers of different nodes.
    PubSub,
    /// Keys that are written once and then deleted.
    Deletions,
    /// Readers that stay with each node while a writer follows the leader.
    Leases,
    /// Pipelines of clients that stay with one gateway and never retry.
    ExactlyOnce,
    /// `CONFIG SET` through the standalone port of any node.
    Settings,
    /// `KEYS` and `FLUSHDB` through the standalone port.
    Census,
    /// Searches through every node, for documents that change and expire.
    Search,
    /// Changes of lists, and the replay of their change feed.
    Feeds,
}

impl Workload {
    /// Picks up to `count` distinct workloads among those that `is_supported` accepts.
    pub fn pick_random(
        rng: &mut Random,
        count: usize,
        is_supported: impl Fn(Workload) -> bool,
    ) -> Vec<Workload> {
        let mut remaining = Workload::value_variants().to_vec();
        remaining.retain(|workload| is_supported(*workload));
        while remaining.len() > count {
            remaining.remove(rng.below(remaining.len() as u64) as usize);
        }
        remaining
    }

    /// Runs one client until `context.stop` is set.
    pub async fn run(self, mut context: Context) {
        match self {
            Workload::Registers => register::run(&mut context).await,
            Workload::Appends => append::run(&mut context).await,
            Workload::Transactions => multi::run(&mut context).await,
            Workload::Bank => bank::run(&mut context).await,
            Workload::Locks => lock::run(&mut context).await,
            Workload::Queues => queue::run(&mut context).await,
            Workload::Relays => relay::run(&mut context).await,
            Workload::Groups => consumer_group::run(&mut context).await,
            Workload::Scripts => script::run(&mut context).await,
            Workload::Expiry => expiry::run(&mut context).await,
            Workload::Cache => cache::run(&mut context).await,
            Workload::Commands => commands::run(&mut context).await,
            Workload::Acl => acl::run(&mut context).await,
            Workload::Settings => settings::run(&mut context).await,
            Workload::PubSub => pubsub::run(&mut context).await,
            Workload::Deletions => deletion::run(&mut context).await,
            Workload::ExactlyOnce => exactly_once::run(&mut context).await,
            Workload::Leases => lease::run(&mut context).await,
            Workload::Census => census::run(&mut context).await,
            Workload::Search => search::run(&mut context).await,
            Workload::Feeds => feed::run(&mut context).await,
        }
        context.running.set(context.running.get() - 1);
    }

    /// Drains queues and performs the final reads, after all faults are healed.
    pub async fn run_final_reads(self, mut context: Context) {
        match self {
            Workload::Registers
            | Workload::Locks
            | Workload::Expiry
            | Workload::Cache
            | Workload::Deletions
            | Workload::ExactlyOnce
            | Workload::Census
            | Workload::Feeds
            | Workload::Leases => {}
            Workload::Appends => append::finish(&mut context).await,
            Workload::Transactions => multi::finish(&mut context).await,
            Workload::Bank => bank::finish(&mut context).await,
            Workload::Queues => queue::finish(&mut context).await,
            Workload::Relays => relay::finish(&mut context).await,
            Workload::Groups => consumer_group::finish(&mut context).await,
            Workload::Scripts => script::finish(&mut context).await,
            Workload::Commands => commands::finish(&mut context).await,
            Workload::Acl => acl::finish(&mut context).await,
            Workload::Settings => settings::finish(&mut context).await,
            Workload::PubSub => pubsub::finish(&mut context).await,
            Workload::Search => search::finish(&mut context).await,
        }
        context.running.set(context.running.get() - 1);
    }
}

/// The per-client state and shared handles of a workload.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Context {
    /// The unique number of this client.
    pub client: u32,
    /// The nodes that the client may connect to.
    pub nodes: SeedNodes,
    /// Whether [`Context::connect`] uses the standalone port.
    pub uses_gateway: bool,
    /// `None` if the nodes have no standalone port.
    pub standalone_timeout_ms: Option<u64>,
    pub has_several_shards: bool,
    /// Whether the shards have `persistence none`.
    pub is_in_memory: bool,
    /// Whether keys that are used together have no hash tag. All clients then use gateways.
    pub spans_shards: bool,
    /// Whether a key expires when its TTL has passed in simulated time.
    pub has_exact_clocks: bool,
    pub(crate) eviction: Eviction,
    pub(crate) machines: Vec<Rc<Machine>>,
    pub history: History,
    /// The number of values that this client has generated.
    pub sequence: u64,
    pub rng: Random,
    /// Set when clients should stop.
    pub stop: Rc<Cell<bool>>,
    /// The number of clients still running.
    pub running: Rc<Cell<u32>>,
    /// If false, clients retry requests whose outcome is unknown. Used only to test the checkers.
    pub clients_retry_safely: bool,
}

impl Context {
    /// Returns a value that is unique to this client and sequence number.
    fn unique_value(&self, sequence: u64) -> u64 {
        u64::from(self.client) * 1_000_000 + sequence
    }

    fn next_value(&mut self) -> u64 {
        self.sequence += 1;
        self.unique_value(self.sequence)
    }

    /// Returns the name of a key that is used together with others of the same hash `tag`.
    fn key_in(&self, tag: &str, name: impl std::fmt::Display) -> String {
        // Names that differ only in their last character tend to be on one shard.
        if self.spans_shards {
            format!("{name}:{}:{name}", tag.trim_matches(['{', '}']))
        } else {
            format!("{tag}:{name}")
        }
    }

    fn connect(&self) -> Client {
        Client::new(self.nodes.clone(), self.client as usize, self.clients_retry_safely)
            .through_gateway(self.uses_gateway)
    }

    fn is_migrating(&self) -> bool {
        let mut servers = self.machines.iter().filter_map(|it| it.running_server());
        servers.any(|it| !it.gateway.cluster.view.topology().migrations().is_empty())
    }

    /// Clones the context with an independent random generator, for a concurrent task of the same
    /// client.
    fn fork(&mut self, stream: u64) -> Context {
        Context { rng: self.rng.fork(stream), ..self.clone() }
    }

    /// Returns `command`, whose only key is its first argument, or sometimes a script that calls it.
    fn maybe_in_script<'a>(&mut self, command: &[&'a str]) -> Vec<&'a str> {
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "1", command[1]];
        if self.rng.percent(25) { [&script, command].concat() } else { command.to_vec() }
    }

    fn record_invocation(&self, key: &str, invocation: Invocation) -> PendingOperation {
        self.history.record_invocation(self.client, key, invocation)
    }

    /// Records the outcome of an operation. Returns whether there was a reply.
    fn record_outcome(
        &self,
        operation: &PendingOperation,
        outcome: Outcome,
        interpret: impl FnOnce(&Reply) -> Completion,
    ) -> bool {
        let has_reply = matches!(outcome, Outcome::Reply(_));
        self.history.record_completion(operation, completion_of(outcome, interpret));
        has_reply
    }

    /// Sleeps for a random think time of up to 25 ms.
    async fn think(&mut self) {
        let pause = self.rng.millis(0, 25);
        tokio::time::sleep(pause).await;
    }
}

/// Returns the simulated time since the start of the run, in milliseconds.
fn now_ms() -> u64 {
    turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64
}

/// Converts a request outcome into a history completion, using `interpret` to interpret a reply.
fn completion_of(outcome: Outcome, interpret: impl FnOnce(&Reply) -> Completion) -> Completion {
    match outcome {
        Outcome::Refused => Completion::Refused,
        Outcome::Unknown => Completion::Unknown,
        Outcome::Reply(reply) => interpret(&reply),
    }
}

/// Parses the list length or lengths that appends returned.
fn parse_lengths(reply: &Reply) -> Completion {
    let length = |reply: &Reply| reply.as_integer().expect("a length is a number") as u64;
    match reply {
        Reply::Array(replies) => Completion::Lengths(replies.iter().map(length).collect()),
        reply => Completion::Lengths(vec![length(reply)]),
    }
}

fn parse_list(reply: &Reply) -> Vec<u64> {
    let items = reply.as_slice().expect("a list is an array");
    items.iter().map(|item| parse_number(item).expect("the list holds only numbers")).collect()
}

fn parse_number(reply: &Reply) -> Option<u64> {
    reply.as_str().and_then(|text| text.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_cover_all_workloads() {
        let pick = |seed| Workload::pick_random(&mut Random::new(seed), 3, |_| true);
        assert_eq!(pick(1), pick(1));
        let picked: Vec<Workload> = (1..=100).flat_map(pick).collect();
        assert!(Workload::value_variants().iter().all(|workload| picked.contains(workload)));
        assert_eq!(picked.len(), 300);
    }
}
