//! Detects edits of the users and roles in this node's configuration (ADR 65).
//!
//! The cluster's user record overrides the configuration, so an edit of a name in that record must
//! be replicated to take effect. The node stores the definitions that it last read or wrote, and
//! compares them with those at the start of the process. Without stored definitions, it cannot tell
//! an edit from a stale file, and overrides nothing.

mod edit;
mod grants;
mod history;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use quoris_cluster::Cluster;
use quoris_config::PrincipalKind;
use quoris_engine::acl::{CommandCatalog, RuleFormat};
use quoris_gateway::acl::{Acl, ProvisionalEntry};
use quoris_gateway::users::{AclTable, DEFAULT_USER, parse_record_key, record_key};
use quoris_storage::Meta;
use quoris_topology::{ByteString, Users};
use serde::{Deserialize, Serialize};

use self::edit::{Conflict, FileEdit, Verdict, grants};
use self::history::History;

/// Outside the prefixes that a node erases when it joins a cluster or is reset.
const META_KEY: &[u8] = b"acl/configured";
/// The number of earlier definitions that are kept per name.
const FORMER_MAX: usize = 64;

/// Canonical rules by key of the user record.
type Definitions = BTreeMap<ByteString, ByteString>;

/// The value of [`META_KEY`], as JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    cluster_id: String,
    definitions: Definitions,
    /// The edits that are pending or in conflict.
    edits: BTreeMap<ByteString, FileEdit>,
    /// Earlier definitions, oldest first. They return if a deployment tool restores an old file.
    former: BTreeMap<ByteString, Vec<ByteString>>,
}

impl State {
    fn verdict(&self, key: &ByteString, record: &Users, catalog: &CommandCatalog) -> Verdict {
        let history = History { record, files: self, catalog };
        self.edits.get(key).map_or(Verdict::InEffect, |edit| edit.verdict(key, &history))
    }

    fn proposals(&self, record: &Users, catalog: &CommandCatalog) -> Vec<ProvisionalEntry> {
        let proposal = |key: &ByteString| match self.verdict(key, record, catalog) {
            Verdict::Propose(rules) => Some(ProvisionalEntry { key: key.clone(), rules }),
            Verdict::InEffect | Verdict::Reject(_) => None,
        };
        self.edits.keys().filter_map(proposal).collect()
    }

    /// Returns the previous definitions, and adds them to `former` unless they never applied.
    fn replace_definitions(&mut self, definitions: Definitions) -> Definitions {
        let previous = std::mem::replace(&mut self.definitions, definitions);
        for (key, rules) in &previous {
            if self.definitions.get(key) != Some(rules) && !self.edits.contains_key(key) {
                let former = self.former.entry(key.clone()).or_default();
                former.retain(|it| it != rules);
                former.push(rules.clone());
                former.drain(..former.len().saturating_sub(FORMER_MAX));
            }
        }
        previous
    }

    fn detect_edits(
        &mut self,
        mut definitions: Definitions,
        record: &Users,
        catalog: &CommandCatalog,
        has_peers: bool,
    ) {
        for (key, edit) in self.edits.clone() {
            let next = definitions.get(&key);
            match self.verdict(&key, record, catalog) {
                _ if edit.new.as_ref() == next => {}
                Verdict::InEffect => drop(self.edits.remove(&key)),
                // The node has already enforced the pending edit, so it must still be replicated.
                Verdict::Propose(_) if edit.is_undone_by(next, catalog) => {
                    tracing::warn!(name = %key.0.escape_ascii(), "ignoring an edit that undoes a pending revocation");
                    definitions.remove(&key);
                    definitions.extend(edit.new.map(|rules| (key, rules)));
                }
                Verdict::Propose(_) | Verdict::Reject(_) => {}
            }
        }
        let previous = self.replace_definitions(definitions);
        let keys: BTreeSet<_> = previous.keys().chain(self.definitions.keys()).collect();
        for key in keys.into_iter().filter(|key| previous.get(key) != self.definitions.get(key)) {
            let (old, intermediate) = match self.edits.remove(key) {
                Some(unapplied) => (unapplied.old, previous.get(key).cloned()),
                None => (previous.get(key).cloned(), None),
            };
            let new = self.definitions.get(key).cloned();
            let adds = |it: &[u8]| {
                grants(new.as_ref(), it)
                    && !grants(old.as_ref(), it)
                    && !grants(record.rules.get(key), it)
            };
            let conflict = (has_peers && key.0 == DEFAULT_USER && adds(b"nopass"))
                .then_some(Conflict::OpensCluster);
            if old != new {
                let edit = FileEdit { old, new, intermediate, seen: record.entry(key), conflict };
                self.edits.insert(key.clone(), edit);
            }
        }
    }
}

/// The last known definitions in this node's configuration, and their unapplied edits.
pub(crate) struct ConfiguredUsers {
    state: Rc<RefCell<State>>,
    catalog: Rc<CommandCatalog>,
    cluster: Rc<Cluster>,
    meta: Arc<Meta>,
}

