//! Sends every command of the command table in every position and through every route. Afterwards
//! all nodes must be alive, restart from their logs and have equal digests.
//!
//! The cases run one at a time, because a script changes how its whole batch is logged.

use std::net::SocketAddr;

use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;

use super::{ARGUMENTS, Client};

/// Commands whose purpose is to stop a node or change its role. They get invalid arguments.
const DISRUPTIVE: [&str; 4] = ["shutdown", "cluster|drain", "cluster|failover", "cluster|reset"];

/// Commands after which the connection no longer answers. It is closed without waiting.
const LAST_ON_CONNECTION: [&str; 3] = ["psync", "quit", "sync"];

/// Creates a key for each command group. Other groups use the string.
const KEYS: [(&str, &str); 11] = [
    ("string", "SET {k}string 1"),
    ("list", "RPUSH {k}list 1 2 3 4 5 6 7 8 9 1 2 3 4 5 6 7 8 9 1 2 3 4 5 6 7 8 9"),
    ("set", "SADD {k}set 1 2 3"),
    ("sorted-set", "ZADD {k}sorted-set 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9"),
    ("hash", "HSET {k}hash 1 1 2 2"),
    ("stream", "XADD {k}stream * 1 1; XGROUP CREATE {k}stream 1 0"),
    ("geo", "GEOADD {k}geo 1 1 1"),
    ("hyperloglog", "PFADD {k}hyperloglog 1"),
    ("bf", "BF.ADD {k}bf 1"),
    ("suggestion", "FT.SUGADD {k}suggestion 1 1"),
    ("json", r#"JSON.SET {k}json $ {"1":[1,2]}"#),
];

const WRITE: &[&str] = &["INCR", "{k}writes"];
const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.pcall(unpack(ARGV))";
const END: &str = "end of the case";

struct Command {
    /// `get`, or `config|get`.
    name: String,
    /// The first has only the required arguments.
    forms: Vec<Vec<String>>,
    /// Recreates its key.
    setup: String,
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    map.as_slice()?.chunks(2).find(|pair| text(&pair[0]) == name).map(|pair| &pair[1])
}

fn list<'a>(map: &'a Reply, name: &str) -> &'a [Reply] {
    field(map, name).and_then(Reply::as_slice).unwrap_or_default()
}

/// Returns the forms of the arguments of a `COMMAND DOCS` entry. Each differs from the first in one
/// option or alternative.
fn sequence_forms(arguments: &[Reply], key: &str) -> Vec<Vec<String>> {
    let mut forms = vec![Vec::new()];
    for argument in arguments {
        let (prefix, choices) = (forms[0].clone(), argument_forms(argument, key));
        forms.iter_mut().for_each(|form| form.extend_from_slice(&choices[0]));
        forms.extend(choices[1..].iter().map(|choice| [&prefix[..], choice].concat()));
    }
    forms
}

fn argument_forms(argument: &Reply, key: &str) -> Vec<Vec<String>> {
    let (nested, word) = (list(argument, "arguments"), |word: &str| vec![vec![word.to_owned()]]);
    let mut forms = match field(argument, "type").and_then(Reply::as_str).expect("it has a type") {
        "pure-token" => vec![Vec::new()],
        "oneof" => nested.iter().flat_map(|choice| argument_forms(choice, key)).collect(),
        "block" => sequence_forms(nested, key),
        "key" => word(key),
        "pattern" => word("*"),
        _ => word("1"),
    };
    if let Some(token) = field(argument, "token") {
        forms.iter_mut().for_each(|form| form.insert(0, text(token)));
    }
    if list(argument, "flags").iter().any(|flag| text(flag) == "optional") {
        forms.insert(0, Vec::new());
    }
    forms
}

/// Converts the names and entries of `COMMAND DOCS`, including subcommands.
fn generate(docs: &[Reply]) -> Vec<Command> {
    let mut commands = Vec::new();
    for pair in docs.chunks(2) {
        let (name, group) = (text(&pair[0]), field(&pair[1], "group").and_then(Reply::as_str));
        let (group, create) = KEYS.into_iter().find(|it| Some(it.0) == group).unwrap_or(KEYS[0]);
        let key = format!("{{k}}{group}");
        let mut forms = sequence_forms(list(&pair[1], "arguments"), &key);
        for form in &mut forms {
            form.splice(..0, name.split('|').map(str::to_owned));
        }
        // The options of commands without keys would close clients or reconfigure the node.
        if !forms[0].contains(&key) || name == "migrate" {
            forms.truncate(1);
        }
        if DISRUPTIVE.contains(&name.as_str()) {
            forms[0].push("invalid".to_owned());
        }
        commands.push(Command { name, forms, setup: format!("DEL {key}; {create}") });
        commands.extend(generate(list(&pair[1], "subcommands")));
    }
    commands
}

