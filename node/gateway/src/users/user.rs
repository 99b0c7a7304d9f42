//! An ACL user: its credentials and permissions, and the parsing and formatting of its rules.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::rc::Rc;

use quoris_config::Holder;
use quoris_engine::access::{Catalogue, Mistake, Rights, Wording};
use quoris_resp::encode_command;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::role::{Role, Roles};
use crate::registry::Registry;

/// The name of the user that connections start as.
pub(crate) const DEFAULT: &[u8] = b"default";
/// The internal command that precedes scripts in a log entry and sets their user. Without arguments
/// it means unrestricted.
pub(crate) const RIGHTS_OF_SCRIPTS: &[u8] = b"quoris.user";
/// Prefix of the rule that assigns roles.
const ROLES: &[u8] = b"role=";
/// Length of a password's SHA-256 digest in hex digits.
const DIGEST_LEN: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) name: Vec<u8>,
    /// The user is enabled.
    pub(crate) is_on: bool,
    /// `nopass`: any password is accepted.
    pub(crate) needs_none: bool,
    /// `skip-sanitize-payload`.
    skips_sanitizing: bool,
    /// SHA-256 digests, in hexadecimal.
    passwords: Vec<String>,
    /// Permissions from its own rules.
    pub(crate) own_rights: Rc<Rights>,
    /// The names of its roles.
    pub(crate) roles: Vec<Vec<u8>>,
    /// Permissions from its rules and roles together, set by [`User::resolve`].
    pub(crate) rights: Rc<Rights>,
    /// `permissions` without the renamed commands.
    pub(crate) script_rights: Rc<Rights>,
    /// Cache for [`User::script_user_command`].
    before_scripts: OnceCell<Vec<u8>>,
}

/// The context for parsing ACL rules.
#[derive(Clone, Copy)]
pub(crate) struct Terms<'a> {
    pub(crate) catalogue: &'a Catalogue,
    /// `acl-pubsub-default`
    pub(super) all_channels: bool,
    /// Ignore rules about unknown commands, which a newer release may have written.
    pub(super) skips_unknown: bool,
}

impl<'a> Terms<'a> {
    pub(super) fn new(catalogue: &'a Catalogue, all_channels: bool) -> Self {
        Terms { catalogue, all_channels, skips_unknown: false }
    }

    /// Turns a parse error into a [`RuleError`], unless it is an unknown command that should be
    /// ignored.
    pub(super) fn judge(self, rule: Vec<u8>, mistake: Mistake) -> Result<(), Wrong> {
        let is_skipped = self.skips_unknown && mistake == Mistake::Unknown;
        if is_skipped { Ok(()) } else { Err(Wrong::Rule(rule, mistake)) }
    }
}

/// An error in a list of ACL rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wrong {
    /// The invalid rule and the reason.
    Rule(Vec<u8>, Mistake),
    /// The rule that opens an unclosed parenthesis.
    Unmatched(Vec<u8>),
    /// Why the name is invalid.
    Name(&'static str),
}

impl Wrong {
    /// Formats the error as `ACL SETUSER` or `ACL SETROLE` reports it.
    pub(crate) fn explain(&self, holder: Holder) -> String {
        let shown = |rule: &[u8]| String::from_utf8_lossy(rule).into_owned();
        match self {
            Self::Rule(rule, mistake) => {
                let holder = holder.word().to_ascii_uppercase();
                format!("Error in ACL SET{holder} modifier '{}': {mistake}", shown(rule))
            }
            Self::Name(problem) => (*problem).to_owned(),
            Self::Unmatched(rule) => {
                format!("Unmatched parenthesis in acl selector starting at '{}'.", shown(rule))
            }
        }
    }
}

