//! Hosts that vanish without resetting their connections, so that peers notice only silence.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout;

use super::network::set_isolated;
use super::{Fault, pick_index};
use crate::client::{Client, connect_to_gateway};
use crate::harness::Harness;
use crate::invariants::job_retention;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// How long the worker has to connect and block before the host vanishes.
const SETUP_TIME: Duration = Duration::from_millis(150);

/// A host loses its network and its power. If it has a standalone port, a worker is blocked there.
#[derive(Debug)]
struct Vanish {
    node: usize,
    key: String,
    due_at: Cell<Option<Duration>>,
}

pub fn vanish(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let (node, key) = (pick_index(rng, spec.node_count()), format!("jobs:{}", rng.next_u64()));
    Rc::new(Vanish { node, key, due_at: Cell::default() })
}

impl Fault for Vanish {
    fn begin(&self, harness: &mut Harness) {
        self.due_at.set(Some(harness.sim.elapsed() + SETUP_TIME));
        let (node, key) = (self.node, self.key.clone());
        harness.spawn_admin_task(async move |admin| {
            let address = admin.address(node);
            if let Ok(Ok(mut worker)) = timeout(SETUP_TIME / 2, connect_to_gateway(&address)).await
            {
                let _ = timeout(SETUP_TIME * 2, worker.query(&["BRPOP", &key, "0"])).await;
            }
        });
    }

    fn after_step(&self, harness: &mut Harness) {
        if self.due_at.get().is_none_or(|at| harness.sim.elapsed() < at) {
            return;
        }
        self.due_at.set(None);
        set_isolated(harness, &[self.node], true);
        harness.nodes.crash(&mut harness.sim, self.node);
        let producer = Client::new(harness.nodes.seeds(), self.node + 1, true);
        let key = self.key.clone();
        harness.spawn_admin_task(async move |_| job_retention::check(producer, &key).await);
    }

    fn end(&self, harness: &mut Harness) {
        if self.due_at.take().is_none() {
            set_isolated(harness, &[self.node], false);
            harness.nodes.restart_stopped(&mut harness.sim);
        }
    }
}
