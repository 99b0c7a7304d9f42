//! Finds what the source has besides the keys, functions and search indexes that are copied.

use std::{collections::BTreeSet, fmt::Display};

use quoris_resp::Reply;

use super::{indexes, layout::LayoutWatcher};
use crate::{
    args::selection::Selection,
    connect::{Connection, connection::ReplyExt as _},
    error::{CliError, CliResult},
};

/// Modules that are loaded by default and store only keys and indexes, which are checked by type.
const KNOWN_MODULES: [&str; 8] =
    ["bf", "json", "lua", "rejson", "search", "searchlight", "timeseries", "vectorset"];

/// Directives on which the correctness of an application can depend.
const DIRECTIVES: [&str; 2] = ["maxmemory-policy", "notify-keyspace-events"];

#[derive(Debug, Default)]
pub struct Omissions {
    /// Keys, indexes, modules, users and feeds, and failed checks for them. They need `--allow-omissions`.
    items: BTreeSet<String>,
    /// Differences that are often intended, or that the source cannot rule out.
    notes: BTreeSet<String>,
    /// Definitions of the target that the copy neither replaces nor deletes.
    kept: BTreeSet<String>,
}

impl Omissions {
    /// Queries every master of the source.
    pub async fn find(
        source: &LayoutWatcher,
        target: &LayoutWatcher,
        selection: &Selection,
    ) -> CliResult<Omissions> {
        let mut omissions = Omissions::default();
        indexes::find_omissions(source, target, selection, &mut omissions).await?;
        let master = target.layout.masters().next();
        let master =
            master.ok_or_else(|| CliError::unreachable("the target has no reachable master"))?;
        let mut target = target.connect(&master.endpoint).await?;
        for master in source.layout.masters() {
            let mut server = source.connect(&master.endpoint).await?;
            omissions.add_module_data(&mut server, master.info.is_quoris()).await?;
            omissions.add_users(&mut server, &mut target).await?;
            if master.info.is_quoris() {
                omissions.add_feeds(&mut server).await?;
            }
            omissions.add_directives(&mut server, &mut target).await?;
            if master.info.number("number_of_cached_scripts") > 0 {
                omissions
                    .notes
                    .insert("cached scripts, which clients load again after NOSCRIPT".into());
            }
        }
        Ok(omissions)
    }

    async fn add_module_data(&mut self, source: &mut Connection, is_quoris: bool) -> CliResult {
        // Unlike `MODULE LIST`, this needs no administrative permission.
        let info = source.call_raw(&["INFO", "modules"]).await?;
        self.items.extend(info.as_error().map(|error| format!("any module data (INFO: {error})")));
        let info = info.text().unwrap_or_default();
        let modules =
            info.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next());
        let unknown = modules.filter(|name| !KNOWN_MODULES.contains(&&*name.to_ascii_lowercase()));
        self.items.extend(unknown.map(|name| format!("any data of module {name}")));
        // The command may have been renamed.
        if !is_quoris
            && info.contains("module:name=search")
            && let Some(error) = source.call_raw(&["FT._LIST"]).await?.as_error()
        {
            self.add(format!("any search indexes ({error})"));
        }
        Ok(())
    }

    /// The stream of a feed is copied like any key, but nothing appends to it at the target.
    async fn add_feeds(&mut self, source: &mut Connection) -> CliResult {
        let feeds = source.call_raw(&["FEED.LIST"]).await?;
        let names = feeds.items().iter().filter_map(|feed| feed.field("name")?.text());
        self.items.extend(names.map(|name| format!("change feed {name}")));
        Ok(())
    }

    async fn add_users(&mut self, source: &mut Connection, target: &mut Connection) -> CliResult {
        let users = source.call_raw(&["ACL", "USERS"]).await?;
        let existing = target.call_raw(&["ACL", "USERS"]).await?;
        if let Some(error) = users.as_error() {
            // Redis before 6.0 has no users. In later versions, the command may have been renamed.
            let info = source.call_raw(&["INFO", "server"]).await?.text().unwrap_or_default();
            if !(2..6).any(|major| info.contains(&format!("redis_version:{major}."))) {
                self.items.insert(format!("any ACL users (ACL USERS: {error})"));
            }
            return Ok(());
        }
        // If the target denies the command, only its default user is known to exist.
        let existing: BTreeSet<_> = names(&existing).chain(["default".into()]).collect();
        let missing = names(&users).filter(|name| !existing.contains(name));
        self.items.extend(missing.map(|name| format!("ACL user {name}")));
        Ok(())
    }

    async fn add_directives(
        &mut self,
        source: &mut Connection,
        target: &mut Connection,
    ) -> CliResult {
        for name in DIRECTIVES {
            let (command, value) =
                (["CONFIG", "GET", name], |reply: Reply| reply.field(name)?.text());
            if let Some(expected) = value(source.call_raw(&command).await?)
                && let Some(actual) = value(target.call_raw(&command).await?)
                && expected != actual
            {
                self.notes.insert(format!("{name} {expected:?}; the target has {actual:?}"));
            }
        }
        Ok(())
    }

    pub fn add(&mut self, item: String) {
        self.items.insert(item);
    }

    pub fn note(&mut self, note: String) {
        self.notes.insert(note);
    }

    pub fn keep(&mut self, item: impl Display) {
        self.kept.insert(item.to_string());
    }

    /// Passes a warning to `warn` for each entry that is not in `reported`, and adds it there.
    pub fn report(&self, reported: &mut BTreeSet<String>, warn: impl Fn(&str)) {
        let omitted =
            self.items.iter().chain(&self.notes).map(|item| format!("not copied: {item}"));
        for text in
            omitted.chain(self.kept.iter().map(|item| format!("the target keeps its {item}")))
        {
            if reported.insert(text.clone()) {
                warn(&text);
            }
        }
    }

    pub fn require_none(&self) -> CliResult {
        if self.items.is_empty() {
            return Ok(());
        }
        let items: Vec<_> = self.items.iter().map(String::as_str).collect();
        Err(CliError::aborted(format!(
            "the target would lack {}; add --allow-omissions to copy the rest",
            items.join(", ")
        )))
    }
}

fn names(list: &Reply) -> impl Iterator<Item = String> {
    list.items().iter().filter_map(Reply::text)
}
