//! Keys on their way into a cluster: every request goes to whoever leads the slot of its key now.
//!
//! A request that a change of leader has cost is sent again. So it must do no harm to be made twice.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use quoris_resp::{Reply, encode_command};
use quoris_topology::key_slot;
use tokio::time::{Instant, sleep};

use crate::{
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    login::Login,
    view::{Member, Shard, View},
    wire::Connection,
};

/// How long a node may take for what it is sent at once: a value may be big.
pub const PATIENCE: Duration = Duration::from_mins(2);

/// How long a shard may be without a leader.
const LEADERLESS_MAX: Duration = Duration::from_mins(1);

/// Errors after which another try may succeed, by their codes.
const TRANSIENT: [&str; 7] =
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"];

/// A request about one key.
pub struct Request {
    db: u16,
    slot: u16,
    bytes: Vec<u8>,
}

impl Request {
    /// A command whose key is this one.
    pub fn about(key: &[u8], db: u16, words: &[&[u8]]) -> Request {
        Request { slot: key_slot(key).get(), ..Request::of_any(db, words) }
    }

    /// A command that any leader takes.
    pub fn of_any(db: u16, words: &[&[u8]]) -> Request {
        let mut bytes = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
        encode_command(&mut bytes, words.iter().copied());
        Request { db, slot: 0, bytes }
    }
}

/// The cluster that is written to.
pub struct Writer {
    seed: Endpoint,
    login: Login,
    view: View,
    links: BTreeMap<Endpoint, Link>,
}

/// A connection to a leader, and the database that it has selected.
struct Link {
    node: Connection,
    db: u16,
}

/// A request and its place among those that were asked for.
type Placed<T> = (usize, T);

impl Writer {
    /// A writer to the cluster that `seed` belongs to and that looks so.
    pub fn new(seed: &Endpoint, login: Login, view: View) -> Writer {
        Writer { seed: seed.clone(), login, view, links: BTreeMap::new() }
    }

    /// A connection of its own to some node of the cluster.
    pub async fn connect(&self) -> Outcome<Connection> {
        Connection::open_as(&self.seed, &self.login).await
    }

    /// Has the leaders carry requests out, again and again if they change. Returns the replies, in the
    /// order of the requests. A request that is refused for good is a failure.
    pub async fn deliver(&mut self, requests: Vec<Request>) -> Outcome<Vec<Reply>> {
        let deadline = Instant::now() + LEADERLESS_MAX;
        let mut replies: Vec<Reply> = requests.iter().map(|_| Reply::Null).collect();
        let mut requests: Vec<Placed<Request>> = requests.into_iter().enumerate().collect();
        let mut backoff = None;
        while !requests.is_empty() {
            let mut shares: BTreeMap<Endpoint, Vec<Placed<Request>>> = BTreeMap::new();
            for (place, request) in requests {
                shares.entry(self.leader_of(request.slot)).or_default().push((place, request));
            }
            let sent = shares.into_iter().map(|(address, share)| {
                let link = self.links.remove(&address);
                send(address, link, share, &self.login)
            });
            let (mut left, mut reason) = (Vec::new(), None);
            for sent in join_all(sent).await {
                let Sent { address, link, done, undone, problem } = sent?;
                self.links.extend(link.map(|link| (address, link)));
                done.into_iter().for_each(|(place, reply)| replies[place] = reply);
                left.extend(undone);
                reason = problem.or(reason);
            }
            requests = left;
            if let Some(reason) = reason {
                if Instant::now() >= deadline {
                    return Err(Failure::unfinished(format!("{reason}; run it again")));
                }
                sleep(backoff.get_or_insert_with(crate::retry::backoff).next_delay()).await;
                self.look_again().await;
            }
        }
        Ok(replies)
    }

    fn leader_of(&self, slot: u16) -> Endpoint {
        let owns = |ranges: &[(u16, u16)]| ranges.iter().any(|(a, b)| (*a..=*b).contains(&slot));
        let shard = self.view.shards.iter().find(|shard| owns(&shard.slots));
        let leader: Option<&Member> = shard.and_then(Shard::leader);
        // Whoever is asked instead says that it does not lead, and then it is looked again.
        leader.map_or(self.seed.clone(), Member::endpoint)
    }

    /// Asks who leads, whoever answers first.
    async fn look_again(&mut self) {
        let known: Vec<Endpoint> = self.view.members().map(Member::endpoint).collect();
        for address in known {
            let node = Connection::open_as(&address, &self.login).await;
            let Ok(mut node) = node else { continue };
            let Ok(view) = node.view().await else { continue };
            let led = |shard: &Shard| shard.slots.is_empty() || shard.leader().is_some();
            if view.shards.iter().all(led) {
                self.view = view;
                return;
            }
        }
    }
}

/// What came of sending a share.
struct Sent {
    address: Endpoint,
    link: Option<Link>,
    done: Vec<Placed<Reply>>,
    undone: Vec<Placed<Request>>,
    problem: Option<String>,
}

async fn send(
    address: Endpoint,
    link: Option<Link>,
    share: Vec<Placed<Request>>,
    login: &Login,
) -> Outcome<Sent> {
    let link = if let Some(link) = link {
        Ok(link)
    } else {
        let node = Connection::open_as(&address, login).await;
        node.map(|node| Link { node, db: 0 })
    };
    let in_vain = |address, undone, problem: Failure| {
        let problem = Some(problem.to_string());
        Ok(Sent { address, link: None, done: Vec::new(), undone, problem })
    };
    let mut link = match link {
        Ok(link) => link,
        Err(problem) => return in_vain(address, share, problem),
    };
    let mut bytes = Vec::new();
    // Whether a reply is to a change of the database.
    let mut is_turn = Vec::new();
    for (_, request) in &share {
        if link.db != request.db {
            let number = request.db.to_string();
            encode_command(&mut bytes, [&b"SELECT"[..], number.as_bytes()].into_iter());
            is_turn.push(true);
            link.db = request.db;
        }
        bytes.extend_from_slice(&request.bytes);
        is_turn.push(false);
    }
    let replies = match link.node.pipeline(&bytes, is_turn.len(), PATIENCE).await {
        Ok(replies) => replies,
        Err(problem) => return in_vain(address, share, problem),
    };
    let mut sent =
        Sent { address, link: Some(link), done: Vec::new(), undone: Vec::new(), problem: None };
    let mut share = share.into_iter();
    for (reply, is_turn) in replies.into_iter().zip(is_turn) {
        let text = reply.as_error();
        let passes = text.is_some_and(|text| TRANSIENT.iter().any(|code| text.starts_with(code)));
        if let Some(text) = text.filter(|_| is_turn || !passes) {
            return Err(Failure::unfinished(format!("{} refused a key: {text}", sent.address)));
        }
        if is_turn {
            continue;
        }
        let (place, request) = share.next().expect("a reply for each");
        if let Some(text) = text {
            sent.problem = Some(format!("{}: {text}", sent.address));
            sent.undone.push((place, request));
        } else {
            sent.done.push((place, reply));
        }
    }
    Ok(sent)
}
