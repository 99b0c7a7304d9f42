//! Encrypts a bootstrap plan (a cluster's initial nodes, shards and slots) for one node. The plan
//! contains the cluster secret and may pass through untrusted networks and tools.
//!
//! The node publishes a public key, and the sender puts the plan into a libsodium *sealed box* that
//! only this node can open. The box does not authenticate the sender; any client that may
//! administer the node may send it a plan. A secret rotation sends the new secret in the same way.

use alloc::string::String;
use alloc::vec::Vec;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use crypto_box::{PublicKey, SecretKey};
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::SeedableRng as _;

use super::{Plan, PlanError, Secret};

/// Public keys begin with the version of their format.
const PUBLIC_KEY_PREFIX: &str = "v1:";

/// The private key with which a node decrypts its plan.
pub struct PlanKey(SecretKey);

impl PlanKey {
    /// Creates a key from random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        Self(random.into())
    }

    /// Returns the Base64-encoded public key, for [`Plan::seal_for`].
    pub fn public_key(&self) -> String {
        String::from(PUBLIC_KEY_PREFIX) + &BASE64_STANDARD.encode(self.0.public_key().as_bytes())
    }

    pub fn is_public_key(text: &str) -> bool {
        parse_public_key(text).is_some()
    }

    /// Decodes a plan that is either sealed for this key or plain JSON.
    ///
    /// # Errors
    /// Returns an error if decryption fails or the plan is invalid.
    pub fn decode_plan(&self, text: &[u8]) -> Result<Plan, PlanError> {
        if text.starts_with(b"{") {
            return Plan::from_json(text);
        }
        Plan::from_json(&self.unseal(text).ok_or(PlanError::DecryptionFailed)?)
    }

    /// Decrypts the result of [`Secret::seal_for`]. Returns `None` if decryption fails.
    pub fn decode_secret(&self, text: &[u8]) -> Option<Secret> {
        String::from_utf8(self.unseal(text)?).ok().map(Secret)
    }

    fn unseal(&self, text: &[u8]) -> Option<Vec<u8>> {
        self.0.unseal(&BASE64_STANDARD.decode(text).ok()?).ok()
    }
}

impl Plan {
    /// Encrypts the plan for `public_key` and encodes it as Base64. Returns `None` if the key is
    /// malformed. `random` must never be reused.
    pub fn seal_for(&self, public_key: &str, random: [u8; 32]) -> Option<String> {
        seal(&self.to_json(), public_key, random)
    }
}

impl Secret {
    /// Like [`Plan::seal_for`].
    pub fn seal_for(&self, public_key: &str, random: [u8; 32]) -> Option<String> {
        seal(&self.0, public_key, random)
    }

    /// Whether a rotation may introduce this secret: 16 to 1024 visible ASCII characters. The upper
    /// bound keeps it within the header size limit of the cluster bus.
    pub fn is_valid_for_rotation(&self) -> bool {
        (16..=1024).contains(&self.0.len()) && self.0.bytes().all(|byte| byte.is_ascii_graphic())
    }
}

fn parse_public_key(text: &str) -> Option<PublicKey> {
    PublicKey::from_slice(&BASE64_STANDARD.decode(text.strip_prefix(PUBLIC_KEY_PREFIX)?).ok()?).ok()
}

fn seal(text: &str, public_key: &str, random: [u8; 32]) -> Option<String> {
    let key = parse_public_key(public_key)?;
    let sealed = key.seal(&mut ChaCha20Rng::from_seed(random), text.as_bytes());
    Some(BASE64_STANDARD.encode(sealed.ok()?))
}
