//! Directives that belong to the shard rather than to the node: see [`Settings::NAMES`].
//!
//! What a command does must not depend on which replica runs it, so these are part of the
//! replicated state and change by an entry. A node's own file is no more than a wish:
//!
//! ```text
//! a node starts                its engine has the defaults, or what its snapshot and log say
//! it becomes the leader        it proposes what its file gives and the shard has otherwise; clients
//!                              wait until that has been applied
//! CONFIG SET on the leader     an entry; a wish for the same directive is dropped
//! CONFIG SET on a follower     refused, naming the leader
//! an entry changes a setting   every replica's configuration follows, so CONFIG GET tells the truth
//! ```
//!
//! So the file of the node that leads first decides, and an edited file takes effect when its node
//! has been started again and leads.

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

/// After this long a proposal is made again: it may have been lost with an office that was won back.
const AGAIN: Duration = Duration::from_secs(1);

/// What this node's file says about the shard and has not been told it.
pub struct PendingSettings {
    open: RefCell<Vec<(&'static str, String)>>,
    settled: Notify,
}

impl PendingSettings {
    /// What the node's file gives, by the name of the setting, and what the topology says.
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

    /// Whether there are none, so that a leader may serve.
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

/// Proposes the wishes once this node leads, until it is dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut standing = shard.group().watch();
    loop {
        while shard.group().is_leader() && !shard.pending_settings.are_settled() {
            // Before it has applied what its log holds, it does not know what the shard has.
            if shard.group().renew_lease().await.is_err() {
                break;
            }
            let payload =
                payload(&shard.pending_settings.open.borrow(), shard.engine.borrow().settings());
            match payload {
                Some(payload) => shard.propose(SETTINGS, payload),
                None => shard.pending_settings.drop_all(),
            }
            // What counts is whether they are settled, which is looked at next.
            let _ = timeout(AGAIN, shard.pending_settings.settled.notified()).await;
        }
        if shard.group().is_leader() {
            shard.frontend().look_again();
        } else if !shard.cluster().is_alone() {
            // What an operator set here and nobody committed is not so.
            follow(&shard);
        }
        if standing.changed().await.is_err() {
            return;
        }
    }
}

/// Has people told what the shard's settings are; returns what they were told wrong.
fn follow(shard: &Shard) -> Vec<&'static str> {
    let engine = shard.engine.borrow();
    shard.frontend().follow(engine.settings())
}

impl Shard {
    /// Has people told what the shard's settings are, whatever this node's file says.
    pub fn follow_settings(&self) {
        follow(self);
    }
}

/// An entry that was proposed at `stamped_ms` has changed settings.
pub(crate) fn changed(shard: &Shard, tag: Option<u64>, stamped_ms: u64) {
    let news = follow(shard);
    if tag == Some(SETTINGS) {
        shard.pending_settings.drop_all();
    } else if stamped_ms > shard.started_ms {
        // Somebody has set them since this node read its file.
        shard.pending_settings.open.borrow_mut().retain(|(wished, _)| !news.contains(wished));
    }
}

/// An entry with this tag has been applied.
pub(crate) fn applied(shard: &Shard, tag: Option<u64>) {
    if tag == Some(SETTINGS) && !shard.pending_settings.are_settled() {
        let open = shard.pending_settings.open.borrow();
        tracing::warn!("the shard does not take these settings of this node's file: {open:?}");
        drop(open);
        shard.pending_settings.drop_all();
    }
}

/// The entry that makes `settings` what is wished for; `None` if they are that.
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
        assert!(wishes(&[("maxclients", "77")], true).is_empty(), "it is no setting of the shard");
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
