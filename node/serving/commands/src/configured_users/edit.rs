//! Decides whether an edit of one user or role in the configuration changes the cluster's entry.

use std::collections::BTreeMap;

use quoris_engine::acl::CommandCatalog;
use quoris_topology::{ByteString, UserEntry, credentials};
use serde::{Deserialize, Serialize};

use super::grants::Grants;
use super::history::History;
use crate::file_edits::{Conflict, Edit, Verdict};

/// A difference between the configuration and the node's previous one. Rules are in canonical
/// form, and `None` means that the name is not defined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEdit {
    pub(super) old: Option<ByteString>,
    pub(super) new: Option<ByteString>,
    /// The definition before `new`, if its edit was not applied. A revocation since then takes
    /// effect even if the edit as a whole is in conflict.
    pub(super) intermediate: Option<ByteString>,
    /// The cluster's entry as the node knew it when it read `new`.
    pub(super) seen: UserEntry,
    /// Once this is set, the edit is never proposed.
    pub(super) conflict: Option<Conflict>,
}

impl Edit for FileEdit {
    const META_KEY: &[u8] = b"acl/configured";
    /// Earlier definitions, oldest first. They return if a deployment tool restores an old file.
    type History = BTreeMap<ByteString, Vec<ByteString>>;

    fn is_pending(&self) -> bool {
        self.conflict.is_none() || self.intermediate.is_some()
    }

    fn reject(&mut self, conflict: Conflict) {
        (self.conflict, self.intermediate) = (Some(conflict), None);
    }
}

impl FileEdit {
    /// Whether `later` has a grant that this edit revokes.
    pub(super) fn is_undone_by(
        &self,
        later: Option<&ByteString>,
        catalog: &CommandCatalog,
    ) -> bool {
        let [old, new, later] = [self.old.as_ref(), self.new.as_ref(), later]
            .map(|it| Grants::parse(text(it), catalog));
        let revoked: Vec<_> = old.beyond(&new).collect();
        later.beyond(&new).any(|added| revoked.iter().any(|it| it.overlaps(added)))
    }

    pub(super) fn verdict(&self, key: &ByteString, history: &History<'_>) -> Verdict {
        let verdict = self.overall_verdict(key, history);
        if let (Verdict::Reject(_), Some(previous), Some(new), Some(current)) =
            (&verdict, &self.intermediate, &self.new, history.record.rules.get(key))
        {
            let [previous, new, current] = [previous, new, current].map(|it| history.parse(it));
            let merged = current.merge(&previous, &new, history.catalog);
            if previous.includes(&new) && !merged.includes(&current) {
                return Verdict::Propose(Some(merged.to_rules()));
            }
        }
        verdict
    }

    fn overall_verdict(&self, key: &ByteString, history: &History<'_>) -> Verdict {
        let entry = history.record.entry(key);
        let [old, new, current] =
            [self.old.as_ref(), self.new.as_ref(), history.record.rules.get(key)]
                .map(|rules| rules.map(|it| history.parse(it)));
        let (rules, only_revokes) = match (&old, &new, &current) {
            _ if entry == UserEntry::Absent => return Verdict::InEffect,
            (_, None, None) => return Verdict::InEffect,
            (Some(old), Some(new), None) if old.includes(new) => return Verdict::InEffect,
            (_, None, Some(_)) => (None, true),
            (_, Some(_), None) => (self.new.clone(), false),
            (_, Some(new), Some(current)) => {
                let merged = current.merge(old.as_ref().unwrap_or(current), new, history.catalog);
                if merged.includes(current) && current.includes(&merged) {
                    return Verdict::InEffect;
                }
                let is_as_written = merged.includes(new) && new.includes(&merged);
                let rules = if is_as_written { self.new.clone() } else { Some(merged.to_rules()) };
                (rules, old.is_some() && current.includes(&merged))
            }
        };
        if let Some(conflict) = self.conflict {
            Verdict::Reject(conflict)
        } else if only_revokes {
            Verdict::Propose(rules)
        } else if entry != self.seen {
            Verdict::Reject(Conflict::ConcurrentChange)
        } else if let Some(Err(conflict)) = rules.as_ref().map(|it| history.check(key, it)) {
            Verdict::Reject(conflict)
        } else {
            Verdict::Propose(rules)
        }
    }
}

fn text(rules: Option<&ByteString>) -> &[u8] {
    rules.map_or(&[], |rules| &rules.0)
}

pub(super) fn grants(rules: Option<&ByteString>, credential: &[u8]) -> bool {
    credentials(text(rules)).any(|it| it == credential)
}
