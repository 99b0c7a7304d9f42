//! The rules of a user or role as a set of grants, which can be compared and merged.

use std::collections::BTreeSet;

use quoris_engine::Args;
use quoris_engine::acl::{CommandCatalog, Permissions, RuleFormat};
use quoris_engine::spec::Flags;
use quoris_gateway::users::{ROLES_PREFIX, join_selectors};
use quoris_resp::split_words;
use quoris_topology::ByteString;

/// The smallest unit that an edit adds or revokes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grant {
    /// `on` or `skip-sanitize-payload`.
    Flag(Vec<u8>),
    /// `nopass` or `#hash`.
    Password(Vec<u8>),
    /// The prefix of the rule (`%R~`, `%W~` or `&`), and a glob pattern.
    Pattern(&'static [u8], Vec<u8>),
    /// The full name, and the first argument if only that is allowed.
    Command(String, Option<String>),
    /// The rule, and its contents.
    Selector(Vec<u8>, Grants),
    Role(Vec<u8>),
}

impl Grant {
    /// Whether this certainly allows everything that `other` allows.
    fn covers(&self, other: &Grant) -> bool {
        match (self, other) {
            (Self::Pattern(kind, wide), Self::Pattern(other_kind, narrow))
                if kind == other_kind =>
            {
                let prefix = literal_prefix(wide);
                wide == narrow || wide[prefix.len()..] == *b"*" && narrow.starts_with(prefix)
            }
            (Self::Command(name, None), Self::Command(other_name, _)) => name == other_name,
            (Self::Selector(_, wide), Self::Selector(_, narrow)) => wide.includes(narrow),
            _ => self == other,
        }
    }

    /// Whether both may allow the same thing.
    pub(super) fn overlaps(&self, other: &Grant) -> bool {
        match (self, other) {
            _ if self.covers(other) || other.covers(self) => true,
            (Self::Pattern(kind, left), Self::Pattern(other_kind, right)) if kind == other_kind => {
                [(left, right), (right, left)].iter().any(|(wide, narrow)| {
                    let prefix = literal_prefix(wide);
                    prefix.len() < wide.len() && narrow.starts_with(prefix)
                })
            }
            (Self::Selector(_, left), Self::Selector(_, right)) => {
                let shared = || left.set.iter().filter(|it| right.overlaps(it));
                let is_pattern = |it: &Grant| matches!(it, Self::Pattern(..));
                let have_patterns = [left, right].iter().all(|it| it.set.iter().any(is_pattern));
                !shared().all(is_pattern) && (!have_patterns || shared().any(is_pattern))
            }
            _ => false,
        }
    }
}

fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grants {
    set: BTreeSet<Grant>,
    /// The rules for the commands in `set`, with their categories.
    command_rules: String,
}

impl Grants {
    /// Parses rules in canonical form.
    pub(super) fn parse(rules: &[u8], catalog: &CommandCatalog) -> Self {
        let (mut set, mut command_rules) = (BTreeSet::new(), Vec::new());
        for rule in join_selectors(rules.split(|byte| *byte == b' ')).unwrap_or_default() {
            match &rule[..] {
                b"on" | b"skip-sanitize-payload" => set.extend([Grant::Flag(rule)]),
                b"nopass" | [b'#', ..] => set.extend([Grant::Password(rule)]),
                [b'~', glob @ ..] | [b'%', b'R', b'W', b'~', glob @ ..] => {
                    set.extend([b"%R~", b"%W~"].map(|kind| Grant::Pattern(kind, glob.to_vec())));
                }
                [b'%' | b'&', ..] => {
                    set.extend([&b"%R~"[..], b"%W~", b"&"].into_iter().find_map(|kind| {
                        Some(Grant::Pattern(kind, rule.strip_prefix(kind)?.to_vec()))
                    }))
                }
                [b'+' | b'-', ..] => {
                    command_rules.push(String::from_utf8_lossy(&rule).into_owned())
                }
                [b'(', ..] => {
                    let parsed = permissions([&rule[..]], catalog);
                    let inner =
                        parsed.additional().first().map(|it| it.describe(RuleFormat::Exact));
                    set.insert(Grant::Selector(
                        rule,
                        Self::parse(&inner.unwrap_or_default(), catalog),
                    ));
                }
                _ => {
                    let list = rule.strip_prefix(ROLES_PREFIX).into_iter();
                    let names = list.flat_map(|list| list.split(|byte| *byte == b','));
                    set.extend(names.map(|name| Grant::Role(name.to_vec())));
                }
            }
        }
        set.extend(allowed_commands(&command_rules, catalog));
        Self { set, command_rules: command_rules.join(" ") }
    }

