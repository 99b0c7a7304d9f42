//! Loads users from this node's configuration: `user` and `role` directives or `aclfile`, and
//! `requirepass`.

use std::path::Path;
use std::rc::Rc;

use quoris_config::{Config, ConfiguredUser, PrincipalKind};
use quoris_engine::acl::{CommandCatalog, has_whitespace};

use super::table::AclTable;
use super::user::{DEFAULT_USER, RuleContext, RuleError, User};

/// Invalid users, roles or `rename-command` directives, which prevent the node from starting.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AclConfigError(pub(crate) String);

/// Appended to the list of errors in an ACL file.
const NO_CHANGE_WARNING: &str =
    "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";

/// Returns the configured users and roles, always including the default user.
///
/// # Errors
/// Fails if a rule is invalid or `aclfile` cannot be read.
pub fn load_configured(
    config: &Config,
    catalog: &CommandCatalog,
) -> Result<AclTable, AclConfigError> {
    let context = RuleContext::new(catalog, config.acl_pubsub_default());
    let mut table = match config.aclfile() {
        None => AclTable::default(),
        Some(path) if config.users().is_empty() => {
            read_file(path, context).map_err(AclConfigError)?
        }
        Some(_) => {
            return Err(AclConfigError(
                "users are defined both in the configuration and in aclfile: use only one of \
                 them"
                    .to_owned(),
            ));
        }
    };
    for ConfiguredUser { principal_kind: kind, name, rules } in config.users() {
        let rules = rules.iter().map(String::as_bytes);
        table.add((*kind, name.as_bytes()), rules, context).map_err(|rule_error| {
            AclConfigError(format!("{} {name}: {}", kind.keyword(), rule_error.explain(*kind)))
        })?;
    }
    table.check_roles().map_err(AclConfigError)?;
    let password = config.requirepass().map(|password| [b">", password.as_bytes()].concat());
    let default = User::initial_default(context).with_rules(password.as_deref(), context);
    let default = default.expect("every password is valid");
    let default = table.users.entry(DEFAULT_USER.to_vec()).or_insert(Rc::new(default));
    if config
        .requirepass()
        .is_some_and(|it| default.nopass || !default.accepts_password(it.as_bytes()))
    {
        tracing::warn!("requirepass has no effect, because a `user default` line overrides it");
    }
    Ok(table)
}

/// Reads a file of lines that begin with `user` or `role`, as `ACL SAVE` writes them.
///
/// # Errors
/// Returns all errors in the file, in Redis's format.
pub fn read_file(path: &Path, context: RuleContext<'_>) -> Result<AclTable, String> {
    let file = path.display();
    let text = std::fs::read(path)
        .map_err(|error| format!("Error loading ACLs, opening file '{file}': {error}"))?;
    let mut table = AclTable::default();
    let lines = text.split(|byte| *byte == b'\n').zip(1..);
    let mut errors: String = lines
        .filter_map(|(line, line_number)| {
            read_line(&mut table, line, (path, line_number), context).err()
        })
        .collect();
    errors.extend(table.check_roles().err().map(|error| format!("{file}: {error}. ")));
    if errors.is_empty() { Ok(table) } else { Err(errors + NO_CHANGE_WARNING) }
}

fn read_line(
    table: &mut AclTable,
    line: &[u8],
    (path, line_number): (&Path, usize),
    context: RuleContext<'_>,
) -> Result<(), String> {
    let location = format!("{}:{line_number}", path.display());
    let mut tokens =
        line.trim_ascii().split(|byte| *byte == b' ').filter(|token| !token.is_empty());
    let Some(first) = tokens.next() else { return Ok(()) };
    let (Some(kind), Some(name)) = (PrincipalKind::from_keyword(first), tokens.next()) else {
        return Err(format!(
            "{location} should start with user keyword followed by the username. "
        ));
    };
    let display_name = String::from_utf8_lossy(name);
    if has_whitespace(name) {
        return Err(format!(
            "'{location}: username '{display_name}' contains invalid characters. "
        ));
    }
    if table.has((kind, name)) {
        return Err(format!(
            "WARNING: Duplicate {} '{display_name}' found on line {line_number}. ",
            kind.keyword()
        ));
    }
    table.add((kind, name), tokens, context).map_err(|rule_error| match rule_error {
        RuleError::Unmatched(_) => {
            format!("{location}: Unmatched parenthesis in selector definition.")
        }
        RuleError::Rule(_, cause) => format!("{location}: {cause}. "),
        RuleError::Name(error) => format!("{location}: {error}. "),
    })
}
