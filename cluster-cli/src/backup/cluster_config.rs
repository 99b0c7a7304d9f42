//! The users, roles, settings, indexes and feeds in a backup, and how they are restored.
//!
//! Nodes produce the text that is parsed here (`CLUSTER BACKUPINFO`):
//!
//! ```text
//! version <version of the cluster's ACL users and roles>
//! setting <directive> <value>
//! role <name> <rules>
//! user <name> <rules>
//! indexes <version of the search indexes, if it is not 0> <their records as JSON>
//! dictionaries <the same version> <the spelling dictionaries as JSON, if there are any>
//! feeds <version of the change feeds, if it is not 0> <their definitions as JSON>
//! ```
//!
//! A restore never locks the operator out, never removes the password of the `default` user, and
//! does not override a setting that was chosen for the target. Each item that it leaves alone is
//! reported.

use std::{cmp::max_by_key, collections::BTreeMap, mem::take, time::Duration};

use quoris_config::{Config, table::lookup};
use quoris_resp::Reply;
use quoris_topology::{Dictionary, IndexRecord};
use quoris_types::feed::Feeds;

use crate::{
    connect::{Connection, connection::ReplyExt as _, retry},
    endpoint::Endpoint,
    error::{CliError, CliResult},
    feeds,
    terminal::eprint_line,
    writer::{Request, Writer},
};

/// How long a node may refuse a setting, for example during an election.
const SETTING_TIMEOUT: Duration = Duration::from_secs(20);

/// `ACL SETROLE` has no `reset` rule.
const RESET_ROLE: &[u8] = b"clearselectors resetkeys resetchannels -@all";

/// Rules by name. Both may contain bytes that are not UTF-8.
type Rules = BTreeMap<Vec<u8>, Vec<u8>>;

/// The cluster-wide state that is not part of any shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The version of the users and roles; higher is newer.
    version: u64,
    /// Directives that differ from their defaults.
    pub settings: BTreeMap<String, String>,
    pub roles: Rules,
    /// The users, with password hashes.
    pub users: Rules,
    indexes_version: u64,
    pub indexes: Vec<IndexRecord>,
    pub dictionaries: Vec<Dictionary>,
    pub feeds: Feeds,
}

