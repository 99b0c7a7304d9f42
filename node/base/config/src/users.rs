//! The `user`, `role` and `rename-command` lines. They are not directives, and `CONFIG GET` does
//! not show them. This crate stores them without interpreting ACL rules or command names.

use std::io;

use super::error::Origin;
use super::load::fail;
use super::rewrite::{format_args_for_file, replace_file};
use super::{Config, ConfigError};

pub(super) const RENAME_COMMAND: &str = "rename-command";

/// Whether an ACL line defines a user or a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrincipalKind {
    /// An account that clients authenticate as.
    User,
    /// A set of permissions that can be granted to users.
    Role,
}

impl PrincipalKind {
    /// Parses the first argument of a line, ignoring case.
    pub fn from_keyword(arg: &[u8]) -> Option<PrincipalKind> {
        let has_keyword = |principal_kind: &PrincipalKind| {
            arg.eq_ignore_ascii_case(principal_kind.keyword().as_bytes())
        };
        [PrincipalKind::User, PrincipalKind::Role].into_iter().find(has_keyword)
    }

    /// Returns the keyword that starts a line of this kind.
    pub fn keyword(self) -> &'static str {
        match self {
            PrincipalKind::User => "user",
            PrincipalKind::Role => "role",
        }
    }
}

/// A user or role defined in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredUser {
    pub principal_kind: PrincipalKind,
    pub name: String,
    /// ACL rules, in the order in which they apply.
    pub rules: Vec<String>,
}

impl Config {
    /// Returns the users and roles defined by the file and flags.
    pub fn users(&self) -> &[ConfiguredUser] {
        &self.users
    }

    /// Replaces the users and roles, so that `CONFIG REWRITE` saves the current ones.
    pub fn set_users(&mut self, users: Vec<ConfiguredUser>) {
        self.users = users;
    }

    /// Atomically replaces the contents of `aclfile`.
    ///
    /// # Errors
    /// Returns `NotFound` if `aclfile` is not set, or the I/O error if the file cannot be written.
    pub fn write_aclfile(&self, content: &[u8]) -> io::Result<()> {
        let path = self.aclfile().ok_or(io::ErrorKind::NotFound)?;
        replace_file(path, self.node_index, content)
    }

    /// Returns the `[old, new]` pairs of `rename-command`, in file order. An empty new name
    /// disables the command.
    pub fn renamed_commands(&self) -> &[[String; 2]] {
        &self.renamed_commands
    }

    /// Records a `user`, `role` or `rename-command` line. Returns `false` for any other line.
    pub(super) fn try_add_non_directive(
        &mut self,
        keyword: &str,
        args: &[&str],
        origin: &Origin,
    ) -> Result<bool, ConfigError> {
        let is_rename = keyword.eq_ignore_ascii_case(RENAME_COMMAND);
        match (PrincipalKind::from_keyword(keyword.as_bytes()), args) {
            (None, _) if !is_rename => return Ok(false),
            (None, [old, new]) => self.renamed_commands.push([*old, *new].map(str::to_owned)),
            (Some(principal_kind), [name, rules @ ..]) => {
                if self
                    .users
                    .iter()
                    .any(|known| known.principal_kind == principal_kind && known.name == *name)
                {
                    let error = format!(
                        "Duplicate {keyword} found. A {keyword} can only be defined once in config files"
                    );
                    return fail(origin.clone(), format!("{keyword} {name}: {error}"));
                }
                let rules = rules.iter().map(|rule| (*rule).to_owned()).collect();
                self.users.push(ConfiguredUser { principal_kind, name: (*name).to_owned(), rules });
            }
            _ => return fail(origin.clone(), format!("{keyword}: wrong number of arguments")),
        }
        Ok(true)
    }

    /// Formats the users and roles as configuration file lines.
    pub(super) fn user_lines(&self) -> impl Iterator<Item = String> {
        self.users.iter().map(|user| {
            let args = std::iter::once(&user.name).chain(&user.rules);
            format!("{} {}", user.principal_kind.keyword(), format_args_for_file(args))
        })
    }
}
