//! `rename-command`: commands that are renamed or disabled for clients.
//!
//! The original name is restored as soon as a request is parsed. The log, the other replicas and
//! ACL rules therefore only see original names, and the nodes of a shard may have different
//! renames.

use quoris_engine::CommandTable;

/// An invalid `rename-command` directive.
#[derive(Debug, thiserror::Error)]
pub enum RenameError {
    #[error("No such command in rename-command: {0}")]
    Unknown(String),
    #[error("Target command name already exists: {0}")]
    Exists(String),
}

/// Pairs of original name and client-facing name. An empty name disables the command.
#[derive(Default)]
pub(crate) struct RenamedCommands(Vec<(&'static str, String)>);

/// The result of resolving a client's command name against the renamed commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResolvedName {
    Unchanged,
    /// The command with this original name.
    Command(&'static str),
    /// The name was renamed away or disabled.
    Removed,
}

impl RenamedCommands {
    /// Applies the `rename-command` directives in order.
    ///
    /// # Errors
    /// Fails if a directive names an unknown command or a new name that is already taken.
    pub(crate) fn new(lines: &[[String; 2]], table: &CommandTable) -> Result<Self, RenameError> {
        let mut renamed = RenamedCommands::default();
        for [old, new] in lines {
            let find = |name: &str| match renamed.resolve(name.as_bytes()) {
                ResolvedName::Unchanged => {
                    table.find(name.as_bytes()).map(|(_, command)| command.spec.name)
                }
                ResolvedName::Command(original) => Some(original),
                ResolvedName::Removed => None,
            };
            let original = find(old).ok_or(RenameError::Unknown(old.clone()))?;
            if find(new).is_some_and(|other| other != original) {
                return Err(RenameError::Exists(new.clone()));
            }
            renamed.0.retain(|(known, _)| *known != original);
            renamed.0.push((original, new.clone()));
        }
        Ok(renamed)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the original names of the renamed commands.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(original, _)| *original)
    }

    pub(crate) fn resolve(&self, sent_name: &[u8]) -> ResolvedName {
        let is_match =
            |name: &str| !name.is_empty() && sent_name.eq_ignore_ascii_case(name.as_bytes());
        match self.0.iter().find(|(_, new)| is_match(new)) {
            Some((original, _)) => ResolvedName::Command(original),
            None if self.commands().any(is_match) => ResolvedName::Removed,
            None => ResolvedName::Unchanged,
        }
    }
}
