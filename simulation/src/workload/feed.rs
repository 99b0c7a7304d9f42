//! Feed workload: each client changes its own lists, and replays their change feed.
//!
//! A list only grows by one unique element, gets a TTL, or disappears. A record has the whole list,
//! so a change that is missing, repeated or out of order does not fit the record before it. In the
//! end, the replayed lists must be those of the keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::{Instant, sleep};

use super::{Context, parse_number};
use crate::client::{Client, Outcome};

/// The name, the stream and the prefix of a feed whose keys are written only by scripts that are undone.
pub(crate) const UNDONE: &str = "undone";

const KEYS: u64 = 6;
/// Lists are deleted from this length on. Longer ones may not fit into a record.
const LENGTH_MAX: i64 = 8;
/// A hundred records then fill the stream and the outboxes.
const ELEMENT_BYTES: usize = 160;
const GROUP: &str = "replay";
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the last records may take, without faults.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

const PUSH_TWICE: &str =
    "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('RPUSH', KEYS[1], ARGV[2])";

#[derive(Clone, Debug, Default, PartialEq)]
struct List {
    elements: Vec<u64>,
    expires: Option<u64>,
}

struct Feed {
    client: Client,
    prefix: String,
    stream: String,
    /// A shard that resumes without persistence cannot know that it has lost nothing.
    allows_resets: bool,
    /// The ID of the last record that has been replayed.
    position: String,
    lists: BTreeMap<String, List>,
    recorded: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

/// Runs until `context.stop` is set, and then until the feed has caught up.
pub async fn run(context: &mut Context) {
    let Some(mut feed) = Feed::create(context).await else { return };
    let mut paused_until = Instant::now();
    while !context.stop.get() {
        feed.change(context).await;
        if context.rng.below(200) == 0 {
            paused_until = Instant::now() + context.rng.millis(1000, 4000);
        }
        if Instant::now() >= paused_until && context.rng.percent(25) {
            feed.consume().await;
        }
        context.think().await;
    }
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    while let Err(difference) = feed.compare().await {
        assert!(Instant::now() < deadline, "the feed of {} {difference}", feed.prefix);
        sleep(RETRY_DELAY).await;
    }
    let invented: Vec<_> = feed.refused.intersection(&feed.recorded).collect();
    assert!(invented.is_empty(), "the feed of {} has the refused {invented:?}", feed.prefix);
}

impl Feed {
    /// Returns `None` if the run ends first.
    async fn create(context: &Context) -> Option<Feed> {
        // The colocation faults move the keys with this prefix.
        let (name, prefix) =
            (context.client.to_string(), format!("spread:feed:{}:", context.client));
        let stream = format!("{}changes:{name}", ["", "spread:"][context.client as usize % 2]);
        let mut client = context.connect();
        for command in [
            vec!["FEED.CREATE", &name, &stream, "PREFIX", &prefix, "VALUES", "MAXBYTES", "65536"],
            vec!["XGROUP", "CREATE", &stream, GROUP, "0"],
            vec!["FEED.CREATE", UNDONE, UNDONE, "PREFIX", UNDONE],
        ] {
            let is_done = |replies: Vec<Reply>| {
                replies[0].as_error().is_none_or(|text| text.starts_with("BUSYGROUP"))
            };
            while !client.pipeline(std::slice::from_ref(&command)).await.is_some_and(is_done) {
                if context.stop.get() {
                    return None;
                }
                sleep(RETRY_DELAY).await;
            }
        }
        Some(Feed {
            client,
            prefix,
            stream,
            allows_resets: context.is_in_memory,
            position: "0-0".into(),
            lists: BTreeMap::new(),
            recorded: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            refused: BTreeSet::new(),
        })
    }

    fn key(&self, number: u64) -> String {
        format!("{}{number}:{number}", self.prefix)
    }