impl User {
    /// Creates a disabled user without permissions.
    pub(crate) fn new(name: &[u8], terms: Terms<'_>) -> Self {
        let rights = Rc::new(Rights::new(terms.all_channels));
        User {
            name: name.to_vec(),
            is_on: false,
            needs_none: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            own_rights: Rc::clone(&rights),
            roles: Vec::new(),
            script_rights: Rc::clone(&rights),
            rights,
            before_scripts: OnceCell::new(),
        }
    }

    /// Returns the default user's initial state: enabled, without a password, and unrestricted.
    pub(crate) fn open(terms: Terms<'_>) -> Self {
        let rules: [&[u8]; 5] = [b"+@all", b"~*", b"&*", b"on", b"nopass"];
        let user = User::new(DEFAULT, terms).with(rules, terms);
        user.expect("the built-in rules are valid")
    }

    /// Returns a copy with all `rules` applied. A selector may span several arguments.
    ///
    /// # Errors
    /// Returns the first invalid rule.
    pub(crate) fn with<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        terms: Terms<'_>,
    ) -> Result<Self, Wrong> {
        let (mut user, mut rights) = (self.clone(), Rights::clone(&self.own_rights));
        for rule in joined(rules)? {
            user.apply(&rule, &mut rights, terms).or_else(|mistake| terms.judge(rule, mistake))?;
        }
        user.own_rights = Rc::new(rights);
        Ok(user)
    }

    /// Returns a copy that includes the permissions of its roles. Its scripts may not call renamed
    /// commands: replicas run them too, and know the permissions but not this node's renames.
    pub(super) fn in_force(&self, roles: &Roles, registry: &Registry) -> Self {
        let mut rights = Rc::clone(&self.own_rights);
        for role in self.roles.iter().filter_map(|name| roles.get(name)) {
            Rc::make_mut(&mut rights).extend(&role.rights);
        }
        let mut script_rights = Rc::clone(&rights);
        for command in registry.renamed.commands() {
            Rc::make_mut(&mut script_rights).forbid(command, registry.catalogue());
        }
        User { rights, script_rights, before_scripts: OnceCell::new(), ..self.clone() }
    }

    /// Looks up the user's roles in `roles`.
    ///
    /// # Errors
    /// Fails if one does not exist.
    pub(crate) fn roles_among(&self, roles: &Roles) -> Result<Vec<Role>, Wrong> {
        let found = self.roles.iter().map(|name| roles.get(name).cloned());
        let missing = || Wrong::Rule(self.rule_of_roles(), Mistake::NoSuchRole);
        found.collect::<Option<_>>().ok_or_else(missing)
    }

    fn rule_of_roles(&self) -> Vec<u8> {
        [ROLES, &self.roles.join(&b',')].concat()
    }

    /// Returns the encoded internal command that gives every replica the permissions for this
    /// user's scripts.
    pub(crate) fn before_scripts(&self, catalogue: &Catalogue) -> &[u8] {
        self.before_scripts.get_or_init(|| {
            let (mut bytes, selectors) = (Vec::new(), self.script_rights.spell_out(catalogue));
            let words = [RIGHTS_OF_SCRIPTS, &self.name].into_iter();
            let words = words.chain(selectors.iter().map(Vec::as_slice)).collect::<Vec<_>>();
            encode_command(&mut bytes, words.into_iter());
            bytes
        })
    }

    fn apply(&mut self, rule: &[u8], rights: &mut Rights, terms: Terms<'_>) -> Result<(), Mistake> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"nopass" => (self.needs_none, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.needs_none, self.passwords) = (false, Vec::new()),
            b"resetroles" => self.roles.clear(),
            lower if lower.starts_with(ROLES) => self.roles = names_in(&rule[ROLES.len()..])?,
            b"reset" => {
                *self = User::new(&self.name, terms);
                *rights = Rights::new(terms.all_channels);
            }
            [b'>' | b'#', ..] => {
                let digest = digest_in(rule)?;
                if !self.passwords.contains(&digest) {
                    self.passwords.push(digest);
                }
                self.needs_none = false;
            }
            [b'<' | b'!', ..] => {
                let digest = digest_in(rule)?;
                let at = self.passwords.iter().position(|known| *known == digest);
                self.passwords.remove(at.ok_or(Mistake::NoSuchPassword)?);
            }
            _ => rights.apply(rule, terms.catalogue, terms.all_channels)?,
        }
        Ok(())
    }

    /// Whether both share the same resolved permissions, so nothing can have changed between them.
    pub(super) fn is_same(&self, other: &User) -> bool {
        Rc::ptr_eq(&self.rights, &other.rights)
    }

    /// Whether both have the same rules.
    pub(crate) fn is_like(&self, other: &User) -> bool {
        self.describe(Wording::Exact) == other.describe(Wording::Exact)
    }

    /// Whether the user is enabled and accepts `password`.
    pub(crate) fn admits(&self, password: &[u8]) -> bool {
        // Compare digests in constant time, so that timing reveals nothing, not even a password's
        // length.
        let given = digest(password);
        let is_known = |known: &String| bool::from(known.as_bytes().ct_eq(given.as_bytes()));
        self.is_on && (self.needs_none || self.passwords.iter().any(is_known))
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.rights.is_unlimited()
    }

    /// Whether the user is enabled and needs no password.
    pub(crate) fn admits_all(&self) -> bool {
        self.is_on && self.needs_none
    }

    /// Returns the flags that `ACL GETUSER` reports.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &'static str> {
        let payload =
            if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let state = if self.is_on { "on" } else { "off" };
        let nopass = self.needs_none.then_some("nopass");
        std::iter::once(state).chain(nopass).chain(std::iter::once(payload))
    }

    /// For each password, 64 hex digits that prove knowledge of it for `context` without revealing it.
    /// Empty if the user is disabled.
    pub(crate) fn password_proofs(&self, context: &[u8]) -> Vec<String> {
        let passwords = self.passwords.iter().filter(|_| self.is_on);
        passwords.map(|known| digest(&[context, known.as_bytes()].concat())).collect()
    }

    /// The digests of its passwords.
    pub(crate) fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// Returns the rules that recreate this user.
    pub(crate) fn describe(&self, wording: Wording) -> Vec<u8> {
        let mut text = self.flags().collect::<Vec<_>>().join(" ").into_bytes();
        for digest in &self.passwords {
            text.extend_from_slice(b" #");
            text.extend_from_slice(digest.as_bytes());
        }
        text.push(b' ');
        text.extend(self.own_rights.describe(wording));
        if !self.roles.is_empty() {
            text.push(b' ');
            text.extend(self.rule_of_roles());
        }
        text
    }
}