impl ConfiguredUsers {
    /// Compares `table` with the stored definitions. After a restart within the process
    /// (`is_restart`) it does not, because the configuration then includes runtime changes.
    pub(crate) fn load(
        table: &AclTable,
        is_restart: bool,
        catalog: Rc<CommandCatalog>,
        cluster: Rc<Cluster>,
        meta: Arc<Meta>,
    ) -> Self {
        let stored = meta.get(META_KEY);
        let stored: Option<State> = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let users = Self {
            state: Rc::new(RefCell::new(stored.unwrap_or_default())),
            catalog,
            cluster,
            meta,
        };
        let (view, definitions) = (&users.cluster.view, definitions(table));
        users.update(|state, record| {
            // The default user is always defined.
            if state.definitions.is_empty() {
                state.definitions.clone_from(&definitions);
            }
            if !is_restart {
                state.detect_edits(definitions, record, &users.catalog, !view.is_single_node());
            }
            if state.cluster_id != view.cluster_id() {
                state.cluster_id = view.cluster_id();
                state.edits.clear();
            }
        });
        users
    }

    /// Whether an edit has been neither applied nor rejected.
    pub(crate) fn has_pending_edits(&self) -> bool {
        self.state
            .borrow()
            .edits
            .values()
            .any(|edit| edit.conflict.is_none() || edit.intermediate.is_some())
    }

    /// Returns the edits that may replace their entries in the local copy of the user record.
    pub(crate) fn proposals(&self) -> Vec<ProvisionalEntry> {
        self.state.borrow().proposals(&self.record(), &self.catalog)
    }

    /// Enforces the [proposals](Self::proposals) on this node, except those that would leave a user
    /// without one of its roles.
    pub(crate) fn enforce(&self, acl: &Acl) {
        loop {
            let (state, catalog) = (Rc::clone(&self.state), Rc::clone(&self.catalog));
            acl.set_provisional(Box::new(move |record| state.borrow().proposals(record, &catalog)));
            let table = acl.acl_table();
            let breaks_role = |entry: &ProvisionalEntry| match parse_record_key(&entry.key) {
                (PrincipalKind::Role, name) => {
                    entry.rules.is_none() && !table.users_with(name).is_empty()
                }
                (PrincipalKind::User, name) => {
                    table.users.get(name).is_some_and(|it| it.lookup_roles(&table.roles).is_err())
                }
            };
            let Some(entry) = self.proposals().into_iter().find(breaks_role) else { return };
            self.update(|state, _| {
                state.edits.entry(entry.key).and_modify(|it| it.reject(Conflict::MissingRole));
            });
        }
    }

    /// Forgets the edits that are in effect, and makes conflicts permanent. The local copy of the
    /// user record must have caught up since the start.
    pub(crate) fn settle(&self) {
        self.update(|state, record| {
            for key in state.edits.keys().cloned().collect::<Vec<_>>() {
                match state.verdict(&key, record, &self.catalog) {
                    Verdict::InEffect => drop(state.edits.remove(&key)),
                    Verdict::Reject(conflict) => {
                        state.edits.entry(key).and_modify(|it| it.reject(conflict));
                    }
                    Verdict::Propose(_) => {}
                }
            }
        });
    }

    /// Describes each edit that is not in effect in the cluster.
    pub(crate) fn unapplied_edits(&self) -> Vec<String> {
        let (state, record) = (self.state.borrow(), self.record());
        let describe = |key: &ByteString| {
            let reason = match state.verdict(key, &record, &self.catalog) {
                Verdict::InEffect => return None,
                Verdict::Propose(_) => "it has not been replicated yet",
                Verdict::Reject(conflict) => conflict.reason(),
            };
            let (kind, name) = parse_record_key(key);
            Some(format!("{} {}: {reason}", kind.keyword(), name.escape_ascii()))
        };
        state.edits.keys().filter_map(describe).collect()
    }

    /// Records that `ACL LOAD` has replicated the file with these contents.
    pub(crate) fn on_loaded(&self, file: &AclTable) {
        self.update(|state, _| {
            let loaded = definitions(file);
            // Unless the file defines the default user, `requirepass` does.
            let is_kept = |key: &ByteString| key.0 == DEFAULT_USER && !loaded.contains_key(key);
            let mut all = state.definitions.clone();
            all.retain(|key, _| is_kept(key));
            all.extend(loaded.clone());
            state.replace_definitions(all);
            state.edits.retain(|key, _| is_kept(key));
        });
    }

    /// Records that `ACL SAVE` or `CONFIG REWRITE` has written these users to the file.
    pub(crate) fn on_saved(&self, table: &AclTable) {
        self.update(|state, _| {
            state.replace_definitions(definitions(table));
            state.edits.retain(|_, edit| edit.conflict.is_none());
        });
    }

    fn record(&self) -> Arc<Users> {
        self.cluster.view.topology().users().cloned().unwrap_or_default()
    }

    /// Changes and stores the state. If the write is lost, the next start detects the same edits,
    /// and the history in the user record keeps them from granting anything twice.
    fn update(&self, change: impl FnOnce(&mut State, &Users)) {
        let mut state = self.state.borrow_mut();
        let previous = state.clone();
        change(&mut state, &self.record());
        if *state == previous {
            return;
        }
        let bytes = serde_json::to_vec(&*state).expect("the state serializes to JSON");
        if let Err(error) = self.meta.put(META_KEY, &bytes) {
            tracing::warn!(%error, "failed to store the configured users for the next start");
        }
    }
}

fn definitions(table: &AclTable) -> Definitions {
    let entries = table.describe(RuleFormat::Exact);
    entries.map(|(name, rules)| (record_key(name), ByteString(rules))).collect()
}
