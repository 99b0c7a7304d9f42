//! Fake nodes with canned replies: enough of `quoris-node` to run `cluster-cli`, and to inject
//! failures that are rare in a real node.

use std::{
    collections::BTreeMap,
    process::{Output, Stdio},
    sync::{Arc, Mutex},
};

use quoris_topology::{NodeId, Plan, PlanKey, SlotRange};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
    task::JoinHandle,
};

use crate::fake_migrations::{FakeJob, transfer_slots};

/// How a fake node responds to a plan, the bootstrap configuration sent with `CLUSTER FORM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanBehavior {
    /// Accepts the plan and replies.
    Accept,
    /// Accepts the plan but closes the connection before replying, once.
    Disconnect,
    /// Replies with an error.
    Reject,
    /// Reports no plan format.
    NoFormat,
}

#[derive(Debug, Default)]
struct State {
    /// The plan that each node has accepted, which also serves as its topology.
    plans: BTreeMap<NodeId, Plan>,
    /// By shard ID.
    leaders: BTreeMap<String, NodeId>,
    behaviors: BTreeMap<NodeId, PlanBehavior>,
    ports: BTreeMap<NodeId, u16>,
    /// The newest first.
    jobs: Vec<FakeJob>,
    drained: Option<NodeId>,
    killed: Vec<NodeId>,
    refuses_next_removal: bool,
}

/// A set of fake nodes that share one cluster state.
pub struct FakeNodes {
    state: Arc<Mutex<State>>,
    tasks: Vec<JoinHandle<()>>,
    ports: Vec<u16>,
}

impl FakeNodes {
    pub fn refuse_next_removal(&self) {
        self.state.lock().expect("the lock is not poisoned").refuses_next_removal = true;
    }

    /// Starts one empty node per behavior, on free ports.
    pub async fn start(behaviors: &[PlanBehavior]) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let (mut tasks, mut ports) = (Vec::new(), Vec::new());
        for (index, behavior) in behaviors.iter().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a port");
            let port = listener.local_addr().expect("the listener is bound").port();
            let id = NodeId::new([index as u8 + 1; 20]);
            let mut shared = state.lock().expect("the state lock is not poisoned");
            shared.behaviors.insert(id, *behavior);
            shared.ports.insert(id, port);
            drop(shared);
            tasks.push(tokio::spawn(serve(listener, id, state.clone())));
            ports.push(port);
        }
        Self { state, tasks, ports }
    }

    pub fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    /// Starts a cluster of one shard with three nodes.
    pub async fn start_cluster() -> Self {
        let nodes = Self::start(&[PlanBehavior::Accept; 3]).await;
        let output = nodes.create(&[]).await;
        assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
        nodes
    }

    /// Runs `create --yes` with all nodes.
    pub async fn create(&self, options: &[&str]) -> Output {
        self.create_with_first(self.ports.len(), options).await
    }

    /// Runs `create --yes` with the first `count` nodes.
    pub async fn create_with_first(&self, count: usize, options: &[&str]) -> Output {
        let addresses: Vec<String> = (0..count).map(|index| self.address(index)).collect();
        let nodes = addresses.iter().map(String::as_str);
        let command: Vec<&str> = ["create", "--yes"].into_iter().chain(nodes).collect();
        cluster_cli(&[&command, options].concat()).await
    }

    /// How many nodes were given a plan.
    pub fn formed_count(&self) -> usize {
        self.state.lock().expect("the state lock is not poisoned").plans.len()
    }

    /// Stops answering on one node; connections to it are refused from now on.
    pub async fn kill(&mut self, index: usize) {
        let id = NodeId::new([index as u8 + 1; 20]);
        self.state.lock().expect("the state lock is not poisoned").killed.push(id);
        self.tasks[index].abort();
        let result = (&mut self.tasks[index]).await;
        assert!(
            result.is_err_and(|error| error.is_cancelled()),
            "the node must run until it is killed"
        );
    }
}

/// Runs `cluster-cli` to completion.
pub async fn cluster_cli(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_cluster-cli"))
        .args(arguments)
        .env_remove("QUORIS_PASSWORD")
        .env_remove("QUORIS_NODE")
        .env_remove("QUORIS_USER")
        .stdin(Stdio::null())
        .output()
        .await
        .expect("failed to run cluster-cli")
}

/// Returns standard output followed by standard error.
pub fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