    async fn change(&mut self, context: &mut Context) {
        let number = context.rng.below(KEYS);
        let (key, other) = (self.key(number), self.key((number + 1) % KEYS));
        let values = [context.next_value(), context.next_value()];
        let [first, second] = values.map(|value| format!("{value:0ELEMENT_BYTES$}"));
        let ttl = (1 + context.rng.below(800)).to_string();
        let (outcome, pushed) = match context.rng.below(10) {
            0 => (self.client.request(&["PEXPIRE", &key, &ttl, "NX"]).await, 0),
            1 => (self.client.request(&["EVAL", PUSH_TWICE, "1", &key, &first, &second]).await, 2),
            2 | 3 if context.uses_gateway => {
                let pushes: [&[&str]; 2] = [&["RPUSH", &key, &first], &["RPUSH", &other, &second]];
                (self.client.transaction(&pushes).await, 2)
            }
            _ => (self.client.request(&["RPUSH", &key, &first]).await, 1),
        };
        match outcome {
            Outcome::Reply(reply) => {
                self.acknowledged.extend(&values[..pushed]);
                let lengths = reply.as_slice().unwrap_or(std::slice::from_ref(&reply));
                for (key, length) in [key, other].iter().zip(lengths) {
                    if length.as_integer() >= Some(LENGTH_MAX) {
                        self.client.request(&["DEL", key]).await;
                    }
                }
            }
            Outcome::Refused => self.refused.extend(&values[..pushed]),
            Outcome::Unknown => {}
        }
    }

    /// Replays the new records, and lets the stream remove them. Returns false if there may be more.
    async fn consume(&mut self) -> bool {
        let start = format!("({}", self.position);
        let read = ["XRANGE", &self.stream, &start, "+", "COUNT", "30"];
        let Outcome::Reply(Reply::Array(entries)) = self.client.request(&read).await else {
            return false;
        };
        for entry in &entries {
            let Some([id, Reply::Array(fields)]) = entry.as_slice() else { panic!("{entry:?}") };
            id.as_str().expect("an ID is text").clone_into(&mut self.position);
            if !self.is_allowed_reset(entry) {
                self.replay(fields);
            }
        }
        self.client.request(&["XGROUP", "SETID", &self.stream, GROUP, &self.position]).await;
        entries.is_empty()
    }

    fn is_allowed_reset(&self, entry: &Reply) -> bool {
        let event = entry.as_slice().and_then(|it| it[1].as_slice()?[1].as_str());
        self.allows_resets && event == Some("reset")
    }

    fn replay(&mut self, fields: &[Reply]) {
        let field =
            |name| fields.chunks(2).find(|it| it[0].as_str() == Some(name)).map(|it| &it[1]);
        let text =
            |name| field(name).and_then(Reply::as_str).unwrap_or_else(|| panic!("{fields:?}"));
        let (value, _) = Reply::parse(text("value").as_bytes()).ok().flatten().expect("it is RESP");
        let list = List {
            elements: super::parse_list(&value),
            expires: field("expires").and_then(parse_number),
        };
        let (key, event) = (text("key"), text("event"));
        let before = self.lists.remove(key).unwrap_or_default();
        let fits = match (event, list.elements.split_last()) {
            ("set", Some((newest, rest))) if rest == before.elements => {
                list.expires == before.expires && self.recorded.insert(*newest)
            }
            ("set", _) => {
                list.elements == before.elements
                    && before.expires.is_none()
                    && list.expires.is_some()
            }
            ("expired", _) => list == before && list.expires.is_some(),
            _ => list == before,
        };
        assert!(fits, "record {} ({event} {key}) has {list:?} after {before:?}", self.position);
        if event == "set" {
            self.lists.insert(key.to_owned(), list);
        }
    }

    /// Returns how the replayed state differs from the keyspace.
    async fn compare(&mut self) -> Result<(), String> {
        if !self.consume().await {
            return Err("cannot be read to its end".into());
        }
        for key in (0..KEYS).map(|number| self.key(number)).collect::<Vec<_>>() {
            let Outcome::Reply(reply) = self.client.request(&["LRANGE", &key, "0", "-1"]).await
            else {
                return Err(format!("cannot be compared with {key}"));
            };
            let stored = super::parse_list(&reply);
            let replayed = self.lists.get(&key).cloned().unwrap_or_default().elements;
            if stored != replayed {
                return Err(format!("gives {replayed:?} for {key}, which has {stored:?}"));
            }
        }
        let undone = self.client.request(&["XRANGE", UNDONE, "-", "+"]).await;
        let is_clean = |entries: &[Reply]| entries.iter().all(|it| self.is_allowed_reset(it));
        if !matches!(&undone, Outcome::Reply(Reply::Array(entries)) if is_clean(entries)) {
            return Err(format!("is correct, but that of the undone writes has {undone:?}"));
        }
        let missing: Vec<_> = self.acknowledged.difference(&self.recorded).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("lacks the acknowledged {missing:?}")) }
    }
}
