//! Clients that append to lists and read them throughout a run, and record a [`ListHistory`] for
//! each key.
//!
//! Each client keeps its own routes until a request fails, so former leaders and former owners of a
//! slot keep receiving requests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};

use super::history::{ListHistory, Window};
use super::poll;

/// The prefix of the keys that the clients use.
const PREFIX: &str = "list:";
const KEY_COUNT: usize = 32;
pub const CLIENT_COUNT: u64 = 3;
/// Elements are padded, so that the logs grow enough to be compacted.
const ELEMENT_BYTES: usize = 200;
/// The pause between the requests of a client, which leaves CPU time for the nodes.
const REQUEST_INTERVAL: Duration = Duration::from_millis(40);
const REDIRECTS_MAX: usize = 3;
/// Error codes which promise that a request was not executed.
const REJECTIONS: [&str; 3] = ["CLUSTERDOWN", "LOADING", "TRYAGAIN"];

/// The number of requests with each outcome.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub reads: u64,
    pub acknowledged: u64,
    pub rejected: u64,
    pub unknown: u64,
}

#[derive(Default)]
struct State {
    lists: BTreeMap<String, ListHistory>,
    seeds: Vec<SocketAddr>,
    counts: Counts,
    /// The first violation that a client has found.
    violation: Option<anyhow::Error>,
}

