//! Loads users from this node's configuration: `user` and `role` directives or `aclfile`, and
//! `requirepass`.

use std::path::Path;
use std::rc::Rc;

use quoris_config::{Config, Holder, ToldUser};
use quoris_engine::access::{Catalogue, has_blanks};

use super::roster::Roster;
use super::user::{DEFAULT, Terms, User, Wrong};

/// Invalid users, roles or `rename-command` directives, which prevent the node from starting.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadUsers(pub(crate) String);

/// Appended to the list of errors in an ACL file.
const UNCHANGED: &str =
    "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";

/// Returns the configured users and roles, always including the default user.
pub(super) fn read(config: &Config, catalogue: &Catalogue) -> Result<Roster, BadUsers> {
    let terms = Terms::new(catalogue, config.acl_pubsub_default());
    let mut roster = match config.aclfile() {
        None => Roster::default(),
        Some(path) if config.users().is_empty() => read_file(path, terms).map_err(BadUsers)?,
        Some(_) => {
            return Err(BadUsers(
                "users are defined both in the configuration and in aclfile: use only one of \
                 them".to_owned(),
            ));
        }
    };
    for ToldUser { holder, name, rules } in config.users() {
        let rules = rules.iter().map(String::as_bytes);
        roster.add((*holder, name.as_bytes()), rules, terms).map_err(|wrong| {
            BadUsers(format!("{} {name}: {}", holder.word(), wrong.explain(*holder)))
        })?;
    }
    roster.check_roles().map_err(BadUsers)?;
    let password = config.requirepass().map(|password| [b">", password.as_bytes()].concat());
    let default = User::open(terms).with(password.as_deref(), terms);
    let default = default.expect("every password is valid");
    roster.users.entry(DEFAULT.to_vec()).or_insert(Rc::new(default));
    Ok(roster)
}

/// Reads a file of lines that begin with `user` or `role`, as `ACL SAVE` writes them.
///
/// # Errors
/// Returns all errors in the file, in Redis's format.
pub(crate) fn read_file(path: &Path, terms: Terms<'_>) -> Result<Roster, String> {
    let file = path.display();
    let text = std::fs::read(path)
        .map_err(|error| format!("Error loading ACLs, opening file '{file}': {error}"))?;
    let mut roster = Roster::default();
    let lines = text.split(|byte| *byte == b'\n').zip(1..);
    let mut errors: String = lines
        .filter_map(|(line, number)| read_line(&mut roster, line, (path, number), terms).err())
        .collect();
    errors.extend(roster.check_roles().err().map(|problem| format!("{file}: {problem}. ")));
    if errors.is_empty() { Ok(roster) } else { Err(errors + UNCHANGED) }
}

fn read_line(
    roster: &mut Roster,
    line: &[u8],
    (path, number): (&Path, usize),
    terms: Terms<'_>,
) -> Result<(), String> {
    let place = format!("{}:{number}", path.display());
    let mut words = line.trim_ascii().split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let Some(first) = words.next() else { return Ok(()) };
    let (Some(holder), Some(name)) = (Holder::named(first), words.next()) else {
        return Err(format!("{place} should start with user keyword followed by the username. "));
    };
    let shown = String::from_utf8_lossy(name);
    if has_blanks(name) {
        return Err(format!("'{place}: username '{shown}' contains invalid characters. "));
    }
    if roster.has((holder, name)) {
        return Err(format!(
            "WARNING: Duplicate {} '{shown}' found on line {number}. ",
            holder.word()
        ));
    }
    roster.add((holder, name), words, terms).map_err(|wrong| match wrong {
        Wrong::Unmatched(_) => format!("{place}: Unmatched parenthesis in selector definition."),
        Wrong::Rule(_, mistake) => format!("{place}: {mistake}. "),
        Wrong::Name(problem) => format!("{place}: {problem}. "),
    })
}
