//! Roles, as in Valkey 9.2: named sets of permissions that are assigned to users.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_engine::acl::Permissions;

use super::user::{RuleContext, RuleError, join_selectors};

/// Roles by name.
pub(crate) type Roles = BTreeMap<Vec<u8>, Role>;

#[derive(Clone, Debug)]
pub struct Role {
    pub name: Vec<u8>,
    pub permissions: Rc<Permissions>,
}

impl Role {
    /// Creates a role without permissions.
    ///
    /// # Errors
    /// Fails if the name could not be parsed back from an ACL file or a list of roles.
    pub fn new(name: &[u8], context: RuleContext<'_>) -> Result<Self, RuleError> {
        if name.is_empty() {
            Err(RuleError::Name("Role names can't be empty"))
        } else if !name.iter().all(u8::is_ascii_graphic) {
            Err(RuleError::Name("Role names can only contain printable ASCII characters"))
        } else if name.contains(&b',') {
            Err(RuleError::Name("Role names can't contain commas"))
        } else if name.iter().any(|byte| matches!(byte, b'"' | b'\'' | b'\\')) {
            Err(RuleError::Name("Role names can't contain quotes or backslashes"))
        } else {
            Ok(Role {
                name: name.to_vec(),
                permissions: Rc::new(Permissions::new(context.all_channels)),
            })
        }
    }

    /// Returns the role with all `rules` applied.
    ///
    /// # Errors
    /// Returns the first invalid rule.
    pub fn with_rules<'a>(
        mut self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        context: RuleContext<'_>,
    ) -> Result<Self, RuleError> {
        let permissions = Rc::make_mut(&mut self.permissions);
        for rule in join_selectors(rules)?.into_iter().filter(|rule| !rule.is_empty()) {
            let result = permissions.apply_rule(&rule, context.catalog, context.all_channels);
            result.or_else(|error| context.check_error(rule, error))?;
        }
        Ok(self)
    }
}
