//! A background redis-rs writer that records exactly which writes were acknowledged.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;
use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Commands as _, RedisResult};

/// Enough counters to reach every shard.
const COUNTERS: usize = 24;

/// The pause of a paced writer after every two writes.
pub const PAUSE: Duration = Duration::from_millis(20);

/// The acknowledged writes of a [`Writer`].
#[derive(Clone, Debug, Default)]
pub struct AcknowledgedWrites {
    prefix: String,
    /// The numbers of the keys whose `SET` was acknowledged.
    keys: Vec<u64>,
    /// The number of acknowledged increments of each counter.
    counters: Vec<u64>,
    /// The errors that redis-rs returned after its own retries.
    errors: Vec<String>,
}

/// A handle to the writer thread.
pub struct Writer {
    /// The number of rounds in which every write was acknowledged.
    rounds: Arc<AtomicU64>,
    /// The value of `rounds` at which the writer stops.
    stop_at_round: Arc<AtomicU64>,
    thread: JoinHandle<AcknowledgedWrites>,
}

/// Connects a redis-rs cluster client to the running nodes.
pub fn connect(cluster: &Cluster) -> ClusterConnection {
    let addresses = cluster.nodes.iter().filter(|node| node.pid().is_some());
    connect_to(&addresses.map(Node::address).collect::<Vec<_>>())
}

/// Connects a redis-rs cluster client to the given seed nodes.
pub fn connect_to(addresses: &[SocketAddr]) -> ClusterConnection {
    let urls: Vec<String> = addresses.iter().map(|address| format!("redis://{address}")).collect();
    wait::until("redis-rs connects", || {
        // The default retry policy would wait minutes for a dead node.
        let client = ClusterClient::builder(urls.clone()).retries(3).max_retry_wait(100);
        let client = client.response_timeout(Duration::from_secs(30));
        client.build().ok()?.get_connection().ok()
    })
}

impl Writer {
    /// Starts writing keys with `prefix`, and returns after the first successful round.
    pub fn start(cluster: &Cluster, prefix: &str) -> Writer {
        Writer::start_at(cluster.addresses(), prefix, Duration::ZERO)
    }

    /// Like [`Writer::start`], for long scenarios that do not need a write in flight at all times.
    pub fn start_paced(cluster: &Cluster, prefix: &str) -> Writer {
        Writer::start_at(cluster.addresses(), prefix, PAUSE)
    }

    /// Like [`Writer::start`], with explicit seed nodes and a pause after every two writes.
    pub fn start_at(addresses: Vec<SocketAddr>, prefix: &str, pause: Duration) -> Writer {
        let (rounds, stop_at_round) =
            (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(u64::MAX)));
        let shared = (Arc::clone(&rounds), Arc::clone(&stop_at_round));
        let prefix = prefix.to_owned();
        let thread = std::thread::spawn(move || {
            let mut written = AcknowledgedWrites {
                prefix,
                counters: vec![0; COUNTERS],
                ..AcknowledgedWrites::default()
            };
            let (mut connection, mut number) = (connect_to(&addresses), 0);
            while shared.0.load(Ordering::SeqCst) < shared.1.load(Ordering::SeqCst) {
                if written.write_round(&mut connection, &mut number, pause) {
                    shared.0.fetch_add(1, Ordering::SeqCst);
                } else {
                    // Reconnect, because redis-rs may not discover the new leader by itself.
                    connection = connect_to(&addresses);
                }
            }
            written
        });
        let writer = Writer { rounds, stop_at_round, thread };
        writer.wait_for_rounds(1);
        writer
    }

    /// Waits for `extra_rounds` additional rounds without errors.
    pub fn wait_for_rounds(&self, extra_rounds: u64) {
        let target = self.rounds.load(Ordering::SeqCst) + extra_rounds;
        wait::until("all writes are acknowledged", || {
            assert!(!self.thread.is_finished(), "the writer has failed");
            (self.rounds.load(Ordering::SeqCst) >= target).then_some(())
        });
    }

    /// Stops the writer after at least one more complete round without errors.
    pub fn finish(self) -> AcknowledgedWrites {
        self.stop_at_round.store(self.rounds.load(Ordering::SeqCst) + 2, Ordering::SeqCst);
        wait::until("the writer has finished", || self.thread.is_finished().then_some(()));
        self.thread.join().expect("the thread does not panic")
    }
}

impl AcknowledgedWrites {
    /// Increments every counter and sets as many new keys. Returns whether all writes were
    /// acknowledged.
    fn write_round(
        &mut self,
        connection: &mut ClusterConnection,
        number: &mut u64,
        pause: Duration,
    ) -> bool {
        for counter in 0..COUNTERS {
            std::thread::sleep(pause);
            *number += 1;
            let key = self.key(*number);
            let set: RedisResult<()> = connection.set(&key, format!("{key} is here"));
            let count: RedisResult<u64> = connection.incr(self.counter_key(counter), 1);
            if set.is_ok() {
                self.keys.push(*number);
            }
            if count.is_ok() {
                self.counters[counter] += 1;
            }
            let errors = [set.err(), count.err()].into_iter().flatten();
            let errors: Vec<String> = errors.map(|error| error.to_string()).collect();
            if !errors.is_empty() {
                self.errors.extend(errors);
                return false;
            }
        }
        true
    }

    fn key(&self, number: u64) -> String {
        format!("{}:key:{number}", self.prefix)
    }

    fn counter_key(&self, number: usize) -> String {
        format!("{}:counter:{number}", self.prefix)
    }

    /// Returns the number of acknowledged writes.
    pub fn count(&self) -> u64 {
        self.keys.len() as u64 + self.counters.iter().sum::<u64>()
    }

    /// Asserts that no write failed.
    pub fn assert_no_errors(&self) -> &AcknowledgedWrites {
        assert_eq!(self.errors, Vec::<String>::new(), "errors in {} writes", self.count());
        self
    }

    /// Asserts that every acknowledged write is present.
    pub fn assert_present(&self, cluster: &Cluster) {
        self.assert_present_via(connect(cluster));
    }

    /// Like [`Self::assert_present`], on an existing connection.
    pub fn assert_present_via(&self, mut connection: ClusterConnection) {
        for number in &self.keys {
            let key = self.key(*number);
            let found: Option<String> =
                wait::until("the read succeeds", || connection.get(&key).ok());
            assert_eq!(found, Some(format!("{key} is here")));
        }
        for (number, acknowledged) in self.counters.iter().enumerate() {
            let key = self.counter_key(number);
            let found: Option<u64> = wait::until("the read succeeds", || connection.get(&key).ok());
            assert!(found >= Some(*acknowledged), "counter {number}: {found:?} of {acknowledged}");
        }
    }
}