/// Sends a pipeline on a new connection, and waits until it has been answered.
fn run_case(address: SocketAddr, command: &Command, pipeline: &[&[&str]]) -> std::io::Result<()> {
    let (mut conn, mut request) = (RespConnection::connect(address)?, Vec::new());
    for words in pipeline.iter().copied().chain([&["RESET"][..], &["ECHO", END]]) {
        encode_command(&mut request, words.iter().map(|word| word.as_bytes()));
    }
    conn.send(&request)?;
    if !LAST_ON_CONNECTION.contains(&command.name.as_str()) {
        while text(&conn.reply()?) != END {}
    }
    Ok(())
}

/// Waits until the members have applied the same entries, and returns their common digest.
fn common_digest(cluster: &Cluster, members: &[usize]) -> String {
    wait::until("the replicas have equal digests", || {
        let digest = |node: &usize| query_text(cluster.nodes[*node].address(), "DEBUG DIGEST");
        let digests: Vec<_> = members.iter().map(digest).collect();
        let is_common = |digest: &String| *digest == digests[0] && !digest.contains(' ');
        digests.iter().all(is_common).then(|| digests[0].clone())
    })
}

/// Runs all cases through the addresses that `routes` chooses. It receives the members of the shard
/// under test, leader first.
fn run_matrix(
    shards: usize,
    forms_max: usize,
    routes: impl Fn(&Cluster, &[usize]) -> Vec<SocketAddr>,
) {
    let arguments = [&ARGUMENTS[..], &["--enable-debug-command", "yes"]].concat();
    let nodes = (0..shards * 3).map(|_| Node::start_gateway(&arguments));
    let mut cluster = Cluster::bootstrap(shards, nodes.collect());
    let members = cluster.members_of("k");
    let docs = query(cluster.nodes[0].address(), "COMMAND DOCS").expect("the server replies");
    let mut commands = generate(docs.as_slice().expect("the reply is an array"));
    assert!(commands.iter().any(|command| command.name == "memory|usage"));
    // A later snapshot would keep the restart from replaying the cases.
    commands.sort_by_key(|it| {
        !["save", "bgsave", "bgrewriteaof", "cluster|backup"].contains(&it.name.as_str())
    });
    let (routes, gateway) =
        (routes(&cluster, &members), cluster.nodes[members[0]].standalone_address());
    let cases =
        commands.iter().flat_map(|it| it.forms.iter().take(forms_max).map(move |form| (it, form)));
    for (command, form) in cases {
        let words: &[&str] = &form.iter().map(String::as_str).collect::<Vec<_>>();
        let script = [&["EVAL", SCRIPT, "1", WRITE[1]], words].concat();
        let pipelines: [&[&[&str]]; 4] =
            [&[words], &[WRITE, words, WRITE], &[&["MULTI"], WRITE, words, &["EXEC"]], &[&script]];
        for route in &routes {
            Client::connect(gateway).call(&command.setup);
            for pipeline in pipelines {
                let result = run_case(*route, command, pipeline);
                assert!(
                    !cluster.nodes.iter_mut().any(Node::has_exited),
                    "a node exited: {pipeline:?}"
                );
                result.unwrap_or_else(|error| panic!("{pipeline:?} on {route}: {error}"));
            }
        }
    }
    // Keys that expire would change the digest.
    let mut client = Client::connect(gateway);
    for (group, _) in KEYS {
        client.call(&format!("PERSIST {{k}}{group}; HPERSIST {{k}}{group} FIELDS 1 1"));
    }
    let digest = common_digest(&cluster, &members);
    for node in &mut cluster.nodes {
        assert!(!node.log().contains("safe mode") && !node.log().contains("diverged"));
        node.kill();
    }
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.wait_until_healthy();
    for address in cluster.addresses() {
        wait::until("the log is applied", || (info(address, "loading") == Some(0)).then_some(()));
    }
    assert_eq!(common_digest(&cluster, &members), digest);
}

#[test]
fn no_command_ends_the_only_shard() {
    run_matrix(1, /* forms_max */ 1, |cluster, members| {
        let [leader, follower] = [0, 1].map(|index| &cluster.nodes[members[index]]);
        vec![leader.address(), leader.standalone_address(), follower.standalone_address()]
    });
}

#[test]
fn no_command_or_option_ends_another_shard() {
    run_matrix(2, usize::MAX, |cluster, members| {
        let other = (0..cluster.nodes.len()).find(|node| !members.contains(node));
        vec![cluster.nodes[other.expect("there are two shards")].standalone_address()]
    });
}
