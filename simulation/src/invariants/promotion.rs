//! Promotion checker: the promoted site has a prefix of each key's history, which includes every write
//! that was acknowledged before the times that the promotion reports. It loses none of its own writes.
//!
//! Source: the consistent prefix guarantee of Terry, "Replicated Data Consistency Explained Through
//! Baseball", CACM 2013.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Outcome, connect};
use crate::machine::START_TIME_MS;
use crate::nodes::SeedNodes;

/// Enough keys that most migrations move some.
const KEYS: u64 = 24;
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// Numbers that are appended to lists until the primary site is lost.
#[derive(Default)]
pub struct Journal {
    /// Each acknowledged number, with the Unix time of its reply in milliseconds.
    writes: RefCell<Vec<(u64, u64)>>,
    /// The numbers that a node of the promoted site has acknowledged.
    promoted_writes: RefCell<Vec<u64>>,
    is_closed: Cell<bool>,
    /// The earliest time that a promotion has reported for a shard.
    complete_until_ms: Cell<Option<u64>>,
}

impl Journal {
    /// Appends numbers until [`Journal::close`].
    pub async fn write(&self, nodes: SeedNodes) {
        let mut client = Client::new(nodes, 0, true);
        for number in 0.. {
            let outcome = client.request(&["RPUSH", &key(number), &number.to_string()]).await;
            // A later reply can come from the promoted site.
            if self.is_closed.get() {
                return;
            }
            if matches!(outcome, Outcome::Reply(Reply::Integer(_))) {
                let elapsed = turmoil::sim_elapsed().unwrap_or_default();
                self.writes.borrow_mut().push((number, START_TIME_MS + elapsed.as_millis() as u64));
            }
            sleep(WRITE_INTERVAL).await;
        }
    }

    /// Keeps offering numbers from `first` on to one node of the site that is being promoted.
    pub async fn write_to_standby(&self, address: &str, first: u64) {
        let mut numbers = first..;
        loop {
            if let Ok(mut connection) = connect(address).await {
                for number in numbers.by_ref() {
                    let push = ["RPUSH", &key(number), &number.to_string()];
                    match timeout(WRITE_INTERVAL * 20, connection.query(&push)).await {
                        Ok(Ok(Reply::Integer(_))) => self.promoted_writes.borrow_mut().push(number),
                        Ok(Ok(_)) => {}
                        _ => break,
                    }
                }
            }
            sleep(WRITE_INTERVAL).await;
        }
    }

    pub fn close(&self) {
        self.is_closed.set(true);
    }

    /// Records the time up to which a promotion claims that a shard has all writes.
    pub fn record_report(&self, time_ms: u64) {
        self.complete_until_ms.update(|until| Some(until.map_or(time_ms, |it| it.min(time_ms))));
    }

    /// Reads the lists, and compares them with the acknowledged writes.
    ///
    /// # Panics
    /// Panics if a write is missing that a later one follows, or that no report covers.
    pub async fn check(&self, nodes: SeedNodes) {
        let (mut client, writes) = (Client::new(nodes, 0, true), self.writes.take());
        for list in 0..KEYS {
            let stored: BTreeSet<u64> = loop {
                let outcome = client.request(&["LRANGE", &key(list), "0", "-1"]).await;
                if let Outcome::Reply(Reply::Array(items)) = outcome {
                    break items.iter().filter_map(|item| item.as_str()?.parse().ok()).collect();
                }
            };
            let is_lost = |number: &u64| number % KEYS == list && !stored.contains(number);
            let lost = self.promoted_writes.borrow().iter().copied().find(is_lost);
            assert_eq!(lost, None, "the promoted site has lost a write that it acknowledged");
            let own = writes.iter().filter(|(number, _)| number % KEYS == list);
            let mut lost = own.skip_while(|(number, _)| stored.contains(number));
            let Some((first, time_ms)) = lost.next() else { continue };
            let until_ms = self.complete_until_ms.get();
            assert!(
                until_ms.is_some_and(|until_ms| until_ms <= time_ms + 1),
                "write {first} at {time_ms} is lost, but the report covers only those after {until_ms:?}"
            );
            let later = lost.find(|(number, _)| stored.contains(number));
            assert_eq!(later, None, "write {first} is lost, but a later one of its key is not");
        }
    }
}

fn key(number: u64) -> String {
    format!("journal:{}", number % KEYS)
}