impl State {
    fn list(&mut self, key: &str) -> &mut ListHistory {
        self.lists.entry(key.to_owned()).or_default()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no client panics")
}

/// The running clients. Dropping it stops them.
pub struct Workload {
    state: Arc<Mutex<State>>,
    is_stopped: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Workload {
    pub fn start(seed: u64, seeds: Vec<SocketAddr>) -> Workload {
        let state = Arc::new(Mutex::new(State { seeds, ..State::default() }));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let start_client = |client| {
            let (state, is_stopped) = (Arc::clone(&state), Arc::clone(&is_stopped));
            let mut rng = fastrand::Rng::with_seed(seed.wrapping_mul(CLIENT_COUNT) ^ client);
            thread::spawn(move || {
                let mut router = Router::default();
                while !is_stopped.load(Ordering::Relaxed) {
                    let key = format!("{PREFIX}{}", rng.usize(..KEY_COUNT));
                    let request = if rng.u8(..3) == 0 { read_and_observe } else { append };
                    if let Err(error) = request(&state, &mut router, &key) {
                        lock(&state).violation.get_or_insert(error.context(key));
                    }
                    thread::sleep(REQUEST_INTERVAL);
                }
            })
        };
        let clients = (0..CLIENT_COUNT).map(start_client).collect();
        Workload { state, is_stopped, clients }
    }

    /// Sets the addresses that a client tries when it has no route for a key.
    pub fn set_seeds(&self, seeds: Vec<SocketAddr>) {
        lock(&self.state).seeds = seeds;
    }

    pub fn counts(&self) -> Counts {
        lock(&self.state).counts
    }

    /// Records the first append to a new list, which the caller makes, and returns its element.
    pub fn begin_external(&self, key: &str) -> String {
        element(lock(&self.state).list(key).begin(Instant::now()))
    }

    /// Records that the append of [`Self::begin_external`] is committed.
    pub fn commit_external(&self, key: &str) -> Result<()> {
        lock(&self.state).list(key).commit(0, 0, Instant::now())
    }

    /// Reads every list, waits for a new acknowledged write, and reports any violation so far.
    pub fn verify(&self) -> Result<()> {
        let (acknowledged, mut router) = (self.counts().acknowledged, Router::default());
        for key in self.keys() {
            poll(&format!("{key} is readable"), || read_once(&self.state, &mut router, &key))
                .context(key)?;
        }
        poll("a write is acknowledged", || {
            Ok((self.counts().acknowledged > acknowledged).then_some(()))
        })?;
        lock(&self.state).violation.take().map_or(Ok(()), Err)
    }

    /// Checks that the servers at `seeds` hold a copy of every list as of `window`, under the
    /// original name with `prefix` prepended.
    pub fn verify_copy(&self, seeds: &[SocketAddr], prefix: &str, window: Window) -> Result<()> {
        let mut router = Router::default();
        for key in self.keys() {
            let copy = format!("{prefix}{key}");
            let contents = poll(&format!("{copy} is readable"), || router.read(seeds, &copy))?;
            let result = lock(&self.state).list(&key).check(&contents, window);
            result.with_context(|| format!("the copy {copy}"))?;
        }
        Ok(())
    }

    fn keys(&self) -> Vec<String> {
        lock(&self.state).lists.keys().cloned().collect()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            // A panic has already poisoned the lock and failed the run.
            let _ = client.join();
        }
    }
}

fn element(id: usize) -> String {
    format!("{id:0ELEMENT_BYTES$}")
}

fn append(state: &Mutex<State>, router: &mut Router, key: &str) -> Result<()> {
    let id = lock(state).list(key).begin(Instant::now());
    let seeds = lock(state).seeds.clone();
    let outcome = router.call(&seeds, &["RPUSH", key, &element(id)])?;
    let mut state = lock(state);
    match outcome {
        Outcome::Executed(Reply::Integer(len @ 1..)) => {
            state.counts.acknowledged += 1;
            state.list(key).commit(id, len as usize - 1, Instant::now())?;
        }
        Outcome::Executed(reply) => bail!("RPUSH returned {reply:?}"),
        Outcome::Rejected => {
            state.counts.rejected += 1;
            state.list(key).reject(id);
        }
        Outcome::Unknown => state.counts.unknown += 1,
    }
    Ok(())
}

fn read_and_observe(state: &Mutex<State>, router: &mut Router, key: &str) -> Result<()> {
    read_once(state, router, key).map(drop)
}

/// Reads a list and checks it. Returns `None` if no node served the read.
fn read_once(state: &Mutex<State>, router: &mut Router, key: &str) -> Result<Option<()>> {
    let (seeds, start) = (lock(state).seeds.clone(), Instant::now());
    let Some(contents) = router.read(&seeds, key)? else { return Ok(None) };
    let (window, mut state) = (Window::since(start), lock(state));
    state.counts.reads += 1;
    state.list(key).observe(&contents, window).map(Some)
}

enum Outcome {
    Executed(Reply),
    Rejected,
    Unknown,
}

/// A cluster client that never repeats a request which may have been executed.
#[derive(Default)]
struct Router {
    connections: BTreeMap<SocketAddr, RespConnection>,
    /// The node that last served each key.
    routes: BTreeMap<String, SocketAddr>,
    /// Advances after each failure.
    seed_index: usize,
}

impl Router {
    /// Sends a command whose key is `args[1]`. Fails on an error reply that clients cannot expect.
    fn call(&mut self, seeds: &[SocketAddr], args: &[&str]) -> Result<Outcome> {
        let route = self.routes.remove(args[1]);
        let mut address = route.unwrap_or(seeds[self.seed_index % seeds.len()]);
        let mut failure = Outcome::Rejected;
        for _ in 0..=REDIRECTS_MAX {
            let connection = match self.connections.entry(address) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => match RespConnection::connect(address) {
                    Ok(connection) => entry.insert(connection),
                    Err(_) => break,
                },
            };
            let Ok(reply) = connection.call(args) else {
                self.connections.remove(&address);
                failure = Outcome::Unknown;
                break;
            };
            let Some(error) = reply.as_error() else {
                self.routes.insert(args[1].to_owned(), address);
                return Ok(Outcome::Executed(reply));
            };
            match error.split(' ').collect::<Vec<_>>()[..] {
                ["MOVED", _, target] => {
                    address = target.parse().with_context(|| error.to_owned())?;
                    continue;
                }
                ["ERR", "outcome", "unknown:", ..] => failure = Outcome::Unknown,
                [code, ..] if REJECTIONS.contains(&code) => {}
                _ => bail!("{address} replied to {}: {error}", args[0]),
            }
            break;
        }
        self.seed_index += 1;
        Ok(failure)
    }

    /// Returns the IDs in a list, or `None` if no node served the read.
    fn read(&mut self, seeds: &[SocketAddr], key: &str) -> Result<Option<Vec<usize>>> {
        let Outcome::Executed(reply) = self.call(seeds, &["LRANGE", key, "0", "-1"])? else {
            return Ok(None);
        };
        let parse = |item: &Reply| {
            let item = text(item);
            ensure!(item.len() == ELEMENT_BYTES, "{key} has the corrupt element {item:?}");
            Ok(item.parse()?)
        };
        let items = reply.as_slice().context("LRANGE returns an array")?;
        items.iter().map(parse).collect::<Result<_>>().map(Some)
    }
}
