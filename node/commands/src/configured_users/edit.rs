//! Decides whether an edit of one user or role in the configuration changes the cluster's entry.

use quoris_topology::{ByteString, UserEntry, Users, credentials};
use serde::{Deserialize, Serialize};

/// A difference between the configuration and the node's previous one. Rules are in canonical
/// form, and `None` means that the name is not defined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileEdit {
    pub(super) old: Option<ByteString>,
    pub(super) new: Option<ByteString>,
    /// The version of the user record when the node read `old`.
    pub(super) old_version: u64,
    /// The cluster's entry as the node knew it when it read `new`.
    pub(super) seen: UserEntry,
    /// Once this is set, the edit is never proposed.
    pub(super) conflict: Option<Conflict>,
}

/// Why an edit has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Conflict {
    ConcurrentChange,
    Outdated,
    OpensCluster,
    MissingRole,
}

impl Conflict {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::ConcurrentChange => "the cluster changed it while the node was down",
            Self::Outdated => "it restores a password or rules that the cluster has revoked",
            Self::OpensCluster => "it removes the password of the whole cluster",
            Self::MissingRole => "it leaves a user with a role that does not exist",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The user record agrees with the edit, or leaves the name to the configuration.
    InEffect,
    /// These rules, or a deletion.
    Propose(Option<ByteString>),
    Reject(Conflict),
}

impl FileEdit {
    pub(super) fn verdict(&self, key: &ByteString, record: &Users) -> Verdict {
        let (entry, current) = (record.entry(key), record.rules.get(key));
        let merged = match (&self.old, &self.new, current) {
            (Some(old), Some(new), Some(current)) => Some(merge(old, new, current)),
            _ => self.new.clone(),
        };
        if entry == UserEntry::Absent || merged.as_ref().map(parts) == current.map(parts) {
            return Verdict::InEffect;
        }
        let was_set = |value| record.was_set_after(self.old_version, key, value);
        let is_revoked =
            |it| !grants(current, it) && (grants(self.old.as_ref(), it) || was_set(it));
        if let Some(conflict) = self.conflict {
            Verdict::Reject(conflict)
        } else if entry != self.seen {
            Verdict::Reject(Conflict::ConcurrentChange)
        } else if was_set(text(self.new.as_ref()))
            || credentials(text(merged.as_ref())).any(is_revoked)
        {
            Verdict::Reject(Conflict::Outdated)
        } else {
            Verdict::Propose(merged)
        }
    }
}

fn text(rules: Option<&ByteString>) -> &[u8] {
    rules.map_or(&[], |rules| &rules.0)
}

pub(super) fn grants(rules: Option<&ByteString>, credential: &[u8]) -> bool {
    credentials(text(rules)).any(|it| it == credential)
}

/// Splits rules into `on` or `off`, the passwords, and the permissions.
fn parts(rules: &ByteString) -> [Vec<&[u8]>; 3] {
    let [mut state, mut passwords, mut permissions] = [const { Vec::new() }; 3];
    for rule in rules.0.split(|byte| *byte == b' ') {
        match rule {
            b"on" | b"off" => state.push(rule),
            b"nopass" | [b'#', ..] => passwords.push(rule),
            _ => permissions.push(rule),
        }
    }
    passwords.sort_unstable();
    [state, passwords, permissions]
}

/// A three-way merge: takes the edited [`parts`] from `new`, and the others from `current`.
fn merge(old: &ByteString, new: &ByteString, current: &ByteString) -> ByteString {
    let all = parts(old).into_iter().zip(parts(new)).zip(parts(current));
    let rules = all.flat_map(|((old, new), current)| if old == new { current } else { new });
    ByteString(rules.collect::<Vec<_>>().join(&b' '))
}
