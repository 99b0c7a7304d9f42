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
    pub name: Vec<u8>,
    /// ACL rules, in the order in which they apply. Like the name, they need not be UTF-8.
    pub rules: Vec<Vec<u8>>,
}

/// Where a user or role is defined, in ascending order of precedence.
///
/// `CONFIG REWRITE` writes all users to the main file, so a name can occur once in each source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    IncludedFile,
    MainFile,
    Flags,
}

/// The users and roles that have been loaded so far.
#[derive(Default)]
pub(super) struct Definitions(Vec<(ConfiguredUser, Source)>);

impl Definitions {
    /// Records a `user` or `role` line with these arguments.
    pub(super) fn add(
        &mut self,
        principal_kind: PrincipalKind,
        args: &[impl AsRef<[u8]>],
        source: Source,
        origin: &Origin,
    ) -> Result<(), ConfigError> {
        let (keyword, mut args) =
            (principal_kind.keyword(), args.iter().map(|arg| arg.as_ref().to_vec()));
        let Some(name) = args.next() else {
            return fail(origin.clone(), format!("{keyword}: wrong number of arguments"));
        };
        let user = ConfiguredUser { principal_kind, name, rules: args.collect() };
        if self.sources_of(&user).any(|it| it == source) {
            let error = format!(
                "Duplicate {keyword} found. A {keyword} can only be defined once in config files"
            );
            let name = user.name.escape_ascii();
            return fail(origin.clone(), format!("{keyword} {name}: {error}"));
        }
        self.0.push((user, source));
        Ok(())
    }

    fn sources_of(&self, user: &ConfiguredUser) -> impl Iterator<Item = Source> {
        let is_same =
            |it: &ConfiguredUser| it.principal_kind == user.principal_kind && it.name == user.name;
        self.0.iter().filter(move |(it, _)| is_same(it)).map(|(_, source)| *source)
    }

    /// Returns the definition of each name that takes precedence.
    pub(super) fn effective(&self) -> Vec<ConfiguredUser> {
        let winners =
            self.0.iter().filter(|(user, source)| self.sources_of(user).max() == Some(*source));
        winners.map(|(user, _)| user.clone()).collect()
    }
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

    /// Records a `rename-command` line. Returns `false` for any other line.
    pub(super) fn try_add_rename(
        &mut self,
        keyword: &str,
        args: &[&str],
        origin: &Origin,
    ) -> Result<bool, ConfigError> {
        if !keyword.eq_ignore_ascii_case(RENAME_COMMAND) {
            return Ok(false);
        }
        let [old, new] = args else {
            return fail(origin.clone(), format!("{keyword}: wrong number of arguments"));
        };
        self.renamed_commands.push([*old, *new].map(str::to_owned));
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
