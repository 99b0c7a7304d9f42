//! Merges the events of all nodes into one timeline without duplicates.

use std::collections::VecDeque;

use quoris_resp::Reply;
use quoris_storage::utc;
use serde_json::{Value, json};

use crate::{address::Address, connect::ReplyExt};

/// Identical events from different nodes within this window count as one.
const DEDUP_WINDOW_MS: u64 = 10_000;

/// One entry of a node's event log.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Milliseconds since the Unix epoch, by that node's clock.
    pub at_ms: u64,
    /// The event's ID within that node's log: time and sequence number.
    pub id: (u64, u64),
    /// The node that logged the event.
    pub node: Address,
    /// The human-readable description.
    pub text: String,
    /// Whether other nodes log the same event.
    is_cluster_wide: bool,
    /// The structured form of the event.
    details: Value,
}

impl Event {
    /// Parses one element of a reply to `CLUSTER EVENTS`.
    pub fn parse(reply: &Reply, node: &Address) -> Option<Self> {
        let text = |name: &str| reply.field(name)?.text();
        let id = text("id")?;
        let (ms, number) = id.split_once('-')?;
        Some(Self {
            at_ms: text("time")?.parse().ok()?,
            id: (ms.parse().ok()?, number.parse().ok()?),
            node: node.clone(),
            text: text("text")?,
            is_cluster_wide: text("shared")? == "1",
            details: serde_json::from_str(&text("json")?).ok()?,
        })
    }

    /// Formats the event as text. Control characters are replaced, because clients can inject them
    /// through directive values.
    pub fn to_line(&self) -> String {
        let text = self.text.replace(char::is_control, " ");
        format!("{}  {}  {text}", utc::format(self.at_ms), self.node)
    }

    pub fn to_json(&self) -> Value {
        json!({
            "time": utc::format(self.at_ms),
            "unix_ms": self.at_ms,
            "node": self.node,
            "text": self.text,
            "details": self.details,
        })
    }

    /// Returns the key by which duplicates are recognized: the details without durations. `None`
    /// for events that are not shared.
    fn dedup_key(&self) -> Option<Value> {
        let mut key = self.details.clone();
        key.as_object_mut()?.retain(|name, _| !name.ends_with("_ms"));
        self.is_cluster_wide.then_some(key)
    }
}

/// Drops events that another node has already reported.
#[derive(Debug, Default)]
pub struct EventMerger {
    /// The time in Unix milliseconds and the deduplication key of each recent shared event.
    seen: VecDeque<(u64, Value)>,
}

impl EventMerger {
    /// Sorts events by time and returns those that are not duplicates.
    pub fn merge(&mut self, mut events: Vec<Event>) -> Vec<Event> {
        events.sort_by(|left, right| {
            (left.at_ms, &left.node, left.id).cmp(&(right.at_ms, &right.node, right.id))
        });
        events.retain(|event| self.is_first_report(event));
        events
    }

    fn is_first_report(&mut self, event: &Event) -> bool {
        let Some(key) = event.dedup_key() else { return true };
        let at_ms = event.at_ms;
        while self.seen.front().is_some_and(|(seen_ms, _)| seen_ms + DEDUP_WINDOW_MS < at_ms) {
            self.seen.pop_front();
        }
        let is_known = self.seen.iter().any(|(_, seen)| *seen == key);
        if !is_known {
            self.seen.push_back((at_ms, key));
        }
        !is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(port: u16, at_ms: u64, json: &str, is_cluster_wide: bool) -> Event {
        Event {
            at_ms,
            id: (at_ms, 0),
            node: Address::new("127.0.0.1", port),
            text: json.into(),
            is_cluster_wide,
            details: serde_json::from_str(json).expect("the details are valid JSON"),
        }
    }

    fn times(events: &[Event]) -> Vec<u64> {
        events.iter().map(|event| event.at_ms).collect()
    }

    #[test]
    fn shared_event_is_reported_once() {
        let (lost, found) = (r#"{"event":"lost","node":"x"}"#, |ms: u64| {
            format!(r#"{{"event":"found","silent_ms":{ms}}}"#)
        });
        let mut merger = EventMerger::default();
        let unique = merger.merge(vec![
            event(2, 1300, lost, true),
            event(1, 1000, lost, true),
            event(1, 5000, &found(4000), true),
            event(3, 5100, &found(4100), true),
            event(3, 20_000, lost, true),
        ]);
        assert_eq!(times(&unique), [1000, 5000, 20_000]);
        // One node reports the event late.
        assert_eq!(times(&merger.merge(vec![event(2, 20_500, lost, true)])), [0; 0]);
    }

    #[test]
    fn per_node_event_is_reported_for_each_node() {
        let started = r#"{"event":"started"}"#;
        let events = vec![event(2, 1000, started, false), event(1, 1000, started, false)];
        let unique = EventMerger::default().merge(events);
        assert_eq!(unique.iter().map(|event| event.node.port).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn event_line_strips_control_characters() {
        let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        let reply = Reply::Array(vec![
            bulk("id"),
            bulk("5000-1"),
            bulk("time"),
            Reply::Integer(5000),
            bulk("text"),
            bulk("a\u{1b}[2Jb\n"),
            bulk("shared"),
            Reply::Integer(0),
            bulk("json"),
            bulk("{}"),
        ]);
        let event = Event::parse(&reply, &Address::new("h", 1)).expect("the event is well formed");
        assert_eq!(event.id, (5000, 1));
        assert_eq!(event.to_line(), "1970-01-01T00:00:05.000Z  h:1  a [2Jb ");
        assert_eq!(Event::parse(&Reply::Array(vec![]), &Address::new("h", 1)), None);
    }
}