impl ClusterConfig {
    /// Returns `None` if the text is malformed.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut config = Self::default();
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let mut fields = line.splitn(3, |byte| *byte == b' ');
            let (kind, name) = (fields.next()?, fields.next()?.to_vec());
            let rest = fields.next().unwrap_or_default().to_vec();
            match kind {
                b"version" => config.version = str::from_utf8(&name).ok()?.parse().ok()?,
                b"setting" => {
                    let (name, value) = (String::from_utf8(name), String::from_utf8(rest));
                    config.settings.insert(name.ok()?, value.ok()?);
                }
                b"role" => _ = config.roles.insert(name, rest),
                b"user" => _ = config.users.insert(name, rest),
                b"indexes" => {
                    config.indexes_version = str::from_utf8(&name).ok()?.parse().ok()?;
                    config.indexes = serde_json::from_slice(&rest).ok()?;
                }
                b"dictionaries" => config.dictionaries = serde_json::from_slice(&rest).ok()?,
                b"feeds" => {
                    config.feeds.version = str::from_utf8(&name).ok()?.parse().ok()?;
                    config.feeds.definitions = serde_json::from_slice(&rest).ok()?;
                }
                _ => return None,
            }
        }
        Some(config)
    }

    /// The inverse of [`ClusterConfig::parse`].
    pub fn encode(&self) -> Vec<u8> {
        let mut text = format!("version {}\n", self.version).into_bytes();
        let mut push_line = |kind: &str, name: &[u8], rest: &[u8]| {
            text.extend([kind.as_bytes(), name, rest].join(&b' '));
            text.push(b'\n');
        };
        for (name, value) in &self.settings {
            push_line("setting", name.as_bytes(), value.as_bytes());
        }
        self.roles.iter().for_each(|(name, rules)| push_line("role", name, rules));
        self.users.iter().for_each(|(name, rules)| push_line("user", name, rules));
        if self.indexes_version > 0 {
            let records = serde_json::to_vec(&self.indexes).expect("the records were JSON before");
            push_line("indexes", self.indexes_version.to_string().as_bytes(), &records);
        }
        if !self.dictionaries.is_empty() {
            let json = serde_json::to_vec(&self.dictionaries).expect("they were JSON before");
            push_line("dictionaries", self.indexes_version.to_string().as_bytes(), &json);
        }
        if !self.feeds.is_initial() {
            let json = serde_json::to_vec(&self.feeds.definitions).expect("they were JSON before");
            push_line("feeds", self.feeds.version.to_string().as_bytes(), &json);
        }
        text
    }

    /// Combines what the leaders of several shards reported: the newest users, indexes and feeds, and each
    /// setting from the first shard that has it. A shard that was added later may still have the
    /// defaults.
    pub fn merge(configs: impl IntoIterator<Item = Self>) -> Option<Self> {
        configs.into_iter().reduce(|mut first, mut next| {
            let mut settings = take(&mut next.settings);
            settings.append(&mut first.settings);
            let latest = max_by_key(&mut first, &mut next, |it| it.indexes_version);
            let (indexes_version, indexes) = (latest.indexes_version, take(&mut latest.indexes));
            let dictionaries = take(&mut latest.dictionaries);
            let feeds = max_by_key(take(&mut first.feeds), take(&mut next.feeds), |it| it.version);
            let (mut newer, older) =
                if next.version > first.version { (next, first) } else { (first, next) };
            if newer.version == older.version {
                // The difference comes from the configuration files of the nodes.
                newer.roles = older.roles.into_iter().chain(newer.roles).collect();
                newer.users = older.users.into_iter().chain(newer.users).collect();
            }
            Self { settings, indexes_version, indexes, dictionaries, feeds, ..newer }
        })
    }

    /// Decides which users and roles to restore, without changing anything.
    pub async fn acl_changes(&self, node: &mut Connection) -> CliResult<AclChanges> {
        let add_hint = |error: CliError| {
            CliError::new(error.code, format!("{error}; --data-only skips users and settings"))
        };
        let current_user = node.call(&["ACL", "WHOAMI"]).await.map_err(add_hint)?;
        let list = node.call(&["ACL", "LIST"]).await.map_err(add_hint)?;
        let lines: Vec<&[u8]> = list.items().iter().filter_map(Reply::as_bytes).collect();
        let current = Self::parse(&lines.join(&b'\n')).unwrap_or_default();
        Ok(self.diff(&current, current_user.as_bytes().unwrap_or_default()))
    }

    /// Returns the commands that restore these users and roles onto a cluster that has `current`.
    fn diff(&self, current: &Self, current_user: &[u8]) -> AclChanges {
        let has_rule = |rules: &[u8], rule: &[u8]| {
            rules.split(|byte| *byte == b' ').any(|token| token == rule)
        };
        let is_passwordless = |rules: &[u8]| has_rule(rules, b"on") && has_rule(rules, b"nopass");
        let build_command = |verb: &[u8], name: &[u8], reset: &[u8], rules: &[u8]| {
            let rules =
                [reset, rules].into_iter().flat_map(|token| token.split(|byte| *byte == b' '));
            [b"ACL", verb, name].into_iter().chain(rules).map(<[u8]>::to_vec).collect()
        };
        let (mut changes, mut own_user_command) = (AclChanges::default(), None);
        for (name, rules) in &self.roles {
            if current.roles.get(name) != Some(rules) {
                changes.commands.push(build_command(b"SETROLE", name, RESET_ROLE, rules));
            }
        }
        for (name, rules) in &self.users {
            let old = current.users.get(name);
            let is_protected = old.is_some_and(|old| !is_passwordless(old));
            let skip_note =
                |reason| format!("user {} was not restored: {reason}", name.escape_ascii());
            if old == Some(rules) {
                continue;
            }
            if is_protected && name == current_user {
                changes
                    .notes
                    .push(skip_note("this command is logged in with the target's credentials"));
            } else if is_protected && name == b"default" && is_passwordless(rules) {
                changes.notes.push(skip_note("that would remove its password"));
            } else if name == current_user {
                own_user_command = Some(build_command(b"SETUSER", name, b"reset", rules));
            } else {
                changes.commands.push(build_command(b"SETUSER", name, b"reset", rules));
            }
        }
        // Last, because it can end this tool's access.
        changes.commands.extend(own_user_command);
        changes
    }

    /// Creates the feeds. That follows the keys, whose loading is no change to report.
    pub async fn restore_feeds(&self, target: &mut Writer) -> CliResult {
        for feed in &self.feeds.definitions {
            feeds::ensure_exists(feed, target).await.map_err(|error| {
                let name = &feed.name;
                CliError::unfinished(format!(
                    "the keys are restored, but feed {name} is not: {error}"
                ))
            })?;
        }
        Ok(())
    }

    /// Stores the settings in the cluster, and returns how many were changed.
    pub async fn restore_settings(&self, target: &mut Writer) -> CliResult<usize> {
        let mut changed_count = 0;
        for (name, value) in &self.settings {
            if !lookup(name).is_some_and(quoris_config::Directive::is_backed_up) {
                eprint_line(format_args!(
                    "setting {name} was not restored: this release cannot set it"
                ));
                continue;
            }
            let mut is_changed = false;
            let restore = async || restore_setting(name, value, target, &mut is_changed).await;
            retry::with_backoff(SETTING_TIMEOUT, |_| false, restore).await.map_err(|error| {
                CliError::unfinished(format!(
                    "the keys are restored, but setting {name} is not: {error}"
                ))
            })?;
            changed_count += usize::from(is_changed);
        }
        Ok(changed_count)
    }
}

