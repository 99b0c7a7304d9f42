//! The permissions of an ACL user.

use alloc::vec;
use alloc::vec::Vec;

use quoris_resp::split_words;

use super::catalog::CommandCatalog;
use super::selector::Selector;
use super::{AclParseError, Denial, RuleFormat, has_whitespace};
use crate::command::options::Keyword;
use crate::command::spec::KeyAccess;
use crate::command::{Args, Command};
use crate::error::Result;

/// A user's permissions: the union of a root selector and any additional selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    root: Selector,
    additional: Vec<Selector>,
}

impl Permissions {
    /// Creates permissions for no commands and no keys, and for all channels or none.
    pub fn new(all_channels: bool) -> Self {
        Permissions { root: Selector::new(all_channels), additional: Vec::new() }
    }

    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// Returns the selectors other than the root.
    pub fn additional(&self) -> &[Selector] {
        &self.additional
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        core::iter::once(&self.root).chain(&self.additional)
    }

    pub fn is_unrestricted(&self) -> bool {
        self.selectors().any(Selector::is_unrestricted)
    }

    /// Applies one ACL rule. `all_channels` is the initial channel permission of a new selector.
    ///
    /// # Errors
    /// Returns why the rule is invalid. The permissions are unchanged in that case.
    pub fn apply_rule(
        &mut self,
        rule: &[u8],
        catalog: &CommandCatalog,
        all_channels: bool,
    ) -> Result<(), AclParseError> {
        if &*Keyword::new(rule) == b"clearselectors" {
            self.additional.clear();
            return Ok(());
        }
        let [b'(', rules @ .., b')'] = rule else {
            return apply_to_selector(&mut self.root, rule, catalog);
        };
        let mut selector = Selector::new(all_channels);
        let (mut spans, mut unquoted) = (Vec::new(), Vec::new());
        // As in Redis, unbalanced quotes yield an empty selector.
        if split_words(rules, &mut spans, &mut unquoted).is_err() {
            spans.clear();
        }
        for span in &spans {
            apply_to_selector(&mut selector, span.of(&unquoted), catalog)?;
        }
        self.additional.push(selector);
        Ok(())
    }

    /// Adds all selectors of `other`.
    pub fn extend(&mut self, other: &Permissions) {
        self.additional.extend(other.selectors().cloned());
    }

    /// Removes a command from every selector. Unknown names are ignored.
    pub fn forbid(&mut self, command: &str, catalog: &CommandCatalog) {
        let rule = [b"-", command.as_bytes()].concat();
        for selector in core::iter::once(&mut self.root).chain(&mut self.additional) {
            let _ = selector.apply_rule(&rule, catalog);
        }
    }

    /// Formats the rules that recreate these permissions.
    pub fn describe(&self, rule_format: RuleFormat) -> Vec<u8> {
        let mut text = self.root.describe(rule_format);
        for selector in &self.additional {
            text.extend_from_slice(b" (");
            let rules = selector.describe(rule_format);
            text.extend(match rule_format {
                RuleFormat::Display => rules,
                RuleFormat::Exact => quote_selector_rules(&rules),
            });
            text.push(b')');
        }
        text
    }

    /// Checks a request. `number` is the command's number in the catalog.
    ///
    /// # Errors
    /// Returns the command, key or channel that is denied.
    #[inline]
    pub fn check(&self, (number, command): (u16, &Command), args: &Args<'_>) -> Result<(), Denial> {
        let Err(mut denial) = self.root.check((number, command), args) else { return Ok(()) };
        for selector in &self.additional {
            let Err(selector_denial) = selector.check((number, command), args) else {
                return Ok(());
            };
            denial = denial.max(selector_denial);
        }
        Err(denial)
    }

    /// Checks options that read undeclared keys, which require read access to all keys.
    ///
    /// # Errors
    /// Returns Redis's error for a denied `BY` or `GET` option of `SORT`.
    pub fn check_pattern_options(
        &self,
        (number, command): (u16, &Command),
        args: &Args<'_>,
    ) -> Result {
        let Some(error) = crate::commands::sort_pattern_acl_error(command, args) else {
            return Ok(());
        };
        let all_keys: [&[u8]; 1] = [b""];
        let is_allowed = self.allows_prefixes((number, command), args, &all_keys, KeyAccess::READ);
        if is_allowed { Ok(()) } else { Err(error) }
    }

    /// Whether one selector allows a request, and grants `access` to all keys with these prefixes.
    pub fn allows_prefixes(
        &self,
        command: (u16, &Command),
        args: &Args<'_>,
        prefixes: &[impl AsRef<[u8]>],
        access: KeyAccess,
    ) -> bool {
        self.selectors().any(|selector| {
            prefixes.iter().all(|prefix| selector.allows_prefix(prefix.as_ref(), access))
                && selector.check(command, args).is_ok()
        })
    }

    /// Whether one selector allows a request, and grants `access` to a key that it does not declare.
    pub fn allows_key(
        &self,
        command: (u16, &Command),
        args: &Args<'_>,
        key: &[u8],
        access: KeyAccess,
    ) -> bool {
        self.selectors().any(|it| it.allows_access(key, access) && it.check(command, args).is_ok())
    }

    /// Whether a client may stay subscribed to a channel, or to a pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors().any(|selector| selector.allows_channel(channel, is_pattern))
    }
}

/// Rejects whitespace in the first argument of `+command|argument`. Rules are replicated and saved
/// with spaces between them, so the rest of the argument would become a rule of its own.
fn apply_to_selector(
    selector: &mut Selector,
    rule: &[u8],
    catalog: &CommandCatalog,
) -> Result<(), AclParseError> {
    if rule.starts_with(b"+") && rule.contains(&b'|') && has_whitespace(rule) {
        return Err(AclParseError::Syntax);
    }
    selector.apply_rule(rule, catalog)
}

/// Quotes the rules that have a special meaning between the parentheses of a selector, where quotes
/// are interpreted and a final parenthesis ends the selector.
fn quote_selector_rules(rules: &[u8]) -> Vec<u8> {
    let quote = |rule: &[u8]| {
        if !rule.ends_with(b")") && !rule.contains(&b'"') && !rule.contains(&b'\'') {
            return rule.to_vec();
        }
        let mut quoted = vec![b'"'];
        for byte in rule {
            if matches!(byte, b'"' | b'\\') {
                quoted.push(b'\\');
            }
            quoted.push(*byte);
        }
        quoted.push(b'"');
        quoted
    };
    rules.split(|byte| *byte == b' ').map(quote).collect::<Vec<_>>().join(&b' ')
}
