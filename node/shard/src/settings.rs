//! Replicates the directives that belong to the shard rather than to the node; see
//! [`Settings::NAMES`].
//!
//! A command must behave the same on every replica, so these settings are part of the replicated
//! state and change only through entries. The values in a node's configuration file are *pending*
//! until they are replicated:
//!
//! | event | effect |
//! |---|---|
//! | a node starts | its engine has the defaults, or the values from its snapshot and log |
//! | it becomes the leader | it proposes the pending values that differ; clients wait until they are applied |
//! | `CONFIG SET` on the leader | proposes an entry; a pending value for the same directive is dropped |
//! | `CONFIG SET` on a follower | is rejected with an error that names the leader |
//! | an entry changes a setting | every replica updates its configuration, so `CONFIG GET` is accurate |
//!
//! The file of the first leader therefore decides, and an edited file takes effect once its node
//! has restarted and become the leader.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::Settings;
use quoris_resp::encode_command;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::Shard;
use crate::tags::SETTINGS;

/// Interval at which the proposal is repeated. It may have been lost if this node lost and regained
/// leadership.
const AGAIN: Duration = Duration::from_secs(1);

/// Shard settings from this node's configuration that have not been replicated yet.
pub struct PendingSettings {
    open: RefCell<Vec<(&'static str, String)>>,
    settled: Notify,
}

impl PendingSettings {
    /// `given` returns the configured value of a setting by name. `is_single_shard` comes from the
    /// topology.
    pub fn new(given: impl Fn(&str) -> Option<String>, is_single_shard: bool) -> Self {
        let given = |name| Some((name, given(name)?));
        let mut open: Vec<_> = Settings::NAMES.into_iter().filter_map(given).collect();
        if !is_single_shard {
            open.push((Settings::SEVERAL_SHARDS, "yes".to_owned()));
        }
        PendingSettings { open: RefCell::new(open), settled: Notify::new() }
    }

    /// Also discards the data of a full sync that a crash interrupted. For a standalone node.
    #[must_use]
    pub fn discarding_incomplete_sync(mut self) -> Self {
        self.open.get_mut().push((Settings::SYNC_INCOMPLETE, "no".to_owned()));
        self
    }

    /// Whether no settings are pending, so that a leader may serve.
    #[inline]
    pub fn are_settled(&self) -> bool {
        self.open.borrow().is_empty()
    }

    /// The payload that applies them to `settings`, if they differ.
    pub(crate) fn payload_for(&self, settings: &Settings) -> Option<Bytes> {
        payload(&self.open.borrow(), settings)
    }

    fn drop_all(&self) {
        self.open.borrow_mut().clear();
        self.settled.notify_one();
    }
}

/// Proposes the pending settings once this node is the leader. Runs until dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut standing = shard.group().watch();
    loop {
        while shard.group().is_leader() && !shard.pending_settings.are_settled() {
            // The shard's current settings are known only after the log has been applied.
            if shard.group().renew_lease().await.is_err() {
                break;
            }
            let payload =
                payload(&shard.pending_settings.open.borrow(), shard.engine.borrow().settings());
            match payload {
                Some(payload) => shard.propose(SETTINGS, payload),
                None => shard.pending_settings.drop_all(),
            }
            // The loop condition checks the result.
            let _ = timeout(AGAIN, shard.pending_settings.settled.notified()).await;
        }
        if shard.group().is_leader() {
            shard.frontend().look_again();
        } else if !shard.cluster().is_alone() {
            // Revert local changes that were never committed.
            follow(&shard);
        }
        if standing.changed().await.is_err() {
            return;
        }
    }
}

/// Copies the replicated settings into the node's configuration, and returns the names that
/// differed.
fn follow(shard: &Shard) -> Vec<&'static str> {
    let engine = shard.engine.borrow();
    shard.frontend().follow(engine.settings())
}

impl Shard {
    /// Overwrites the node's configuration with the shard's replicated settings.
    pub fn follow_settings(&self) {
        follow(self);
    }
}

/// Handles a change of settings by an entry that was stamped at `stamped_ms`.
pub(crate) fn changed(shard: &Shard, tag: Option<u64>, stamped_ms: u64) {
    let news = follow(shard);
    if tag == Some(SETTINGS) {
        shard.pending_settings.drop_all();
    } else if stamped_ms > shard.started_ms {
        // A change made after this node read its file overrides the pending value.
        shard.pending_settings.open.borrow_mut().retain(|(wished, _)| !news.contains(wished));
    }
}

/// Drops the pending settings if their entry was applied without taking effect.
pub(crate) fn applied(shard: &Shard, tag: Option<u64>) {
    if tag == Some(SETTINGS) && !shard.pending_settings.are_settled() {
        let open = shard.pending_settings.open.borrow();
        tracing::warn!(settings = ?open, "the shard rejected settings from this node's configuration");
        drop(open);
        shard.pending_settings.drop_all();
    }
}

/// Builds the entry that applies `pending` to `settings`, or returns `None` if nothing would
/// change.
fn payload(wishes: &[(&'static str, String)], settings: &Settings) -> Option<Bytes> {
    let mut words: Vec<&[u8]> = vec![b"quoris.setting"];
    for (name, value) in wishes {
        let mut granted = settings.clone();
        if !granted.set(name, value) || granted == *settings {
            continue;
        }
        words.extend([name.as_bytes(), value.as_bytes()]);
    }
    let mut out = Vec::new();
    if words.contains(&Settings::SYNC_INCOMPLETE.as_bytes()) {
        tracing::warn!("discarding the partial data of an interrupted REPLICAOF full sync");
        out = crate::dump::intake::clear(false);
    }
    encode_command(&mut out, words.iter().copied());
    (words.len() > 1).then(|| out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wishes(given: &[(&str, &str)], is_single_shard: bool) -> Vec<(&'static str, String)> {
        let find = |name: &str| given.iter().find(|(one, _)| *one == name);
        let given = |name: &str| find(name).map(|(_, value)| (*value).to_owned());
        PendingSettings::new(given, is_single_shard).open.into_inner()
    }

    #[test]
    fn several_shards_are_a_wish_too() {
        let payload = payload(&wishes(&[], false), &Settings::default());
        let payload = payload.expect("one shard is the default");
        assert!(String::from_utf8_lossy(&payload).contains("several-shards\r\n$3\r\nyes\r\n"));
        assert!(wishes(&[("maxclients", "77")], true).is_empty(), "maxclients is not a shard setting");
    }

    #[test]
    fn only_what_differs_is_proposed() {
        let given = wishes(&[("set-max-intset-entries", "512"), ("databases", "4")], true);
        let payload = payload(&given, &Settings::default()).expect("16 databases are the default");
        let expected = "*3\r\n$14\r\nquoris.setting\r\n$9\r\ndatabases\r\n$1\r\n4\r\n";
        assert_eq!(String::from_utf8_lossy(&payload), expected);
        assert_eq!(super::payload(&given[..0], &Settings::default()), None);
    }
}
