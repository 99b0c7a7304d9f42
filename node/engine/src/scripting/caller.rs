//! The ACL user on whose behalf a script runs, if that user is restricted.
//!
//! Inside a log entry, permissions must be the same on every replica, whatever its current user
//! table says. The leader therefore writes the caller's permissions into the entry before the
//! script, with every command listed by name.

use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;

use crate::acl::{CommandCatalog, Permissions};
use crate::command::Args;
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

/// Tracks the ACL user for the following scripts of a log entry.
#[derive(Default)]
pub(crate) struct CallerState {
    current: Option<Rc<Caller>>,
    /// The last decoded caller and its encoding. Consecutive entries usually have the same one.
    cached: Option<(Vec<Vec<u8>>, Rc<Caller>)>,
}

impl CallerState {
    /// Returns the caller of the next script, or `None` if it is unrestricted.
    pub(crate) fn current(&self) -> Option<Rc<Caller>> {
        self.current.clone()
    }

    /// Makes the following scripts unrestricted.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.current = None;
    }

    /// Sets the caller from a user name followed by the output of [`Permissions::encode`].
    pub(crate) fn set<'a>(
        &mut self,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        catalog: &CommandCatalog,
    ) {
        let cached = self.cached.as_ref().filter(|(encoded, _)| args.clone().eq(encoded.iter()));
        if let Some((_, caller)) = cached {
            self.current = Some(caller.clone());
            return;
        }
        let mut rest = args.clone();
        let Some(name) = rest.next() else { return self.clear() };
        let permissions = Rc::new(Permissions::decode(rest, catalog));
        let caller = Rc::new(Caller { name: name.to_vec(), permissions });
        self.cached = Some((args.map(<[u8]>::to_vec).collect(), caller.clone()));
        self.current = Some(caller);
    }
}
