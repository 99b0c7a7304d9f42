//! The cluster secrets of a node, and their rotation.
//!
//! Every secret has a version. The secret from the plan or from `cluster-secret-file` is version 0.
//! `cluster-cli rotate-secret` chooses a version above all existing ones, and completes each
//! [`RotationStep`] on all nodes before it starts the next.
//!
//! **Invariant: every node accepts the secret that any node presents.** A version is presented only
//! after all nodes have accepted it, the presented version never decreases, and a version is
//! retired only after all nodes present a higher one. This holds for any interleaving of rotations,
//! so they need no lock, and a new rotation supersedes an interrupted one.
//!
//! The keyring is stored in the metadata as JSON. Once it is stored, it takes precedence over the
//! plan and `cluster-secret-file`:
//!
//! ```text
//! {"presented": 1, "accepted": {"1": "…", "2": "…"}}
//! ```

use std::collections::BTreeMap;

use quoris_bus::BusTls;
use quoris_storage::{DataDir, Meta, MetaError};
use quoris_topology::{Plan, Secret};
use quoris_types::ReplyCode;
use serde::{Deserialize, Serialize};

use super::{BootstrapConfig, BootstrapConfigError};

const KEYRING_KEY: &[u8] = b"node/keyring";

/// A phase of a rotation on one node. Each is idempotent.
#[derive(Clone, Debug)]
pub enum RotationStep {
    /// Also accept this secret from peers.
    Accept(Secret),
    /// Authenticate to peers with this version.
    Present,
    /// Forget all lower versions.
    Retire,
}

/// The reason why a [`RotationStep`] failed.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error("a cluster secret must have 16 to 1024 visible ASCII characters")]
    InvalidSecret,
    #[error("another rotation has superseded this one")]
    Superseded,
    #[error("this node has not completed the previous phase of the rotation")]
    OutOfOrder,
    /// The step may or may not take effect at the next start. Both outcomes are safe.
    #[error("failed to store the cluster secrets: {0} {code}", code = ReplyCode::StorageFailed)]
    Meta(#[from] MetaError),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Keyring {
    /// A key of `accepted`.
    presented: u64,
    accepted: BTreeMap<u64, Secret>,
}

impl Keyring {
    fn new(secret: Secret) -> Self {
        Self { presented: 0, accepted: BTreeMap::from([(0, secret)]) }
    }

    /// Returns the stored keyring or, if there is none, one with the `initial` secret.
    pub(super) fn load(
        meta: &Meta,
        data: &DataDir,
        initial: &quoris_bus::Secret,
        is_from_file: bool,
    ) -> Result<Self, BootstrapConfigError> {
        let initial = Secret(initial.reveal().to_owned());
        let Some(bytes) = meta.get(KEYRING_KEY) else { return Ok(Self::new(initial)) };
        // The parser's error is dropped because it may quote a secret.
        let keyring = serde_json::from_slice(&bytes).ok().filter(Self::is_valid);
        let keyring = keyring.ok_or_else(|| BootstrapConfigError::Corrupt {
            path: data.meta_dir(),
            reason: "the stored cluster secrets are malformed".to_owned(),
        })?;
        if is_from_file && keyring.accepted[&keyring.presented] != initial {
            tracing::warn!(
                "ignoring cluster-secret-file, which does not contain the current cluster secret; \
                 update the file, or run `cluster-cli rotate-secret --secret-file` with it"
            );
        }
        Ok(keyring)
    }

    /// Replaces the keyring of a standalone node that adopts `plan`, without syncing. An invitation
    /// has the cluster's current secret, so it overrides a `configured` secret that differs.
    pub(super) fn reset(
        meta: &Meta,
        plan: &Plan,
        configured: Option<&quoris_bus::Secret>,
    ) -> Result<(), MetaError> {
        match (&plan.secret, configured) {
            (Some(secret), Some(file)) if plan.invitee.is_some() && secret.0 != file.reveal() => {
                meta.put(KEYRING_KEY, &Self::new(secret.clone()).encode())
            }
            _ => meta.delete(KEYRING_KEY),
        }
    }

