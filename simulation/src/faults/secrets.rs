//! Rotation of the cluster secret, in the phases of `cluster-cli rotate-secret`.
//!
//! A rotation ends at the first node that does not answer, or where the operator interrupts it.
//! Rotations may overlap. In every case the nodes must still reach each other, which the liveness
//! checks verify.

use std::rc::Rc;

use quoris_topology::Secret;

use super::{Fault, pick_index};
use crate::harness::{AdminClient, Harness};
use crate::profile::ClusterSpec;
use crate::random::Random;

const PHASES: [&str; 3] = ["ACCEPT", "PRESENT", "RETIRE"];

#[derive(Clone, Copy, Debug)]
struct RotateSecret {
    node_count: usize,
    /// The operator interrupts the rotation after this many requests.
    requests_max: usize,
    seed: u64,
}

pub fn rotate(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node_count = spec.node_count();
    let requests_max = 1 + pick_index(rng, 2 * PHASES.len() * node_count);
    Rc::new(RotateSecret { node_count, requests_max, seed: rng.next_u64() })
}

impl Fault for RotateSecret {
    fn begin(&self, harness: &mut Harness) {
        let versions = harness
            .nodes
            .members()
            .map(|(_, node)| node.shard.cluster().view.bootstrap_config().secret_versions().1);
        let versions: Vec<_> = versions.collect();
        if versions.len() < self.node_count {
            return;
        }
        let (rotation, version) = (*self, versions.iter().flatten().max().unwrap_or(&0) + 1);
        harness.spawn_admin_task(async move |admin| _ = rotation.run(&admin, version).await);
    }
}

impl RotateSecret {
    async fn run(self, admin: &AdminClient, version: u64) -> Option<()> {
        let mut rng = Random::new(self.seed);
        let (secret, version) = (Secret::from_random(random_bytes(&mut rng)), version.to_string());
        let on_each_node = |phase| (0..self.node_count).map(move |node| (phase, node));
        for (phase, node) in PHASES.into_iter().flat_map(on_each_node).take(self.requests_max) {
            let mut sealed = None;
            if phase == "ACCEPT" {
                let key = admin.send_to(node, &["CLUSTER", "PLANKEY"]).await?;
                sealed = secret.seal_for(key.as_str()?, random_bytes(&mut rng));
            }
            let mut command = vec!["CLUSTER", "SECRET", phase, &version];
            command.extend(sealed.as_deref());
            admin.send_to(node, &command).await?;
        }
        Some(())
    }
}

fn random_bytes<const N: usize>(rng: &mut Random) -> [u8; N] {
    [(); N].map(|()| rng.next_u64() as u8)
}
