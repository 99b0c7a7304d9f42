//! The ACL user on whose behalf a script runs, if that user is restricted.

use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;

use crate::command::Args;
use crate::command::acl::{CommandCatalog, Permissions};
use crate::error::{CommandError, Result};

/// Prefix of the error for a command that the script's caller may not run.
pub const ACL_DENIED_PREFIX: &str = "ERR ACL failure in script: ";

/// An ACL user with restricted permissions.
#[derive(Clone, Debug)]
pub struct Caller {
    pub name: Vec<u8>,
    pub permissions: Rc<Permissions>,
}

impl Caller {
    /// Returns whether the user may run a command, or `None` if the command is unknown.
    pub(super) fn permits(&self, catalog: &CommandCatalog, args: &Args<'_>) -> Option<bool> {
        let (command_id, _) = catalog.find(args)?;
        let command = catalog.entries()[usize::from(command_id)].command;
        Some(self.permissions.check((command_id, command), args).is_ok())
    }

    /// Checks a command that a script calls.
    ///
    /// # Errors
    /// Fails if the user lacks permission for the command, its keys or its channels.
    pub(super) fn check(&self, catalog: &CommandCatalog, args: &Args<'_>) -> Result {
        // Unknown commands are rejected elsewhere.
        let Some((command_id, _)) = catalog.find(args) else { return Ok(()) };
        let entry = &catalog.entries()[usize::from(command_id)];
        let resolved_command = (command_id, entry.command);
        self.permissions.check(resolved_command, args).map_err(|denial| {
            CommandError::text(format!("{ACL_DENIED_PREFIX}{}", denial.message(&self.name, entry)))
        })?;
        self.permissions.check_pattern_options(resolved_command, args)
    }
}
