//! Large inputs through every entrance, with every observer that copies them.
//!
//! One shard has two small nodes, whose allocators report what was not admitted. The other has one node
//! without a limit, through which inputs of any size can reach them. In the templates, `{s}` and `{r}`
//! are hash tags of those shards, `@` stands for a large string, and `;` separates commands.

use std::io;
use std::net::SocketAddr;

use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{RespConnection, describe, info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::{NOT_ADMITTED, Node};
use quoris_tests::ports::free_port;
use quoris_tests::{http, seeds, wait};
use serde_json::json;

use super::{Client, wait_for_gateways};
use crate::single_node::memory_limits::{
    MB, OOM, assert_peak_is_within_limit, in_multi, oom_count, pipeline,
    start_prepared_on_small_machine,
};

const ARGUMENTS: [&str; 8] = [
    "--appendfsync",
    "no",
    "--cluster-node-timeout",
    "20000",
    "--slowlog-log-slower-than",
    "0",
    "--client-output-buffer-limit",
    "pubsub 0 0 0",
];

const TEMPLATES: [&str; 16] = [
    "SET {s}k @",
    "SET {r}k @",
    "SET {r}@ v",
    "MSET {s}k @ {r}k v",
    "MGET {s}@ {r}k",
    "MULTI;SET {s}k @;SET {r}k v;EXEC",
    "PUBLISH channel @",
    "PUBLISH @ message",
    "MULTI;SET {s}k v;PUBLISH channel @;EXEC",
    "MULTI;SET {r}k v;PUBLISH channel @;EXEC",
    "EVAL redis.call('publish','channel',ARGV[1]) 1 {r}k @",
    "EVAL return(ARGV[1]) 2 {s}k {r}k @",
    "SCRIPT LOAD --@",
    "SUBSCRIBE @",
    "CLIENT KILL USER @",
    "CLIENT TRACKING ON BCAST PREFIX @;GET {s}k",
];

const OBSERVERS: [&str; 4] =
    ["MONITOR", "PSUBSCRIBE *", "HELLO 3; CLIENT TRACKING ON BCAST", "SUBSCRIBE channel"];

/// The leader of the small shard, the node without a limit, and the follower.
struct Nodes {
    cluster: Cluster,
    /// The real hash tags for `{s}` and `{r}`.
    tags: [&'static str; 2],
}

fn start_small_gateway() -> Node {
    let mut node = Node::prepare(&[], &ARGUMENTS);
    node.enable_standalone_port();
    start_prepared_on_small_machine(node, "")
}

fn available_bytes(node: &Node) -> u64 {
    info(node.address(), "quoris_available_memory").expect("the node is running")
}

impl Nodes {
    fn start() -> Nodes {
        let nodes = vec![start_small_gateway(), Node::start_gateway(&ARGUMENTS)];
        let mut cluster = Cluster::bootstrap(2, nodes);
        let tags = if cluster.leader_of("a") == 0 { ["{a}", "{b}"] } else { ["{b}", "{a}"] };
        let shard = query_text(cluster.nodes[0].address(), "CLUSTER MYSHARDID");
        cluster.join(start_small_gateway(), &format!("SHARD {shard}"));
        wait_for_gateways(&cluster);
        Nodes { cluster, tags }
    }

    fn gateway(&self, node: usize) -> SocketAddr {
        self.cluster.nodes[node].standalone_address()
    }

    fn with_tags(&self, template: &str) -> String {
        template.replace("{s}", self.tags[0]).replace("{r}", self.tags[1])
    }

    /// Fills the small shard until about `bytes` are left.
    fn fill(&self, bytes: u64) {
        let (leader, mut keys) = (&self.cluster.nodes[0], 0..);
        while available_bytes(leader) > bytes {
            let line = format!("SETRANGE {}{} 2000000 x", self.tags[0], keys.next().unwrap());
            assert_eq!(query_text(leader.address(), &line), "2000001");
        }
    }

    /// Returns the last reply, unless the node closes the connection.
    fn send(&self, node: usize, template: &str, large: &[u8]) -> io::Result<Reply> {
        let (mut request, template) = (Vec::new(), self.with_tags(template));
        for command in template.split(';') {
            let expand = |arg: &str| match arg.strip_suffix('@') {
                Some(prefix) => [prefix.as_bytes(), large].concat(),
                None => arg.as_bytes().to_vec(),
            };
            let args: Vec<_> = command.split(' ').map(expand).collect();
            encode_command(&mut request, args.iter().map(Vec::as_slice));
        }
        let mut connection = RespConnection::connect(self.gateway(node))?;
        connection.send(&request)?;
        template.split(';').try_fold(Reply::Null, |_, _| connection.reply())
    }

    /// Connects clients that never read their messages.
    fn observe(&self) -> Vec<Client> {
        let connect = |(node, request): (usize, &str)| {
            let mut client = Client::connect(self.gateway(node));
            client.call(request);
            client
        };
        [0, 2].into_iter().flat_map(|node| OBSERVERS.map(|it| (node, it))).map(connect).collect()
    }

    /// Sends each template to each of `entrances`, and fails with the allocations that were not admitted.
    fn check(&self, entrances: &[usize], large_bytes: u64) {
        let events = "CONFIG SET notify-keyspace-events KEA";
        assert_eq!(query_text(self.gateway(1), events), "OK");
        let large = vec![b'x'; large_bytes as usize];
        let (mut reports, mut log_ends) = (Vec::new(), [0; 3]);
        let templates = TEMPLATES.map(str::to_owned).into_iter().chain(self.sample_commands());
        for (template, entrance) in
            templates.flat_map(|it| entrances.iter().map(move |at| (it.clone(), *at)))
        {
            let observers = self.observe();
            let reply = self.send(entrance, &template, &large);
            let is_timeout = |error: &io::Error| error.kind() == io::ErrorKind::WouldBlock;
            assert!(!reply.as_ref().is_err_and(is_timeout), "{template} gets no answer");
            let reply = reply.map_or_else(|error| error.to_string(), |it| describe(&it));
            println!("{template} on {entrance}: {reply:.100}");
            drop(observers);
            // Other clients are unaffected.
            for (index, node) in self.cluster.nodes.iter().enumerate() {
                let deleted = query(self.gateway(index), &self.with_tags("DEL {s}k {r}k"));
                assert!(deleted.as_ref().is_ok_and(|it| it.as_error().is_none()), "{deleted:?}");
                let log = node.log();
                let added = &log[std::mem::replace(&mut log_ends[index], log.len())..];
                if added.contains(NOT_ADMITTED) {
                    reports.push(format!("{template} on {entrance}, in node {index}:\n{added}"));
                }
            }
        }
        assert!(reports.is_empty(), "{}", reports.join("\n"));
        [0, 2].into_iter().for_each(|node| assert_peak_is_within_limit(&self.cluster.nodes[node]));
    }

    /// Templates for `LARGE_COMMANDS` random commands of the table, with a large last argument.
    fn sample_commands(&self) -> Vec<String> {
        let table = query(self.gateway(1), "COMMAND").expect("the node replies");
        let template = |command: &Reply| {
            let [name, arity, flags, ..] = command.as_slice()? else { return None };
            let (flags, count) = (describe(flags), arity.as_integer()?.unsigned_abs() as usize);
            let is_harmless = !flags.contains("admin") && !flags.contains("blocking");
            let others =
                ["{s}k"].into_iter().chain(std::iter::repeat("1")).take(count.checked_sub(2)?);
            is_harmless.then(|| {
                format!("{} {}@", text(name), others.fold(String::new(), |all, it| all + it + " "))
            })
        };
        let mut templates: Vec<_> = table.as_slice().unwrap().iter().filter_map(template).collect();
        fastrand::Rng::with_seed(seeds::range(1, 1).start).shuffle(&mut templates);
        templates.truncate(seeds::count("LARGE_COMMANDS", 3) as usize);
        templates
    }
}

#[test]
fn largest_admitted_requests_fit_with_all_their_copies() {
    let nodes = Nodes::start();
    nodes.check(&[0, 2], available_bytes(&nodes.cluster.nodes[0]) / 7);
}

#[test]
fn full_nodes_survive_what_a_larger_node_admits() {
    let nodes = Nodes::start();
    nodes.fill(12 * MB);
    nodes.check(&[1], 44 * MB);
}

/// Puts a string that is not UTF-8 at each position of each command.
#[test]
fn errors_quote_only_the_start_of_an_argument() {
    let node = Node::start(&["--persistence", "none"]);
    let table = query(node.address(), "COMMAND").unwrap();
    let commands = table.as_slice().unwrap().iter().flat_map(|command| {
        let subcommands = command.as_slice().unwrap().last().and_then(Reply::as_slice);
        std::iter::once(command).chain(subcommands.unwrap_or_default())
    });
    let disruptive = ["shutdown", "replicaof", "slaveof", "psync", "sync", "replconf", "debug"];
    let (large, mut failures, mut error_count) = (vec![0xff; 20_000], Vec::new(), 0);
    for command in commands {
        let [name, arity, flags, ..] = command.as_slice().unwrap() else { panic!("{command:?}") };
        let (name, arity) = (text(name), arity.as_integer().unwrap());
        if describe(flags).contains("blocking") || disruptive.contains(&name.as_str()) {
            continue;
        }
        let (words, shortest) = (name.split('|').count(), arity.unsigned_abs() as usize);
        let lengths = shortest..=shortest + if arity < 0 { 2 } else { 0 };
        for (len, position) in lengths.flat_map(|len| (words..len).map(move |at| (len, at))) {
            let filler = std::iter::repeat("1");
            let mut args: Vec<_> =
                name.split('|').chain(filler).take(len).map(str::as_bytes).collect();
            args[position] = &large;
            let (mut request, mut conn) =
                (Vec::new(), RespConnection::connect(node.address()).unwrap());
            encode_command(&mut request, args.into_iter());
            conn.send(&request).unwrap();
            let reply = conn.reply().unwrap_or_else(|error| panic!("{name}: {error}"));
            error_count += usize::from(reply.as_error().is_some());
            if reply.as_error().is_some_and(|error| error.len() > large.len() / 2) {
                failures.push(format!("{name} with {len} arguments, at {position}"));
            }
        }
    }
    assert!(failures.is_empty() && error_count > 500, "{error_count} errors: {failures:#?}");
}

#[test]
fn monitor_is_closed_if_its_line_does_not_fit() {
    let nodes = Nodes::start();
    let mut monitor = Client::connect(nodes.gateway(2));
    assert_eq!(monitor.call("MONITOR"), "OK");
    // Each byte is shown as four.
    nodes.send(1, "SET {r}k @", &vec![0xff; 2 << 20]).unwrap();
    let line = monitor.0.read_through(b"\\xff\"\r\n").unwrap();
    assert!(line.ends_with(format!(" \"{}\"\r\n", "\\xff".repeat(2 << 20)).as_bytes()));
    assert_eq!(text(&nodes.send(1, "SET {r}k @", &vec![0xff; 40 << 20]).unwrap()), "OK");
    monitor.assert_closed();
    assert_eq!(query_text(nodes.gateway(2), "PING"), "PONG");

    // The leader that formats the line has little memory too.
    let mut monitor = Client::connect(nodes.gateway(2));
    assert_eq!(monitor.call("MONITOR"), "OK");
    assert_eq!(text(&nodes.send(1, "SET {s}k @", &vec![0xff; 20 << 20]).unwrap()), "OK");
    assert_peak_is_within_limit(&nodes.cluster.nodes[0]);
}

#[test]
fn message_that_is_too_large_closes_only_the_subscribers_of_its_channel() {
    let nodes = Nodes::start();
    nodes.fill(40 * MB);
    let subscribe = |channel| {
        let mut subscriber = Client::connect(nodes.gateway(2));
        subscriber.call(&format!("SUBSCRIBE {channel}"));
        subscriber
    };
    let mut bystander = subscribe("other");
    for template in ["PUBLISH channel @", "EVAL redis.call('publish','channel',ARGV[1]) 1 {r}k @"] {
        let publish = |bytes| nodes.send(1, template, &vec![b'x'; bytes]).unwrap();
        assert_eq!(publish(70 << 20).as_error(), None);
        let mut subscriber = subscribe("channel");
        publish(3 << 20);
        assert!(subscriber.read(1) == format!("[message channel {}]", "x".repeat(3 << 20)));
        publish(30 << 20);
        subscriber.assert_closed();
        query_text(nodes.gateway(1), "PUBLISH other next");
        assert_eq!(bystander.read(1), "[message other next]", "{template}");
    }
}

#[test]
fn transaction_across_shards_that_would_convert_too_many_sets_is_aborted() {
    let nodes = Nodes::start();
    let (leader, [small, other]) = (&nodes.cluster.nodes[0], nodes.tags);
    let members: String = (0..500).map(|number| format!(" {number}")).collect();
    pipeline(leader, [format!("SADD {small}template{members}")]);
    for first in (0..16_000).step_by(1000) {
        let copies = (first..first + 1000).map(|key| format!("COPY {small}template {small}{key}"));
        assert_eq!(oom_count(&pipeline(leader, copies)), 0);
    }
    let writes = (0..16_000).map(|key| format!("SADD {small}{key} x"));
    let commands: Vec<_> = in_multi(writes.chain([format!("SET {other}other 1")])).collect();
    let replies = Client::connect(nodes.gateway(2)).call(&commands.join("; "));
    let exec = replies.rsplit_once("; ").unwrap().1;
    assert!(exec.starts_with("EXECABORT") && exec.contains(OOM), "{exec:.100}");
    assert_eq!(query_text(nodes.gateway(2), &format!("EXISTS {other}other")), "0");
}

#[test]
fn unread_responses_of_the_dashboard_stay_within_the_limit_for_clients() {
    let port = free_port();
    let arguments = ["--admin-port", &port.to_string(), "--maxmemory-clients", "30mb"];
    let node = Node::start(&arguments);
    pipeline(&node, ["SETRANGE key 2000000 x".to_owned()]);
    let token = http::post_api(port, "login", "", &json!({})).1["session"].clone();
    let session = format!("Quoris-Session: {}\r\n", token.as_str().unwrap());
    let (get, ping) = (json!({"commands": [["GET", "key"]]}), json!({"commands": [["PING"]]}));
    // Each zero byte takes six in JSON.
    let start_request = || {
        let body = get.to_string();
        let mut stream = http::connect(port);
        let head = format!("POST /api/run HTTP/1.1\r\nHost: 127.0.0.1\r\n{session}");
        let rest =
            format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n", body.len());
        io::Write::write_all(&mut stream, [head, rest, body].concat().as_bytes()).unwrap();
        let mut status = [0; 12];
        io::Read::read_exact(&mut stream, &mut status).unwrap();
        (status.ends_with(b"200"), stream)
    };
    let responses: Vec<_> = (0..6).map(|_| start_request()).collect();
    let accepted: Vec<_> = responses.iter().map(|it| it.0).collect();
    assert!(accepted[0] && !accepted[5], "{accepted:?}");
    assert_eq!(http::post_api(port, "run", &session, &ping).0, 200);
    drop(responses);
    wait::until("the memory is released", || start_request().0.then_some(()));
}