async fn serve(listener: TcpListener, id: NodeId, state: Arc<Mutex<State>>) {
    // Connections live in this task, so that killing it closes them all.
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.expect("accepting on loopback succeeds");
        connections.spawn(handle_connection(stream, id, state.clone()));
    }
}

async fn handle_connection(stream: TcpStream, id: NodeId, state: Arc<Mutex<State>>) {
    let mut stream = BufReader::new(stream);
    while let Some(command) = read_command(&mut stream).await {
        let args: Vec<&str> = command.iter().map(String::as_str).collect();
        let reply = state.lock().expect("the state lock is not poisoned").handle_command(id, &args);
        let Some(reply) = reply else { return };
        if stream.get_mut().write_all(reply.as_bytes()).await.is_err() {
            return;
        }
    }
}

async fn read_command(stream: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    let mut command = Vec::new();
    for _ in 0..read_number(stream, '*').await? {
        let mut arg = vec![0; read_number(stream, '$').await? + 2];
        stream.read_exact(&mut arg).await.ok()?;
        arg.truncate(arg.len() - 2);
        command.push(String::from_utf8(arg).expect("the argument is valid UTF-8"));
    }
    Some(command)
}

async fn read_number(stream: &mut BufReader<TcpStream>, kind: char) -> Option<usize> {
    let mut line = String::new();
    stream.read_line(&mut line).await.ok()?;
    line.strip_prefix(kind)?.trim_end().parse().ok()
}

impl State {
    /// Returns the reply to one command, or `None` to close the connection.
    fn handle_command(&mut self, id: NodeId, command: &[&str]) -> Option<String> {
        Some(match command {
            ["PING"] => "+PONG\r\n".into(),
            ["CLUSTER", "MYID"] => bulk(&id.to_string()),
            ["INFO", ..] if self.behaviors.get(&id) == Some(&PlanBehavior::NoFormat) => {
                bulk("cluster_enabled:1\r\nquoris_cluster_id:\r\n")
            }
            ["CLUSTER", "INFO"] => bulk("cluster_current_epoch:1\r\n"),
            ["CLUSTER", "DEPARTURES"] | ["HELLO", "2", "SETNAME", _] => "*0\r\n".into(),
            ["CLUSTER", "SUCCESSOR", ..] => "+OK\r\n".into(),
            ["CLUSTER", "SHARDS"] => self.shards_reply(id),
            ["CLUSTER", "HEALTH"] => bulk(&self.health_json(id)),
            ["CLUSTER", "EVENTS", ..] => format!(
                "*2\r\n{}{}",
                encode_event(1000, false, "started", self.ports[&id]),
                encode_event(2000 + u64::from(id.as_bytes()[0]), true, "node-lost", 9)
            ),
            ["CLUSTER", "FAILOVER"] => {
                let shard = self.plans[&id].node(id).expect("the node is in its own plan").shard;
                self.leaders.insert(shard.to_string(), id);
                "+OK\r\n".into()
            }
            ["CLUSTER", "PLANKEY"] => bulk(&plan_key(id).public_key()),
            ["CLUSTER", "FORM", sealed] => return self.form(id, sealed),
            ["CLUSTER", "MIGRATESLOTS", args @ ..] => self.migrate(id, args),
            ["CLUSTER", "MIGRATION", "STATUS", "ALL"] => self.advance_jobs(),
            ["CLUSTER", "MIGRATION", verb, "ID", name] => {
                let found = self.jobs.iter_mut().find(|job| job.id == *name);
                found.expect("cluster-cli names only existing jobs").apply(verb);
                "+OK\r\n".into()
            }
            ["CLUSTER", "INVITE", node, _, port, bus_port, target @ ..] => {
                self.invite(id, node, port, bus_port, target)
            }
            ["CLUSTER", "FORGET", _] if std::mem::take(&mut self.refuses_next_removal) => {
                "-ERR no quorum\r\n".into()
            }
            ["CLUSTER", "FORGET", node] => {
                let node: NodeId = node.parse().expect("the node ID is valid");
                self.update_plans(|plan| {
                    plan.nodes.retain(|other| other.id != node);
                    plan.shards
                        .iter_mut()
                        .for_each(|shard| shard.members.retain(|member| *member != node));
                    plan.shards.retain(|shard| !shard.members.is_empty());
                });
                "+OK\r\n".into()
            }
            ["CLUSTER", "DRAIN"] => {
                let plan = &self.plans[&id];
                let own_shard = plan.shards.iter().find(|shard| shard.members.contains(&id));
                let own_shard = own_shard.expect("the node is in its own plan");
                let successor = own_shard.members.iter().find(|member| **member != id);
                self.leaders.insert(
                    own_shard.id.to_string(),
                    *successor.expect("the shard has another member"),
                );
                self.drained = Some(id);
                "+OK\r\n".into()
            }
            ["CLUSTER", "UNDRAIN"] => {
                self.drained = None;
                "+OK\r\n".into()
            }
            // The default, the client port plus 10,000, can be out of range for a port that the
            // kernel chose. Nothing connects to the bus port.
            ["CONFIG", "GET", name @ "cluster-port"] => {
                format!("*2\r\n{}{}", bulk(name), bulk(&id.as_bytes()[0].to_string()))
            }
            ["CONFIG", "GET", name] => format!("*2\r\n{}{}", bulk(name), bulk("")),
            ["INFO", ..] => bulk(&format!(
                "cluster_enabled:1\r\nquoris_plan_format:1\r\nquoris_supported_version:3\r\nused_memory:1048576\r\nquoris_raft_state:follower\r\nquoris_draining:{}\r\n",
                u8::from(self.drained == Some(id))
            )),
            _ => "-ERR unknown command\r\n".into(),
        })
    }