/// Joins the arguments of each parenthesized selector into one rule.
pub(super) fn joined<'a>(rules: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, Wrong> {
    let mut whole = Vec::new();
    let mut open: Option<(Vec<u8>, Vec<u8>)> = None;
    for rule in rules {
        match &mut open {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => {
                open = Some((rule.to_vec(), rule.to_vec()));
            }
            None => whole.push(rule.to_vec()),
            Some((_, text)) => {
                text.push(b' ');
                text.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    whole.extend(open.take().map(|(_, text)| text));
                }
            }
        }
    }
    open.map_or(Ok(whole), |(begin, _)| Err(Wrong::Unmatched(begin)))
}

/// Parses a comma-separated list of names, sorted and without duplicates.
fn names_in(list: &[u8]) -> Result<Vec<Vec<u8>>, Mistake> {
    let names: BTreeSet<&[u8]> = list.split(|byte| *byte == b',').collect();
    if names.contains(&b""[..]) {
        return Err(Mistake::Syntax);
    }
    Ok(names.into_iter().map(<[u8]>::to_vec).collect())
}

/// Returns the digest in a `#` or `!` rule, or the digest of the password in a `>` or `<` rule.
fn digest_in(rule: &[u8]) -> Result<String, Mistake> {
    let (sign, text) = (rule[0], &rule[1..]);
    if matches!(sign, b'>' | b'<') {
        return Ok(digest(text));
    }
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let fits = text.len() == DIGEST_LEN && text.iter().all(is_digit);
    fits.then(|| String::from_utf8_lossy(text).into_owned()).ok_or(Mistake::NotADigest)
}

