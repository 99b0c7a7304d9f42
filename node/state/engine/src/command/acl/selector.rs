//! ACL selectors: a set of commands, and the keys and channels they may be used on.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::catalog::CommandCatalog;
use super::patterns::{Access, KeyPattern, Pattern, RuleFormat};
use super::{AclParseError, Denial, has_whitespace};
use crate::command::options::Keyword;
use crate::command::spec::{Categories, Channels, Flags, KeyAccess};
use crate::command::{Args, Command};

const WORD_BITS: usize = u64::BITS as usize;

/// The category and the commands of Redis 8.8's array type, which Quoris does not have. Rules that
/// name them are kept but match nothing, so that ACL files can move in both directions.
const UNSUPPORTED_NAMES: &str = "@array arcount ardel ardelrange arget argetrange argrep arinfo arinsert \
                      arlastitems arlen armget armset arnext arop arring arscan arseek arset";

/// Permissions that are evaluated together: commands, key patterns and channel patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent permissions")]
pub struct Selector {
    /// One bit per command, indexed by catalog number.
    commands: Vec<u64>,
    /// Every bit in `commands` is set.
    all_commands: bool,
    /// The rules start from `+@all`, so they also allow commands added in later releases.
    begins_with_all: bool,
    /// The command rules applied since then, in order: `+get`, `-@write`.
    rules: Vec<String>,
    /// Commands that are allowed only with a given first argument: catalog number and argument.
    first_args: Vec<(u16, String)>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Pattern>,
}

impl Selector {
    /// No commands and no keys; all channels, or none.
    pub fn new(all_channels: bool) -> Self {
        Selector { all_channels, ..Selector::default() }
    }

    pub fn is_unrestricted(&self) -> bool {
        self.all_commands && self.all_keys && self.all_channels
    }

    /// Applies one ACL rule.
    ///
    /// # Errors
    /// Returns why the rule is invalid. The selector is unchanged in that case.
    pub fn apply_rule(
        &mut self,
        rule: &[u8],
        catalog: &CommandCatalog,
    ) -> Result<(), AclParseError> {
        match &*Keyword::new(rule) {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            // Valkey writes this for every user. All databases are always accessible here.
            b"alldbs" => {}
            b"allcommands" | b"+@all" => self.reset_commands(true, catalog),
            b"nocommands" | b"-@all" => self.reset_commands(false, catalog),
            [b'~' | b'%', ..] => self.add_keys(rule)?,
            [b'&', ..] => self.add_channels(&rule[1..])?,
            [sign @ (b'+' | b'-'), ..] => {
                let name = str::from_utf8(&rule[1..]).map_err(|_| AclParseError::UnknownName)?;
                self.apply_command_rule(*sign == b'+', &name.to_ascii_lowercase(), catalog)?;
            }
            _ => return Err(AclParseError::Syntax),
        }
        Ok(())
    }

    fn reset_commands(&mut self, allow_all: bool, catalog: &CommandCatalog) {
        let word = if allow_all { u64::MAX } else { 0 };
        self.commands = vec![word; catalog.len().div_ceil(WORD_BITS)];
        (self.all_commands, self.begins_with_all) = (allow_all, allow_all);
        self.rules.clear();
        self.first_args.clear();
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), AclParseError> {
        if self.all_keys {
            return Err(AclParseError::PatternAfterAllKeys);
        }
        let (access, text) = match rule {
            [b'~', text @ ..] => (Access::FULL, text),
            _ => Access::parse(rule).ok_or(AclParseError::Syntax)?,
        };
        if has_whitespace(text) {
            return Err(AclParseError::Syntax);
        }
        match self.keys.iter_mut().find(|existing| existing.pattern.text == text) {
            Some(existing) => existing.access = existing.access.or(access),
            None => self.keys.push(KeyPattern { pattern: Pattern::new(text), access }),
        }
        Ok(())
    }

    fn add_channels(&mut self, text: &[u8]) -> Result<(), AclParseError> {
        if self.all_channels {
            return Err(AclParseError::PatternAfterAllChannels);
        }
        if has_whitespace(text) {
            return Err(AclParseError::Syntax);
        }
        if !self.channels.iter().any(|pattern| pattern.text == text) {
            self.channels.push(Pattern::new(text));
        }
        Ok(())
    }

    /// Allows or denies commands by `@category`, by name, or by name and first argument.
    fn apply_command_rule(
        &mut self,
        allow: bool,
        name: &str,
        catalog: &CommandCatalog,
    ) -> Result<(), AclParseError> {
        if UNSUPPORTED_NAMES.split(' ').any(|unsupported| unsupported == name) {
            // Only recorded, below.
        } else if let Some(category) = name.strip_prefix('@') {
            let category = Categories::by_name(category).ok_or(AclParseError::UnknownName)?;
            for (number, listed) in catalog.entries().iter().enumerate() {
                if listed.is_in(category) {
                    self.set_command_allowed(number as u16, allow, catalog);
                }
            }
        } else if let Some((command, first_arg)) = name.rsplit_once('|').filter(|_| allow) {
            let target = catalog.resolve_rule(command).ok_or(AclParseError::UnknownName)?;
            if command.contains('|') {
                return Err(AclParseError::FirstArgOfSubcommand);
            } else if first_arg.is_empty() {
                return Err(AclParseError::Syntax);
            } else if target.has_subcommands {
                let target = catalog.resolve_rule(name).ok_or(AclParseError::UnknownName)?;
                target.numbers.for_each(|number| self.set_command_allowed(number, true, catalog));
            } else {
                let first_arg_rule = (target.numbers.start, first_arg.to_owned());
                if !self.first_args.contains(&first_arg_rule) {
                    self.first_args.push(first_arg_rule);
                }
            }
        } else {
            let target = catalog.resolve_rule(name).ok_or(AclParseError::UnknownName)?;
            target.numbers.for_each(|number| self.set_command_allowed(number, allow, catalog));
        }
        self.record_rule(allow, name);
        Ok(())
    }