/// The `ACL` commands of a restore.
#[derive(Debug, Default)]
pub struct AclChanges {
    /// The arguments of each command.
    commands: Vec<Vec<Vec<u8>>>,
    /// Messages that say which users are not restored, and why.
    notes: Vec<String>,
}

impl AclChanges {
    /// Runs the commands in order, and returns how many there were.
    pub async fn apply(self, target: &mut Writer) -> CliResult<usize> {
        self.notes.iter().for_each(eprint_line);
        for command in &self.commands {
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            target.send_with_retry(vec![Request::keyless(0, &args)]).await.map_err(|error| {
                CliError::unfinished(format!(
                    "the keys are restored, but not all users and roles, starting with {}: {error}",
                    args[2].escape_ascii()
                ))
            })?;
        }
        Ok(self.commands.len())
    }
}

/// Stores a directive in the cluster, unless a running node has a non-default value for it. Sets
/// `is_changed` if any node is changed.
async fn restore_setting(
    name: &str,
    value: &str,
    target: &mut Writer,
    is_changed: &mut bool,
) -> CliResult {
    let status = target.cluster_status().await?;
    let mut members: Vec<_> = status.view.members().collect();
    members.retain(|member| status.report(&member.id).is_some());
    let default = Config::default().format_value(name);
    let mut outdated = Vec::new();
    for member in members {
        let endpoint: Endpoint = member.endpoint();
        let mut node = target.connect_to(&endpoint).await?;
        let current = node.call(&["CONFIG", "GET", name]).await?.field(name).and_then(Reply::text);
        if current.as_deref() == Some(value) {
            continue;
        }
        if current != default {
            let current = current.unwrap_or_default();
            eprint_line(format_args!(
                "setting {name} {value} was not restored: {endpoint} has {current}"
            ));
            return Ok(());
        }
        outdated.push(node);
    }
    if name == "maxmemory"
        && !outdated.is_empty()
        && value.parse().is_ok_and(|max| status.reports().any(|it| it.data_bytes() > max))
    {
        eprint_line(format_args!("setting {name} {value} was not restored: the data does not fit"));
        return Ok(());
    }
    if let Some(node) = outdated.first_mut() {
        node.call_with_timeout(&["CONFIG", "SET", name, value, "CLUSTER"], SETTING_TIMEOUT).await?;
        *is_changed = true;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> ClusterConfig {
        ClusterConfig::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn merging_takes_the_newest_users_and_all_settings() {
        let first = config("version 1\nsetting hz 5\nuser old on\n");
        let second = config("version 2\nsetting hz 7\nsetting timeout 9\nuser new on\n");
        let merged = ClusterConfig::merge([first, second]).unwrap().encode();
        assert_eq!(merged, b"version 2\nsetting hz 5\nsetting timeout 9\nuser new on\n");
    }

    #[test]
    fn merging_takes_the_newest_indexes() {
        let indexes = r#"indexes 4 [{"id":1,"db":0,"name":"a b","arguments":[],"aliases":[]}]"#;
        let configs = [config("version 2\nindexes 3 []"), config(indexes), config("version 1")];
        let merged = ClusterConfig::merge(configs).unwrap().encode();
        assert_eq!(merged, format!("version 2\n{indexes}\n").as_bytes());
    }

    #[test]
    fn restore_neither_locks_out_operator_nor_removes_default_password() {
        for (backup, target, current_user, expected) in [
            ("user default on #a\nuser z on", "user default on nopass", "default", "z default"),
            ("user default on #a\nuser z on", "user default on #b", "default", "z"),
            ("user default on nopass", "user default on #b\nuser ops on #c", "ops", ""),
            (
                "user default on #a\nuser ops on #d",
                "user default on #b\nuser ops on #c",
                "ops",
                "default",
            ),
            ("user default on nopass", "user default on nopass", "default", ""),
        ] {
            let changes = config(backup).diff(&config(target), current_user.as_bytes());
            let names: Vec<&[u8]> = changes.commands.iter().map(|args| &args[2][..]).collect();
            assert_eq!(names.join(&b' '), expected.as_bytes(), "{backup} onto {target}");
        }
    }
}