    /// Every leader with a quorum replicates to all running members. The last running node that is
    /// not drained leads the topology group.
    fn health_json(&self, id: NodeId) -> String {
        let group = |leader: NodeId, members: &[NodeId]| {
            let running: Vec<_> =
                members.iter().filter(|member| !self.killed.contains(member)).collect();
            let commits = leader == id && running.len() * 2 > members.len();
            json!({ "leader": leader, "voters": members, "probe": commits.then_some(running) })
        };
        let Some(plan) = self.plans.get(&id) else {
            return json!({ "shard": group(id, &[id]), "topology": group(id, &[id]) }).to_string();
        };
        let own_shard = plan.shards.iter().find(|shard| shard.members.contains(&id));
        let shard = own_shard
            .map(|own_shard| group(self.leaders[&own_shard.id.to_string()], &own_shard.members));
        let all: Vec<NodeId> = plan.nodes.iter().map(|node| node.id).collect();
        let eligible =
            |member: &&NodeId| !self.killed.contains(member) && self.drained != Some(**member);
        let topology = group(*all.iter().rfind(eligible).expect("a node is running"), &all);
        json!({ "shard": shard.unwrap_or(json!({})), "topology": topology }).to_string()
    }

    /// Handles `CLUSTER FORM`. Returns `None` to close the connection without a reply.
    fn form(&mut self, id: NodeId, sealed: &str) -> Option<String> {
        assert!(!sealed.contains("secret"), "the plan must not be sent in plaintext");
        let plan =
            plan_key(id).decode_plan(sealed.as_bytes()).expect("cluster-cli sends a valid plan");
        assert!(plan.secret.is_some(), "the plan must contain a cluster secret");
        let behavior = self.behaviors[&id];
        if behavior == PlanBehavior::Reject {
            return Some("-ERR plan rejected\r\n".into());
        }
        for shard in &plan.shards {
            self.leaders.entry(shard.id.to_string()).or_insert(shard.members[0]);
        }
        if let Some(earlier) = self.plans.insert(id, plan.clone()) {
            assert_eq!(earlier.cluster_id, plan.cluster_id, "a node must not join two clusters");
        }
        self.behaviors.insert(id, PlanBehavior::Accept);
        (behavior == PlanBehavior::Accept).then(|| "+OK\r\n".into())
    }

    /// Applies a change to every node's plan.
    fn update_plans(&mut self, change: impl Fn(&mut Plan)) {
        self.plans.values_mut().for_each(change);
    }

    fn migrate(&mut self, id: NodeId, args: &[&str]) -> String {
        let started = FakeJob::parse(args, &self.plans[&id], self.jobs.len());
        self.jobs.splice(..0, started);
        "+OK\r\n".into()
    }

    /// Advances every job by one step and returns the status reply.
    fn advance_jobs(&mut self) -> String {
        for index in 0..self.jobs.len() {
            if self.jobs[index].advance() {
                let job = self.jobs[index].clone();
                self.update_plans(|plan| transfer_slots(plan, &job));
            }
        }
        let moves: String = self.jobs.iter().map(|job| encode_map(&job.fields())).collect();
        format!("*{}\r\n{moves}", self.jobs.len())
    }