    fn covers(&self, grant: &Grant) -> bool {
        self.set.contains(grant) || self.set.iter().any(|it| it.covers(grant))
    }

    fn overlaps(&self, grant: &Grant) -> bool {
        self.set.contains(grant) || self.set.iter().any(|it| it.overlaps(grant))
    }

    /// The grants that `other` does not cover.
    pub(super) fn beyond<'a>(&'a self, other: &'a Grants) -> impl Iterator<Item = &'a Grant> {
        self.set.iter().filter(|it| !other.covers(it))
    }

    pub(super) fn includes(&self, other: &Grants) -> bool {
        other.beyond(self).next().is_none()
    }

    /// The root selector and the others. A request is allowed if one of them allows all of it.
    pub(super) fn into_selectors(self) -> Vec<Grants> {
        let (mut selectors, mut root) = (Vec::new(), Grants::default());
        for grant in self.set {
            match grant {
                Grant::Selector(_, selector) => selectors.push(selector),
                Grant::Pattern(..) | Grant::Command(..) => _ = root.set.insert(grant),
                Grant::Flag(_) | Grant::Password(_) | Grant::Role(_) => {}
            }
        }
        selectors.push(root);
        selectors
    }

    /// Whether a request may exist that this selector and `former` allow, but none of `current`.
    pub(super) fn restores(&self, former: &Grants, current: &[Grants]) -> bool {
        let mut patterns = Vec::new();
        for own in self.set.iter().filter(|it| matches!(it, Grant::Pattern(..))) {
            patterns.extend(former.set.iter().filter(|it| it.overlaps(own)).map(|it| (own, it)));
        }
        let has_patterns =
            |it: &&Grants| patterns.iter().all(|(own, other)| it.covers(own) || it.covers(other));
        let current: Vec<_> = current.iter().filter(has_patterns).collect();
        self.set.union(&former.set).filter(|it| matches!(it, Grant::Command(..))).any(|command| {
            !current.iter().any(|it| it.covers(command))
                && self.covers(command)
                && former.covers(command)
        })
    }

    /// A three-way merge: applies the difference between `old` and `new`. A new password replaces
    /// those that `new` lacks. A pattern or selector that is partly revoked is removed.
    pub(super) fn merge(&self, old: &Grants, new: &Grants, catalog: &CommandCatalog) -> Grants {
        let is_password = |it: &Grant| matches!(it, Grant::Password(_));
        let sets_password = new.beyond(old).any(|it| is_password(it) && !self.covers(it));
        let revoked: Vec<_> = old.beyond(new).collect();
        let is_revoked = |it: &Grant| {
            sets_password && is_password(it) || revoked.iter().any(|other| other.overlaps(it))
        };
        let kept = self.set.iter().filter(|it| new.covers(it) || !is_revoked(it));
        let added = new.set.iter().filter(|it| self.covers(it) || !old.covers(it));
        let set: BTreeSet<_> = kept.chain(added).cloned().collect();

        let base = if self.command_rules == old.command_rules { new } else { self };
        let command_rules = base.command_rules_for(&set, catalog);
        Grants { set, command_rules }
    }

