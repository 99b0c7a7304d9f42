//! The harness that faults act on: the simulated network, its nodes, and simulated operators who
//! send administrative commands.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_resp::Reply;
use turmoil::Sim;

use crate::client::ask;
use crate::trace::Trace;
use crate::world::{Nodes, PORT, Seeds};

/// The number of times an operator tries a command that fails transiently.
const ATTEMPTS: usize = 12;
const PATIENCE: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(100);

/// The parts of a run that a fault can manipulate.
pub struct Stage {
    pub sim: Sim<'static>,
    pub nodes: Nodes,
    pub trace: Trace,
    /// The number of operator tasks spawned so far.
    errands: u32,
    /// The number of operator tasks still running.
    open: Rc<Cell<u32>>,
}

/// A simulated administrator who sends commands to nodes, with retries.
pub struct Operator {
    ips: Vec<String>,
    seeds: Seeds,
    trace: Trace,
}

impl Stage {
    pub fn new(sim: Sim<'static>, nodes: Nodes) -> Stage {
        Stage { sim, nodes, trace: Trace::default(), errands: 0, open: Rc::default() }
    }

    /// Adds a timestamped line to the trace.
    pub fn note(&self, what: &str) {
        self.trace.line(self.sim.elapsed(), what);
    }

    /// Runs `run` in the background as a new turmoil client.
    pub fn errand(&mut self, run: impl AsyncFnOnce(Operator) + 'static) {
        let operator = Operator {
            ips: self.nodes.ips(),
            seeds: self.nodes.seeds(),
            trace: self.trace.clone(),
        };
        self.errands += 1;
        self.open.set(self.open.get() + 1);
        let open = Rc::clone(&self.open);
        self.sim.client(format!("operator{}", self.errands), async move {
            run(operator).await;
            open.set(open.get() - 1);
            Ok(())
        });
    }

    /// Returns whether all operator tasks have finished.
    pub fn is_quiet(&self) -> bool {
        self.open.get() == 0
    }
}

impl Operator {
    /// Returns the IP address of a node.
    pub fn ip(&self, node: usize) -> String {
        self.ips[node].clone()
    }

    /// Adds a node to the clients' seed list.
    pub fn announce(&self, node: usize) {
        self.seeds.add(format!("{}:{PORT}", self.ips[node]));
    }

    /// Removes a node from the clients' seed list.
    pub fn withdraw(&self, node: usize) {
        self.seeds.remove(&format!("{}:{PORT}", self.ips[node]));
    }

    /// Sends a command to one node. Returns `None` if it fails permanently or all attempts fail.
    pub async fn tell(&self, node: usize, words: &[&str]) -> Option<Reply> {
        self.insist(words, |_| format!("{}:{PORT}", self.ips[node])).await
    }

    /// Like [`Operator::send_to`], but tries the seed nodes in rotation.
    pub async fn tell_anybody(&self, words: &[&str]) -> Option<Reply> {
        let seeds = self.seeds.all();
        self.insist(words, |attempt| seeds[attempt % seeds.len()].clone()).await
    }

    /// Like [`Operator::send_to_any`], but skips one node. Returns `None` if there is no other.
    pub async fn tell_others(&self, than: usize, words: &[&str]) -> Option<Reply> {
        let mut seeds = self.seeds.all();
        seeds.retain(|seed| *seed != format!("{}:{PORT}", self.ips[than]));
        if seeds.is_empty() {
            return None;
        }
        self.insist(words, |attempt| seeds[attempt % seeds.len()].clone()).await
    }

    async fn insist(&self, words: &[&str], whom: impl Fn(usize) -> String) -> Option<Reply> {
        let mut last = String::new();
        for attempt in 0..ATTEMPTS {
            match ask(&whom(attempt), words, PATIENCE).await {
                Ok(Reply::Error(problem)) => {
                    // An ERR reply is permanent, unless it reports an unknown outcome, which must
                    // be retried until it is settled.
                    let is_final =
                        problem.starts_with("ERR") && !problem.ends_with("may still be applied");
                    last = problem;
                    if is_final {
                        break;
                    }
                }
                Ok(reply) => {
                    self.note(words, "done");
                    return Some(reply);
                }
                Err(error) => last = error.to_string(),
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.note(words, &last);
        None
    }

    fn note(&self, words: &[&str], outcome: &str) {
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let shown: String = words.join(" ").chars().take(120).collect();
        self.trace.line(now, &format!("{shown}: {outcome}"));
    }
}
