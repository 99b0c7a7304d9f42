//! A server whose keys are copied, as the tool sees it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    path::PathBuf,
    time::Duration,
};

use quoris_resp::Reply;
use tokio::sync::Notify;

use super::changes::Changes;
use crate::{
    address::Address,
    endpoint::{Endpoint, Identity},
    failure::{Failure, Outcome},
    login::Login,
    view::{Member, SlotRange, View},
    wire::{Connection, Read},
};

/// How long a server may take for a command: it may be busy, or make a copy of itself.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// How the copying of all keys begins, or begins anew.
#[derive(Debug)]
pub enum Beginning {
    /// With a file of them, which has so many bytes.
    File(PathBuf, u64),
    /// By asking for one after the other.
    Scan,
}

/// One server, or a shard of several of which any will do, and what is known of it.
#[derive(Debug)]
pub struct Source {
    /// Where its servers are, and which of them is followed.
    members: Vec<Endpoint>,
    at: Cell<usize>,
    /// Part of a cluster.
    is_of_cluster: bool,
    /// The slots that it owns; all of a server that is not part of a cluster.
    slots: Vec<SlotRange>,
    login: Login,
    /// What has changed and was not copied.
    pub changes: RefCell<Changes>,
    /// All its keys are to be copied.
    pub beginning: RefCell<Option<Beginning>>,
    /// How many bytes of the file have come so far.
    pub received: Cell<u64>,
    /// How far its writes are known: an offset if they are replicated, otherwise how often it has said
    /// that it has told all.
    pub offset: Cell<u64>,
    /// The tool is its replica.
    pub is_replicated: Cell<bool>,
    /// Rings when there is something to do.
    pub news: Notify,
}

/// What `INFO` says.
#[derive(Debug)]
pub struct Facts(BTreeMap<String, String>);

impl Facts {
    /// A number, 0 if there is none.
    pub fn number(&self, field: &str) -> u64 {
        self.0.get(field).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// Where the stream ends that its replicas get.
    pub fn stream_end(&self) -> u64 {
        // A node of ours counts the entries of its log as its replication.
        let ours = self.0.contains_key("quoris_stream_offset");
        self.number(if ours { "quoris_stream_offset" } else { "master_repl_offset" })
    }

    /// A text, empty if there is none.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    /// The databases that have keys, with how many.
    pub fn databases(&self) -> Vec<(u16, u64)> {
        let counted = self.0.iter().filter_map(|(name, value)| {
            let number = name.strip_prefix("db")?.parse().ok()?;
            let keys = value.split(',').find_map(|part| part.strip_prefix("keys="))?;
            Some((number, keys.parse().ok()?))
        });
        counted.collect()
    }

    /// Who it is.
    pub fn version(&self) -> String {
        match (self.text("quoris_version"), self.text("valkey_version")) {
            ("", "") => format!("Redis {}", self.text("redis_version")),
            ("", version) => format!("Valkey {version}"),
            (version, _) => format!("Quoris {version}"),
        }
    }
}

/// Asks a server about itself.
pub async fn facts(server: &mut Connection) -> Outcome<Facts> {
    let info = server.call(&["INFO"]).await?.text().unwrap_or_default();
    let fields = info.lines().filter_map(|line| line.split_once(':'));
    let fields = fields.map(|(name, value)| (name.to_owned(), value.trim_end().to_owned()));
    Ok(Facts(fields.collect()))
}

impl Source {
    fn new(members: Vec<Endpoint>, login: &Login) -> Source {
        Source {
            members,
            at: Cell::default(),
            is_of_cluster: false,
            slots: vec![(0, u16::MAX)],
            login: login.clone(),
            changes: RefCell::default(),
            beginning: RefCell::default(),
            received: Cell::default(),
            offset: Cell::default(),
            is_replicated: Cell::default(),
            news: Notify::new(),
        }
    }

    /// The server that was named, or all shards of its cluster.
    pub async fn find(named: &Endpoint, login: &Login) -> Outcome<Vec<Source>> {
        let source = Source::new(vec![named.clone()], login);
        let mut server = source.connect().await?;
        let facts = facts(&mut server).await?;
        if facts.number("cluster_enabled") == 0 {
            check(named, &facts)?;
            return Ok(vec![source]);
        }
        // Only Quoris has cluster and shard IDs to verify.
        let is_quoris = !server.identity().cluster.is_empty();
        let view = if is_quoris { Some(server.view().await?) } else { None };
        let identity = |node: String| {
            let member = view.iter().flat_map(View::members).find(|member| member.id == node);
            member.map_or(Identity { node, ..Identity::default() }, Member::identity)
        };
        let reply = server.call(&["CLUSTER", "SLOTS"]).await?;
        let mut owned: BTreeMap<Vec<Endpoint>, Vec<SlotRange>> = BTreeMap::new();
        for entry in reply.items() {
            let [from, to, members @ ..] = entry.items() else { continue };
            let slot = |reply: &Reply| reply.as_integer().unwrap_or(0) as u16;
            // The master first. Who does not know its own address is where it has answered.
            let members = members.iter().filter_map(|member| {
                let [host, port, id, ..] = member.items() else { return None };
                let host = host.text().filter(|host| !host.is_empty() && host != "?");
                let host = host.unwrap_or_else(|| named.host.clone());
                let address = Address::new(host, u16::try_from(port.as_integer()?).ok()?);
                Some(Endpoint::member(address, identity(id.text()?)))
            });
            owned.entry(members.collect()).or_default().push((slot(from), slot(to)));
        }
        if owned.is_empty() {
            return Err(Failure::refused(format!("nobody owns a slot in the cluster of {named}")));
        }
        let shard =
            |(members, slots)| Source { slots, is_of_cluster: true, ..Source::new(members, login) };
        Ok(owned.into_iter().map(shard).collect())
    }

    /// Where it is.
    pub fn address(&self) -> &Address {
        &self.members[self.at.get()]
    }

    /// Whoever follows it turns to the next of its servers.
    pub fn turn_to_next(&self) {
        self.at.set((self.at.get() + 1) % self.members.len());
    }

    /// A connection to it.
    pub async fn connect(&self) -> Outcome<Connection> {
        let server = Connection::open_as(&self.members[self.at.get()], &self.login).await?;
        let mut server = server.with_patience(PATIENCE);
        if self.is_of_cluster {
            // Replicas tell what they have, too.
            server.call(&["READONLY"]).await?;
        }
        Ok(server)
    }

    /// Whether keys of this slot are its own.
    pub fn owns(&self, slot: u16) -> bool {
        self.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

/// Refuses a server that cannot tell all.
fn check(address: &Address, facts: &Facts) -> Outcome {
    if facts.text("role") == "slave" {
        let (host, port) = (facts.text("master_host"), facts.text("master_port"));
        return Err(Failure::refused(format!(
            "{address} is a replica; name its master, {host}:{port}"
        )));
    }
    if facts.number("loading") != 0 {
        return Err(Failure::refused(format!(
            "{address} is loading its data; wait until it serves"
        )));
    }
    Ok(())
}
