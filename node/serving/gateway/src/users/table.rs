//! A table of users and roles, and their representation in ACL files and in the user record, the
//! cluster's replicated map from names to ACL rules.

use std::collections::BTreeMap;
use std::rc::Rc;

use quoris_config::{ConfiguredUser, PrincipalKind};
use quoris_engine::acl::{RuleFormat, has_whitespace};
use quoris_topology::ByteString;

use super::AclConfigError;
use super::role::{Role, Roles};
use super::user::{RuleContext, RuleError, User};

/// Prefix that distinguishes roles from users in the user record. User names cannot contain spaces.
const ROLE_KEY_PREFIX: &[u8] = b"role ";

/// The kind and name of a user or role.
pub(crate) type PrincipalName<'a> = (PrincipalKind, &'a [u8]);

/// Users and roles.
#[derive(Clone, Default)]
pub struct AclTable {
    pub users: BTreeMap<Vec<u8>, Rc<User>>,
    pub roles: Roles,
}

impl AclTable {
    /// Creates a table with only these entries.
    pub fn from_entries(user: Option<User>, roles: Vec<Role>) -> Self {
        AclTable {
            users: user.into_iter().map(|user| (user.name.clone(), Rc::new(user))).collect(),
            roles: roles.into_iter().map(|role| (role.name.clone(), role)).collect(),
        }
    }

    pub fn has(&self, (kind, name): PrincipalName<'_>) -> bool {
        match kind {
            PrincipalKind::User => self.users.contains_key(name),
            PrincipalKind::Role => self.roles.contains_key(name),
        }
    }

    /// Creates or replaces a user or role from `rules`.
    pub(crate) fn add<'a>(
        &mut self,
        (kind, name): PrincipalName<'_>,
        rules: impl IntoIterator<Item = &'a [u8]>,
        context: RuleContext<'_>,
    ) -> Result<(), RuleError> {
        if kind == PrincipalKind::User {
            self.users.insert(
                name.to_vec(),
                Rc::new(User::new(name, context).with_rules(rules, context)?),
            );
        } else {
            self.roles.insert(name.to_vec(), Role::new(name, context)?.with_rules(rules, context)?);
        }
        Ok(())
    }

    /// Sets the entry with this key of the user record. Invalid rules deny all access.
    pub fn set_from_record(
        &mut self,
        key: &ByteString,
        rules: &ByteString,
        context: RuleContext<'_>,
    ) {
        let context = RuleContext { ignores_unknown_commands: true, ..context };
        let (kind, name) = parse_record_key(key);
        if let Err(error) = self.add((kind, name), rules.0.split(|byte| *byte == b' '), context) {
            let (display_name, error) = (name.escape_ascii(), error.explain(kind));
            tracing::error!(name = %display_name, error = %error, "invalid ACL rules; denying all access");
            // This fails too if the name itself is invalid, and then it stays undefined.
            let _ = self.add((kind, name), [], context);
        }
    }

    pub(crate) fn remove(&mut self, (kind, name): PrincipalName<'_>) {
        match kind {
            PrincipalKind::User => drop(self.users.remove(name)),
            PrincipalKind::Role => drop(self.roles.remove(name)),
        }
    }

    /// Returns every entry with its rules, roles first.
    pub fn describe(
        &self,
        format: RuleFormat,
    ) -> impl Iterator<Item = (PrincipalName<'_>, Vec<u8>)> {
        let (roles, users) = (self.roles.values(), self.users.values());
        roles
            .map(move |role| {
                ((PrincipalKind::Role, &role.name[..]), role.permissions.describe(format))
            })
            .chain(
                users.map(move |user| {
                    ((PrincipalKind::User, &user.name[..]), user.describe(format))
                }),
            )
    }

    /// Returns every entry as a line of an ACL file.
    pub fn lines(&self, format: RuleFormat) -> Vec<Vec<u8>> {
        let all = self.describe(format);
        all.map(|((kind, name), rules)| [kind.keyword().as_bytes(), name, &rules].join(&b' '))
            .collect()
    }

    /// Returns the contents of an ACL file. That format has no quoting, so this returns `None` if a
    /// user's name is empty or contains whitespace.
    pub fn to_acl_file(&self) -> Option<Vec<u8>> {
        if self.users.keys().any(|name| name.is_empty() || has_whitespace(name)) {
            return None;
        }
        let mut text = self.lines(RuleFormat::Exact).join(&b'\n');
        text.push(b'\n');
        Some(text)
    }

    /// Returns every entry for the configuration file.
    pub fn to_configured_users(&self) -> Vec<ConfiguredUser> {
        let entries = self.describe(RuleFormat::Exact);
        let users = entries.map(|((principal_kind, name), rules)| ConfiguredUser {
            principal_kind,
            name: name.to_vec(),
            rules: rules.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect(),
        });
        users.collect()
    }

    /// Returns the names of the users that have `role`.
    pub fn users_with(&self, role: &[u8]) -> Vec<&[u8]> {
        let users = self.users.values().filter(|user| user.roles.iter().any(|name| name == role));
        users.map(|user| &user.name[..]).collect()
    }

    /// Fails if a user has a role that is not in the table.
    pub(crate) fn check_roles(&self) -> Result<(), AclConfigError> {
        self.users.values().try_for_each(|user| {
            user.lookup_roles(&self.roles).map(drop).map_err(|error| {
                AclConfigError::Rules(
                    PrincipalKind::User,
                    user.name.escape_ascii().to_string(),
                    error,
                )
            })
        })
    }
}

/// Returns an entry's key in the user record.
pub fn record_key((kind, name): PrincipalName<'_>) -> ByteString {
    ByteString([if kind == PrincipalKind::Role { ROLE_KEY_PREFIX } else { b"" }, name].concat())
}

/// The inverse of [`record_key`].
pub fn parse_record_key(text: &ByteString) -> PrincipalName<'_> {
    text.0
        .strip_prefix(ROLE_KEY_PREFIX)
        .map_or((PrincipalKind::User, &text.0), |name| (PrincipalKind::Role, name))
}
