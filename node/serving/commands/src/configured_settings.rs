//! The [edits](crate::file_edits) of the cluster-wide directives in this node's configuration.

use std::rc::Rc;
use std::sync::Arc;

use quoris_cluster::Cluster;
use quoris_config::table::DIRECTIVES;
use quoris_config::{Config, Directive};
use quoris_storage::Meta;
use quoris_topology::{ByteString, ClusterSettings, SettingsChange};
use serde::{Deserialize, Serialize};

use crate::file_edits::{Configured, Conflict, Definitions, Edit, FileState, StoredFile, Verdict};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SettingEdit {
    /// The default value if the line was removed.
    value: ByteString,
    /// The versions of the cluster's settings when the node read the previous and the edited file.
    /// The file was edited at some time in between.
    previous_version: u64,
    seen_version: u64,
    conflict: Option<Conflict>,
}

impl Edit for SettingEdit {
    const META_KEY: &[u8] = b"settings/configured";
    /// The version of the cluster's settings when the node last read or wrote its file.
    type History = u64;

    fn is_pending(&self) -> bool {
        self.conflict.is_none()
    }

    fn reject(&mut self, conflict: Conflict) {
        self.conflict = Some(conflict);
    }
}

/// The last known directives in this node's configuration, and their unapplied edits.
pub(crate) struct ConfiguredSettings {
    file: StoredFile<SettingEdit>,
    cluster: Rc<Cluster>,
}

impl ConfiguredSettings {
    /// Compares `config` with the stored directives; see [`StoredFile::load`].
    pub(crate) fn load(
        config: &Config,
        is_restart: bool,
        cluster: Rc<Cluster>,
        meta: Arc<Meta>,
    ) -> Self {
        let (view, definitions) = (&cluster.view, definitions(|it| config.explicit_value(it.name)));
        let file =
            StoredFile::load(meta, view.cluster_id(), definitions, is_restart, |state, new| {
                detect_edits(state, new, view.topology().settings());
            });
        Self { file, cluster }
    }

    /// Returns the edits that may replace their values in the local copy of the topology.
    pub(crate) fn proposal(&self) -> SettingsChange {
        let state = self.file.state();
        let values = state.edits.keys().filter_map(|name| match self.verdict(&state, name) {
            Verdict::Propose(value) => Some((text(name), text(&value?))),
            Verdict::InEffect | Verdict::Reject(_) => None,
        });
        let base_version = self.cluster.view.topology().settings().version();
        SettingsChange { base_version, values: values.collect() }
    }

    /// Records that `CONFIG REWRITE` has written `config` to the file. A value that overrides the
    /// cluster's on this node counts as an edit, because the next start would otherwise discard it.
    pub(crate) fn on_saved(&self, config: &Config) {
        let topology = self.cluster.view.topology();
        self.file.update(|state| {
            state.definitions = definitions(|it| {
                let changed = || config.format_value(it.name).filter(|value| *value != default(it));
                let stored = topology.settings().get(it.name).map(|setting| setting.value.clone());
                stored.or_else(|| config.explicit_value(it.name)).or_else(changed)
            });
            state.history = topology.settings().version();
            state.edits.retain(|_, edit| edit.is_pending());
        });
    }
}

impl Configured for ConfiguredSettings {
    type Edit = SettingEdit;

    fn file(&self) -> &StoredFile<SettingEdit> {
        &self.file
    }

    fn verdict(&self, state: &FileState<SettingEdit>, key: &ByteString) -> Verdict {
        let (edit, topology) = (&state.edits[key], self.cluster.view.topology());
        let value = text(&edit.value);
        let Some(setting) = topology.settings().get(&text(key)).filter(|it| it.value != value)
        else {
            return Verdict::InEffect;
        };
        if let Some(conflict) = edit.conflict {
            Verdict::Reject(conflict)
        } else if setting.since > edit.seen_version {
            Verdict::Reject(Conflict::ConcurrentChange)
        } else if setting.has_replaced(&value, edit.previous_version) {
            // During a rollout, another node has proposed the same edit before the latest change.
            Verdict::Reject(Conflict::Replaced)
        } else {
            Verdict::Propose(Some(edit.value.clone()))
        }
    }

    fn describe(key: &ByteString) -> String {
        format!("directive {}", text(key))
    }
}

fn detect_edits(state: &mut FileState<SettingEdit>, new: Definitions, stored: &ClusterSettings) {
    let seen_version = stored.version();
    let previous_version = std::mem::replace(&mut state.history, seen_version);
    let old = std::mem::replace(&mut state.definitions, new);
    for (name, default) in definitions(|it| Some(default(it))) {
        let (old, new) = (old.get(&name), state.definitions.get(&name));
        let value = new.cloned().unwrap_or(default);
        if old == new || old == Some(&value) {
            continue;
        }
        // Removing a line sets the default only if the cluster has that line's value. If its edit was
        // not applied, that edit is withdrawn.
        let was_in_effect = state.edits.remove(&name).is_none()
            && old.zip(stored.get(&text(&name))).is_some_and(|(old, it)| it.value == text(old));
        if was_in_effect || new.is_some() {
            let edit = SettingEdit { value, previous_version, seen_version, conflict: None };
            state.edits.insert(name, edit);
        }
    }
}

fn definitions(value_of: impl Fn(&Directive) -> Option<String>) -> Definitions {
    let directives = DIRECTIVES.iter().filter(|it| it.is_cluster_wide());
    directives
        .filter_map(|it| Some((ByteString(it.name.into()), ByteString(value_of(it)?.into()))))
        .collect()
}

fn default(directive: &Directive) -> String {
    directive.format_value(&directive.default_value())
}

fn text(bytes: &ByteString) -> String {
    String::from_utf8_lossy(&bytes.0).into_owned()
}