    /// The accepted secrets without duplicates, starting with the presented one.
    pub(super) fn secrets(&self) -> Vec<quoris_bus::Secret> {
        let mut secrets = Vec::new();
        for secret in [&self.accepted[&self.presented]].into_iter().chain(self.accepted.values()) {
            let secret = quoris_bus::Secret::new(&*secret.0).expect("the secret was validated");
            if !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
        secrets
    }

    fn is_valid(&self) -> bool {
        self.accepted.contains_key(&self.presented)
            && self.accepted.values().all(|secret| quoris_bus::Secret::new(&*secret.0).is_some())
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a keyring serializes as JSON")
    }

    /// Changes nothing if it fails.
    fn apply(&mut self, version: u64, step: RotationStep) -> Result<(), RotationError> {
        if version < self.presented {
            return Err(RotationError::Superseded);
        }
        match step {
            RotationStep::Accept(secret) => {
                if !secret.is_valid_for_rotation() {
                    return Err(RotationError::InvalidSecret);
                }
                if *self.accepted.entry(version).or_insert_with(|| secret.clone()) != secret {
                    return Err(RotationError::Superseded);
                }
            }
            RotationStep::Present if self.accepted.contains_key(&version) => {
                self.presented = version;
            }
            RotationStep::Retire if self.presented == version => {
                self.accepted.retain(|other, _| *other >= version);
            }
            RotationStep::Present | RotationStep::Retire => return Err(RotationError::OutOfOrder),
        }
        Ok(())
    }
}

impl BootstrapConfig {
    /// The version of the presented secret, and the accepted versions in ascending order.
    pub fn secret_versions(&self) -> (u64, Vec<u64>) {
        let keyring = self.keyring.borrow();
        (keyring.presented, keyring.accepted.keys().copied().collect())
    }

    /// Stores one step of the rotation to `version` durably, then applies it to the cluster bus.
    ///
    /// # Errors
    /// See [`RotationError`]. The secrets in use are unchanged.
    pub(crate) fn rotate_secret(
        &self,
        version: u64,
        step: RotationStep,
        meta: &Meta,
        tls: &BusTls,
    ) -> Result<(), RotationError> {
        let mut keyring = self.keyring.borrow().clone();
        keyring.apply(version, step)?;
        meta.put_durable(KEYRING_KEY, &keyring.encode())?;
        tls.set_secrets(&keyring.secrets());
        self.keyring.replace(keyring);
        let (presented, accepted) = self.secret_versions();
        tracing::info!(presented, ?accepted, "changed the versions of the cluster secret");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::RotationStep::{Accept, Present, Retire};
    use super::*;

    fn secret(name: char) -> Secret {
        Secret(name.to_string().repeat(16))
    }

    /// The first letter of each secret, starting with the presented one.
    fn names(keyring: &Keyring) -> String {
        keyring.secrets().iter().map(|secret| &secret.reveal()[..1]).collect()
    }

    #[test]
    fn steps_apply_only_in_order() {
        let script = [
            (1, Present, false, "a"),
            (1, Accept(Secret("short".into())), false, "a"),
            (1, Accept(secret('b')), true, "ab"),
            (1, Accept(secret('b')), true, "ab"),
            (1, Accept(secret('c')), false, "ab"),
            (1, Retire, false, "ab"),
            (1, Present, true, "ba"),
            (0, Present, false, "ba"),
            (2, Accept(secret('c')), true, "bac"),
            (1, Retire, true, "bc"),
            (0, Accept(secret('a')), false, "bc"),
            (3, Accept(secret('c')), true, "bc"),
            (3, Present, true, "cb"),
            (2, Present, false, "cb"),
            (3, Retire, true, "c"),
            (3, Retire, true, "c"),
        ];
        let mut keyring = Keyring::new(secret('a'));
        for (line, (version, step, is_ok, expected)) in script.into_iter().enumerate() {
            assert_eq!(keyring.apply(version, step).is_ok(), is_ok, "line {line}");
            assert_eq!(names(&keyring), expected, "line {line}");
            assert_eq!(serde_json::from_slice::<Keyring>(&keyring.encode()).unwrap(), keyring);
        }
    }

    /// Runs two rotations on two nodes in every interleaving. A rotation stops at its first error.
    #[test]
    fn concurrent_rotations_never_partition_the_cluster() {
        for versions in [[1, 1], [1, 2]] {
            for schedule in (0_u32..1 << 12).filter(|schedule| schedule.count_ones() == 6) {
                let mut nodes = [Keyring::new(secret('a')), Keyring::new(secret('a'))];
                let mut progress = [Some(0); 2];
                for run in (0..12).map(|bit| ((schedule >> bit) & 1) as usize) {
                    let Some(done) = progress[run] else { continue };
                    let steps = [Accept(secret(['b', 'c'][run])), Present, Retire];
                    // The runs visit the nodes in opposite orders.
                    let node = &mut nodes[(done + run) % 2];
                    let result = node.apply(versions[run], steps[done / 2].clone());
                    progress[run] = result.ok().map(|()| done + 1);
                    let [left, right] = nodes.each_ref().map(names);
                    assert!(
                        left.contains(&right[..1]) && right.contains(&left[..1]),
                        "{schedule:b}"
                    );
                }
            }
        }
    }
}
