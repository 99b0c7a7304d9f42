//! Decides whether new rules restore revoked access: a login or a request that was once allowed,
//! and is denied now. It does not matter whether a user's own rules, a selector or a role allow it.

use std::collections::BTreeSet;

use quoris_config::PrincipalKind;
use quoris_engine::acl::CommandCatalog;
use quoris_gateway::users::{ROLES_PREFIX, record_key};
use quoris_topology::{ByteString, UserEntry, Users, credentials};

use super::State;
use super::edit::grants;
use super::grants::Grants;
use crate::file_edits::Conflict;

/// The current and earlier definitions of all names, in the cluster and in this node's files.
pub(super) struct History<'a> {
    pub(super) record: &'a Users,
    pub(super) files: &'a State,
    pub(super) catalog: &'a CommandCatalog,
}

impl History<'_> {
    /// Fails if `rules` for `key` restore something, to it or to a user that has it as a role.
    pub(super) fn check(&self, key: &ByteString, rules: &ByteString) -> Result<(), Conflict> {
        let (current, all) = (self.current(key), self.all(key)?);
        let was_valid = |credential| all.iter().any(|old| grants(Some(old), credential));
        if credentials(&rules.0).any(|it| !grants(current, it) && was_valid(it)) {
            return Err(Conflict::Outdated);
        }
        let mut proposed = vec![rules];
        for role in roles(rules).filter(|role| !self.has_role(key, role)) {
            // The same file may also edit the role.
            proposed.extend(self.current(&role));
            proposed.extend(self.files.edits.get(&role).and_then(|edit| edit.new.as_ref()));
        }
        let proposed = self.selectors(proposed);
        let names: BTreeSet<_> =
            self.record.rules.keys().chain(self.files.definitions.keys()).collect();
        let members = names.into_iter().filter(|name| self.has_role(name, key));
        members.chain([key]).try_for_each(|name| self.check_permissions(name, &proposed))
    }

    fn check_permissions(&self, key: &ByteString, proposed: &[Grants]) -> Result<(), Conflict> {
        let own = self.current(key);
        let of_roles = own.into_iter().flat_map(roles).filter_map(|role| self.current(&role));
        let current = self.selectors(of_roles.chain(own));
        let added: Vec<_> = proposed.iter().filter(|it| it.restores(it, &current)).collect();
        if added.is_empty() {
            return Ok(());
        }
        let mut all = self.all(key)?;
        for role in all.iter().copied().flat_map(roles).collect::<BTreeSet<_>>() {
            all.extend(self.all(&role)?);
        }
        let mut former = all.into_iter().flat_map(|rules| self.selectors([rules]));
        let is_restored = former.any(|old| added.iter().any(|it| it.restores(&old, &current)));
        if is_restored { Err(Conflict::Outdated) } else { Ok(()) }
    }

    fn current(&self, key: &ByteString) -> Option<&ByteString> {
        match self.record.entry(key) {
            UserEntry::Absent => self.files.definitions.get(key),
            UserEntry::Removed | UserEntry::Rules(_) => self.record.rules.get(key),
        }
    }

    /// Every definition of `key` that may ever have been in effect.
    fn all(&self, key: &ByteString) -> Result<BTreeSet<&ByteString>, Conflict> {
        let mut all = self.record.former_rules(key).ok_or(Conflict::UnknownHistory)?;
        all.extend(self.record.rules.get(key));
        all.extend(self.files.history.get(key).into_iter().flatten());
        all.extend(self.files.definitions.get(key).filter(|_| !self.files.edits.contains_key(key)));
        Ok(all.into_iter().collect())
    }

    fn has_role(&self, key: &ByteString, role: &ByteString) -> bool {
        self.current(key).into_iter().flat_map(roles).any(|it| it == *role)
    }

    fn selectors<'r>(&self, all: impl IntoIterator<Item = &'r ByteString>) -> Vec<Grants> {
        all.into_iter().flat_map(|rules| self.parse(rules).into_selectors()).collect()
    }

    pub(super) fn parse(&self, rules: &ByteString) -> Grants {
        Grants::parse(&rules.0, self.catalog)
    }
}

/// The keys of the roles that `rules` assign.
fn roles(rules: &ByteString) -> impl Iterator<Item = ByteString> {
    let lists = rules.0.split(|byte| *byte == b' ').filter_map(|it| it.strip_prefix(ROLES_PREFIX));
    let names = lists.flat_map(|list| list.split(|byte| *byte == b','));
    names.map(|name| record_key((PrincipalKind::Role, name)))
}
