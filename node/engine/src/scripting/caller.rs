//! The ACL user on whose behalf a script runs, if that user is restricted.
//!
//! Inside a log entry, permissions must be the same on every replica, whatever its current user
//! table says. The leader therefore writes the caller's permissions into the entry before the
//! script, with every command listed by name.

use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;

use crate::access::{Catalogue, Rights};
use crate::command::Args;
use crate::error::{CommandError, Result};

/// Prefix of the error for a command that the script's caller may not run.
pub const DENIED: &str = "ERR ACL failure in script: ";

/// An ACL user with restricted permissions.
#[derive(Clone, Debug)]
pub struct Caller {
    pub name: Vec<u8>,
    pub rights: Rc<Rights>,
}

impl Caller {
    /// Returns whether the user may run a command, or `None` if the command is unknown.
    pub(super) fn may(&self, catalogue: &Catalogue, args: &Args<'_>) -> Option<bool> {
        let (number, _) = catalogue.find(args)?;
        let command = catalogue.listed()[usize::from(number)].command;
        Some(self.rights.check((number, command), args).is_ok())
    }

    /// Checks a command that a script calls.
    ///
    /// # Errors
    /// Fails if the user lacks permission for the command, its keys or its channels.
    pub(super) fn check(&self, catalogue: &Catalogue, args: &Args<'_>) -> Result {
        // Unknown commands are rejected elsewhere.
        let Some((number, _)) = catalogue.find(args) else { return Ok(()) };
        let listed = &catalogue.listed()[usize::from(number)];
        let request = (number, listed.command);
        self.rights.check(request, args).map_err(|denial| {
            CommandError::text(format!("{DENIED}{}", denial.explain(&self.name, listed)))
        })?;
        self.rights.refuse_option(request, args)
    }
}

/// Tracks the ACL user for the following scripts of a log entry.
#[derive(Default)]
pub(crate) struct Callers {
    now: Option<Rc<Caller>>,
    /// The last decoded caller and its encoding. Consecutive entries usually have the same one.
    last: Option<(Vec<Vec<u8>>, Rc<Caller>)>,
}

impl Callers {
    /// Returns the caller of the next script, or `None` if it is unrestricted.
    pub(crate) fn now(&self) -> Option<Rc<Caller>> {
        self.now.clone()
    }

    /// Makes the following scripts unrestricted.
    #[inline]
    pub(crate) fn forget(&mut self) {
        self.now = None;
    }

    /// Sets the caller from a user name followed by the output of [`Permissions::encode`].
    pub(crate) fn set<'a>(
        &mut self,
        words: impl Iterator<Item = &'a [u8]> + Clone,
        catalogue: &Catalogue,
    ) {
        let known = self.last.as_ref().filter(|(last, _)| words.clone().eq(last.iter()));
        if let Some((_, caller)) = known {
            self.now = Some(caller.clone());
            return;
        }
        let mut rest = words.clone();
        let Some(name) = rest.next() else { return self.forget() };
        let rights = Rc::new(Rights::read(rest, catalogue));
        let caller = Rc::new(Caller { name: name.to_vec(), rights });
        self.last = Some((words.map(<[u8]>::to_vec).collect(), caller.clone()));
        self.now = Some(caller);
    }
}