fn digest(password: &[u8]) -> String {
    let mut text = String::with_capacity(DIGEST_LEN);
    for byte in Sha256::digest(password) {
        let _ = write!(text, "{byte:02x}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;

    fn words(rules: &str) -> impl Iterator<Item = &[u8]> {
        rules.split(' ').map(str::as_bytes)
    }

    #[test]
    fn rules_that_are_written_down_make_the_same_user() {
        let registry = Registry::new(commands::FAMILIES);
        for all_channels in [false, true] {
            let terms = Terms::new(registry.catalogue(), all_channels);
            for rules in [
                "",
                "on nopass",
                ">one >two skip-sanitize-payload",
                "+@all ~* &* on",
                "+@read -get +config|get +select|0 resetchannels &news",
                "%RW~* ~a %R~b",
                "(+get ~a) (~b &* resetchannels -@all +set ) ()",
                "on reset +get",
                "role=b,a,b +get",
            ] {
                let user = User::new(b"al", terms).with(words(rules), terms).expect("good rules");
                let written = user.describe(Wording::Exact);
                let other = Terms { all_channels: !all_channels, ..terms };
                let read = written.split(|byte| *byte == b' ');
                let read = User::new(b"al", other).with(read, other).expect("good rules");
                assert!(read.is_like(&user), "{rules}");
                let catalogue = registry.catalogue();
                assert_eq!(
                    read.own_rights.spell_out(catalogue),
                    user.own_rights.spell_out(catalogue)
                );
            }
        }
    }

    #[test]
    fn who_has_no_password_is_not_let_in_by_any() {
        let registry = Registry::new(commands::FAMILIES);
        let terms = Terms::new(registry.catalogue(), false);
        for (rules, password, expected) in [
            ("on", "", false),
            ("on >pw", "pw", true),
            ("on >pw >other", "other", true),
            ("on >pw", "PW", false),
            ("off >pw", "pw", false),
            ("on nopass", "anything", true),
            ("off nopass", "", false),
            ("on >pw <pw", "pw", false),
            ("on nopass >pw", "anything", false),
            ("on >pw resetpass", "pw", false),
        ] {
            let user = User::new(b"al", terms).with(words(rules), terms).expect("good rules");
            assert_eq!(user.admits(password.as_bytes()), expected, "{rules}: {password}");
        }
    }

    #[test]
    fn every_wrong_password_rule_is_refused() {
        let registry = Registry::new(commands::FAMILIES);
        let terms = Terms::new(registry.catalogue(), false);
        let digest = "a".repeat(DIGEST_LEN);
        let removed = format!("!{digest}");
        let (long, capital) = (format!("#{digest}a"), format!("#A{}", &digest[1..]));
        for (rules, rule, mistake) in [
            ("<pw", "<pw", Mistake::NoSuchPassword),
            (&removed, &removed, Mistake::NoSuchPassword),
            ("#", "#", Mistake::NotADigest),
            ("!", "!", Mistake::NotADigest),
            (&long, &long, Mistake::NotADigest),
            (&capital, &capital, Mistake::NotADigest),
            ("on ( +get", "( +get", Mistake::Syntax),
            ("( +get foo )", "( +get foo )", Mistake::Syntax),
        ] {
            let wrong =
                User::new(b"al", terms).with(words(rules), terms).expect_err("a wrong rule");
            let expected = match rules {
                "on ( +get" => Wrong::Unmatched(b"(".to_vec()),
                _ => Wrong::Rule(rule.as_bytes().to_vec(), mistake),
            };
            assert_eq!(wrong, expected, "{rules}");
        }
    }
}