    /// Extends the command rules so that they allow exactly the commands in `target`.
    fn command_rules_for(&self, target: &BTreeSet<Grant>, catalog: &CommandCatalog) -> String {
        let changed = self.set.symmetric_difference(target).filter_map(|it| match it {
            Grant::Command(name, _) => Some(name.as_str()),
            _ => None,
        });
        let (changed, mut rules): (BTreeSet<_>, _) =
            (changed.collect(), vec![self.command_rules.clone()]);
        // The rule for a command also resets its subcommands and first arguments.
        for entry in catalog.entries() {
            let name = entry.full_name();
            if changed.contains(&*name)
                || entry.container.is_some_and(|it| changed.contains(it.spec.name))
            {
                let is_allowed = target.contains(&Grant::Command(name.clone(), None));
                rules.push(format!("{}{name}", if is_allowed { '+' } else { '-' }));
            }
        }
        for grant in target {
            if let Grant::Command(name, Some(argument)) = grant {
                rules.push(format!("+{name}|{argument}"));
            }
        }
        rules.join(" ")
    }

    /// Formats the rules, starting with `on` if the user is enabled.
    pub(super) fn to_rules(&self) -> ByteString {
        let (mut rules, mut role_names) = (Vec::new(), Vec::new());
        let mut channels = vec![b"resetchannels".to_vec()];
        for grant in &self.set {
            match grant {
                Grant::Flag(rule) | Grant::Password(rule) | Grant::Selector(rule, _) => {
                    rules.push(rule.clone());
                }
                Grant::Pattern(b"&", glob) => channels.push([b"&", &glob[..]].concat()),
                Grant::Pattern(kind, glob) => rules.push([*kind, glob].concat()),
                Grant::Role(name) => role_names.push(&name[..]),
                Grant::Command(..) => {}
            }
        }
        // No pattern may follow `&*` or `~*`.
        channels.sort_by_key(|rule| rule == b"&*");
        rules.extend(channels);
        if [b"%R~*", b"%W~*"].iter().all(|all| rules.iter().any(|rule| rule == all)) {
            rules.push(b"~*".to_vec());
        }
        rules.push(self.command_rules.clone().into_bytes());
        if !role_names.is_empty() {
            rules.push([ROLES_PREFIX, &role_names.join(&b',')].concat());
        }
        ByteString(rules.join(&b' '))
    }
}

fn permissions<'a>(
    rules: impl IntoIterator<Item = &'a [u8]>,
    catalog: &CommandCatalog,
) -> Permissions {
    let mut permissions = Permissions::new(false);
    for rule in rules {
        // A newer release may have written rules about unknown commands.
        let _ = permissions.apply_rule(rule, catalog, false);
    }
    permissions
}

fn allowed_commands(rules: &[String], catalog: &CommandCatalog) -> Vec<Grant> {
    let all_rules = rules.iter().map(String::as_str).chain(["~*", "&*"]);
    let (permissions, mut grants) =
        (permissions(all_rules.map(str::as_bytes), catalog), Vec::new());
    for (number, entry) in (0..).zip(catalog.entries()) {
        let (name, flags) = (entry.full_name(), entry.command.spec.flags);
        if flags.has(Flags::INTERNAL) || flags.has(Flags::NO_AUTH) {
            continue;
        }
        let allows = |argument: &str| {
            let line = format!("{name} \"{}\"", argument.as_bytes().escape_ascii());
            let (mut spans, mut bytes) = (Vec::new(), Vec::new());
            split_words(line.as_bytes(), &mut spans, &mut bytes).is_ok()
                && permissions.check((number, entry.command), &Args::new(&bytes, &spans)).is_ok()
        };
        if allows("") {
            grants.push(Grant::Command(name, None));
        } else {
            let prefix = format!("+{name}|");
            let arguments = rules.iter().filter_map(|rule| rule.strip_prefix(&prefix));
            let allowed = arguments.filter(|it| allows(it));
            grants.extend(allowed.map(|it| Grant::Command(name.clone(), Some(it.to_owned()))));
        }
    }
    grants
}