    fn set_command_allowed(&mut self, number: u16, allow: bool, catalog: &CommandCatalog) {
        self.commands.resize(catalog.len().div_ceil(WORD_BITS), 0);
        let (word, bit) = (usize::from(number) / WORD_BITS, 1 << (usize::from(number) % WORD_BITS));
        if allow {
            self.commands[word] |= bit;
        } else {
            self.commands[word] &= !bit;
            self.all_commands = false;
        }
        self.first_args.retain(|(command, _)| *command != number);
    }

    /// Records a rule and drops earlier rules for the same name or its subcommands.
    fn record_rule(&mut self, allow: bool, name: &str) {
        self.rules.retain(|rule| {
            let rest = rule[1..].strip_prefix(name);
            rest.is_none_or(|rest| !rest.is_empty() && !rest.starts_with('|'))
        });
        self.rules.push(format!("{}{name}", if allow { '+' } else { '-' }));
    }

    /// Checks a request. `number` is the command's number in the catalog.
    ///
    /// # Errors
    /// Returns the command, key or channel that is denied.
    #[inline]
    pub(super) fn check(
        &self,
        (number, command): (u16, &Command),
        args: &Args<'_>,
    ) -> Result<(), Denial> {
        if !self.all_commands && !self.allows_command(number, command, args) {
            return Err(Denial::Command);
        }
        if !self.all_keys {
            let denied = command.find_key(args, |index, access| {
                !self.allows_key(&args[index], Access::required_by(access))
            });
            let denied = denied.or_else(|| {
                let read = Access::required_by(KeyAccess::READ);
                let unlisted = command.spec.unlisted_keys?(args);
                unlisted.into_iter().find(|index| !self.allows_key(&args[*index], read))
            });
            denied.map_or(Ok(()), |index| Err(Denial::Key(index)))?;
        }
        if !self.all_channels && command.spec.channels != Channels::None {
            let mut indexes = command.spec.channels.indexes(args.len());
            let is_pattern = command.spec.channels == Channels::Patterns;
            let denied = indexes.find(|index| !self.allows_channel(&args[*index], is_pattern));
            denied.map_or(Ok(()), |index| Err(Denial::Channel(index)))?;
        }
        Ok(())
    }

    #[inline]
    fn allows_command(&self, number: u16, command: &Command, args: &Args<'_>) -> bool {
        let (word, bit) = (usize::from(number) / WORD_BITS, usize::from(number) % WORD_BITS);
        if self.commands.get(word).is_some_and(|word| word >> bit & 1 == 1) {
            return true;
        }
        command.spec.flags.has(Flags::NO_AUTH)
            || self
                .first_args
                .iter()
                .any(|(command, allowed)| *command == number && args.is_keyword(1, allowed))
    }

    fn allows_key(&self, key: &[u8], access: Access) -> bool {
        self.keys.iter().any(|rule| rule.access.includes(access) && rule.pattern.matches(key))
    }

    pub(super) fn allows_access(&self, key: &[u8], access: KeyAccess) -> bool {
        self.all_keys || self.allows_key(key, Access::required_by(access))
    }

    /// Whether it grants `access` to all keys that start with `prefix`.
    pub(super) fn allows_prefix(&self, prefix: &[u8], access: KeyAccess) -> bool {
        let access = Access::required_by(access);
        let covers =
            |rule: &KeyPattern| rule.access.includes(access) && rule.pattern.covers_prefix(prefix);
        self.all_keys || self.keys.iter().any(covers)
    }

    /// Returns whether a channel may be used. A pattern subscription must equal an allowed pattern
    /// literally.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let permits = |pattern: &Pattern| {
            if is_pattern { pattern.text == channel } else { pattern.matches(channel) }
        };
        self.all_channels || self.channels.iter().any(permits)
    }

    /// Formats the command rules: `-@all +get`.
    pub fn format_commands(&self) -> String {
        let mut text = String::from(if self.begins_with_all { "+@all" } else { "-@all" });
        for rule in &self.rules {
            text.push(' ');
            text.push_str(rule);
        }
        text
    }

    /// Formats the key rules: `~a* %R~b*`.
    pub fn format_keys(&self, rule_format: RuleFormat) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        self.keys
            .iter()
            .map(|key_pattern| key_pattern.to_rule(rule_format))
            .collect::<Vec<_>>()
            .join(&b' ')
    }

    /// Formats the channel rules: `&a* &b`.
    pub fn format_channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let rule = |pattern: &Pattern| [b"&", &pattern.text[..]].concat();
        self.channels.iter().map(rule).collect::<Vec<_>>().join(&b' ')
    }

    /// Formats the rules that recreate this selector.
    pub fn describe(&self, rule_format: RuleFormat) -> Vec<u8> {
        let commands = self.format_commands();
        let (keys, channels) = (self.format_keys(rule_format), self.format_channels());
        let reset: &[u8] = if self.all_channels { b"" } else { b"resetchannels" };
        let parts = [&keys, reset, &channels, commands.as_bytes()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(&b' ')
    }
}
