//! Persists the newest membership of a group whose log is in memory.
//!
//! The key `raft/<group>/membership` holds the membership and the log ID of its entry. It is synced
//! before that entry is acknowledged, so every quorum of an earlier membership includes a node that
//! knows a later one.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use quoris_storage::Meta;
use quoris_types::GroupId;

use super::AsyncMeta;
use crate::disk::fault::GroupFault;
use crate::types::StoredMembership;
use crate::types::codec;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct MembershipStore {
    store: AsyncMeta,
    key: Vec<u8>,
    fault: GroupFault,
    newest: Arc<Mutex<StoredMembership>>,
    /// The last membership that is known to be durable. Locked during a write.
    synced: Arc<tokio::sync::Mutex<StoredMembership>>,
}

impl MembershipStore {
    pub(crate) fn open(store: AsyncMeta, group: &GroupId, fault: GroupFault) -> io::Result<Self> {
        let key = format!("{KEY_PREFIX}{group}{KEY_SUFFIX}").into_bytes();
        let bytes = store.meta.get(&key);
        let newest = bytes.map(|bytes| codec::stored_membership_from_bytes(&bytes)).transpose()?;
        let newest = newest.unwrap_or_default();
        let synced = Arc::new(newest.clone().into());
        Ok(Self { store, key, fault, newest: Arc::new(Mutex::new(newest)), synced })
    }

    /// The membership with the highest log ID that this node has stored. It has no log ID if there
    /// is none.
    pub(crate) fn newest(&self) -> StoredMembership {
        self.lock().clone()
    }

    /// Stores `membership` durably, unless it or a newer one is stored. Receiving a snapshot
    /// therefore usually needs no disk space.
    pub(crate) async fn record(&self, membership: &StoredMembership) -> io::Result<()> {
        // A canceled call may have left `newest` unsynced.
        let mut synced = self.synced.lock().await;
        if *membership == *synced || membership.log_id() < self.lock().log_id() {
            return Ok(());
        }
        let written = async {
            self.store.meta.put(&self.key, &codec::stored_membership_to_bytes(membership))?;
            self.lock().clone_from(membership);
            self.store.flush().await
        };
        written.await.map_err(|error| self.fault.raise("write the membership", error))?;
        synced.clone_from(membership);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, StoredMembership> {
        self.newest.lock().expect("the mutex is not poisoned")
    }
}

const KEY_PREFIX: &str = "raft/";
const KEY_SUFFIX: &str = "/membership";

/// Whether `meta` shows that this node has run a group with [`crate::LogKind::Memory`].
pub fn was_in_memory(meta: &Meta) -> bool {
    meta.scan(KEY_PREFIX.as_bytes()).iter().any(|(key, _)| key.ends_with(KEY_SUFFIX.as_bytes()))
}
