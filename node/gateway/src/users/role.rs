//! Roles, as in Valkey 9.2: named sets of permissions that are assigned to users.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::access::Rights;

use super::user::{Terms, Wrong, joined};

/// Roles by name.
pub(crate) type Roles = BTreeMap<Vec<u8>, Role>;

#[derive(Clone, Debug)]
pub(crate) struct Role {
    pub(crate) name: Vec<u8>,
    pub(crate) rights: Rc<Rights>,
}

impl Role {
    /// Creates a role without permissions.
    ///
    /// # Errors
    /// Fails if the name could not be parsed back from an ACL file or a list of roles.
    pub(crate) fn new(name: &[u8], terms: Terms<'_>) -> Result<Self, Wrong> {
        if name.is_empty() {
            Err(Wrong::Name("Role names can't be empty"))
        } else if !name.iter().all(u8::is_ascii_graphic) {
            Err(Wrong::Name("Role names can only contain printable ASCII characters"))
        } else if name.contains(&b',') {
            Err(Wrong::Name("Role names can't contain commas"))
        } else if name.iter().any(|byte| matches!(byte, b'"' | b'\'' | b'\\')) {
            Err(Wrong::Name("Role names can't contain quotes or backslashes"))
        } else {
            Ok(Role { name: name.to_vec(), rights: Rc::new(Rights::new(terms.all_channels)) })
        }
    }

    /// Returns the role with all `rules` applied.
    ///
    /// # Errors
    /// Returns the first invalid rule.
    pub(crate) fn with<'a>(
        mut self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        terms: Terms<'_>,
    ) -> Result<Self, Wrong> {
        let rights = Rc::make_mut(&mut self.rights);
        for rule in joined(rules)?.into_iter().filter(|rule| !rule.is_empty()) {
            let applied = rights.apply(&rule, terms.catalogue, terms.all_channels);
            applied.or_else(|mistake| terms.judge(rule, mistake))?;
        }
        Ok(self)
    }
}