    fn invite(
        &mut self,
        id: NodeId,
        node: &str,
        port: &str,
        bus_port: &str,
        target: &[&str],
    ) -> String {
        let (shard, key) = match target {
            ["SHARD", shard, "VERSION", _, "KEY", key] => ((*shard).to_owned(), key),
            ["NEWSHARD", "VERSION", _, "KEY", key] => ("ee".repeat(20), key),
            _ => panic!("unexpected arguments {target:?}"),
        };
        let number = |text: &str| text.parse::<u16>().expect("the port is valid");
        let invitee = json!({
            "id": node, "host": "127.0.0.1", "port": number(port), "bus_port": number(bus_port),
            "shard": shard,
        });
        self.update_plans(|plan| {
            let invitee: quoris_topology::Node =
                serde_json::from_value(invitee.clone()).expect("the node JSON is valid");
            if plan.node(invitee.id).is_some() {
                return;
            }
            match plan.shards.iter_mut().find(|other| other.id == invitee.shard) {
                Some(shard) => shard.members.push(invitee.id),
                None => plan.shards.push(
                    serde_json::from_value(json!({ "id": shard, "slots": [], "members": [node] }))
                        .expect("the shard JSON is valid"),
                ),
            }
            plan.nodes.push(invitee);
        });
        bulk(&self.plans[&id].seal_for(key, [7; 32]).expect("the plan key is valid"))
    }

    fn shards_reply(&self, id: NodeId) -> String {
        let Some(plan) = self.plans.get(&id) else {
            let all = [SlotRange::ALL];
            return format!("*1\r\n{}", encode_shard("", &all, &[(id, self.ports[&id], true)]));
        };
        let shards = plan.shards.iter().map(|planned| {
            let leader = self.leaders[&planned.id.to_string()];
            let members = planned.members.iter();
            let members: Vec<_> =
                members.map(|member| (*member, self.ports[member], *member == leader)).collect();
            encode_shard(&planned.id.to_string(), &planned.slots, &members)
        });
        format!("*{}\r\n{}", plan.shards.len(), shards.collect::<String>())
    }
}

fn plan_key(id: NodeId) -> PlanKey {
    PlanKey::new([id.as_bytes()[0]; 32])
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// Encodes one element of a `CLUSTER EVENTS` reply. Shared events are reported by several nodes.
fn encode_event(at_ms: u64, is_shared: bool, name: &str, port: u16) -> String {
    let json = format!(r#"{{"event":"{name}","node":{port},"silent_ms":{at_ms}}}"#);
    let (id, shared) = (format!("{at_ms}-0"), u8::from(is_shared));
    let texts = [("id", id), ("text", format!("{name} {port}")), ("json", json)];
    let texts: String = texts.iter().map(|(name, text)| bulk(name) + &bulk(text)).collect();
    format!("*10\r\n{texts}{}:{at_ms}\r\n{}:{shared}\r\n", bulk("time"), bulk("shared"))
}

fn encode_map(fields: &[(&str, String)]) -> String {
    let args: String = fields.iter().map(|(name, value)| bulk(name) + &bulk(value)).collect();
    format!("*{}\r\n{args}", fields.len() * 2)
}

/// Encodes one element of a `CLUSTER SHARDS` reply. A member is its ID, its port and whether it is
/// the leader.
fn encode_shard(id: &str, slots: &[SlotRange], members: &[(NodeId, u16, bool)]) -> String {
    let bounds = slots.iter().flat_map(|range| [range.start().number(), range.end().number()]);
    let bounds = bounds.map(|bound| format!(":{bound}\r\n")).collect::<Vec<_>>().concat();
    let node = |(id, port, is_leader): &(NodeId, u16, bool)| {
        let role = if *is_leader { "master" } else { "replica" };
        let fields = [("id", id.to_string()), ("ip", "127.0.0.1".into()), ("role", role.into())];
        let fields: String = fields.iter().map(|(name, value)| bulk(name) + &bulk(value)).collect();
        format!("*8\r\n{fields}{}:{port}\r\n", bulk("port"))
    };
    let nodes: String = members.iter().map(node).collect();
    let (slots, count) = (slots.len() * 2, members.len());
    let (names, id) = ([bulk("slots"), bulk("nodes"), bulk("id")], bulk(id));
    format!("*6\r\n{}*{slots}\r\n{bounds}{}*{count}\r\n{nodes}{}{id}", names[0], names[1], names[2])
}
