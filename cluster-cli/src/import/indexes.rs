//! The definitions of search indexes. Like [functions](super::functions), they are compared and
//! copied as a whole.

use std::collections::btree_map::Entry;

use quoris_types::ReplyCode;
use tokio::task::JoinSet;

use super::{
    layout::{LayoutWatcher, Server},
    omissions::Omissions,
};
use crate::{
    args::selection::Selection,
    connect::connection::is_unknown_command,
    error::CliResult,
    indexes::{Catalog, IndexServer, Indexes, Refusals, Refused, UNREPORTED},
};

/// Keeps the target's indexes equal to those of the source. Its other indexes and aliases are kept.
#[derive(Debug, Default)]
pub struct IndexCopier {
    /// The source's definitions when they were last copied.
    copied: Indexes,
    /// The clients of the source do not search the target, whose temporary indexes would delete their keys.
    keepers: JoinSet<()>,
    /// What the last copy has left out.
    pub omissions: Omissions,
}

impl IndexCopier {
    pub async fn copy(
        &mut self,
        source: &LayoutWatcher,
        target: &LayoutWatcher,
        selection: &Selection,
    ) -> CliResult {
        let mut omissions = Omissions::default();
        let Some(mut wanted) = read_source(source, selection, &mut omissions).await? else {
            self.omissions = omissions;
            return Ok(());
        };
        let (mut refusals, mut keepers) = (Refusals::new(), JoinSet::new());
        for master in servers(target).filter(|_| !(wanted.is_empty() && self.copied.is_empty())) {
            let mut server = connect(target, master).await?;
            refusals.extend(server.apply(&wanted, &self.copied).await?);
            keepers.spawn_local(server.keep_alive(wanted.clone()));
        }
        for name in refusals.keys() {
            wanted.remove(name);
            wanted.extend(self.copied.remove_entry(name));
        }
        add_refusals(refusals, &mut omissions);
        (self.copied, self.keepers, self.omissions) = (wanted, keepers, omissions);
        Ok(())
    }
}

/// Adds what a copy would leave out, without changing the target.
pub async fn find_omissions(
    source: &LayoutWatcher,
    target: &LayoutWatcher,
    selection: &Selection,
    omissions: &mut Omissions,
) -> CliResult {
    let wanted = read_source(source, selection, omissions).await?.unwrap_or_default();
    let Some(master) = servers(target).next() else { return Ok(()) };
    let (mut server, mut refusals) = (connect(target, master).await?, Refusals::new());
    let listing = server.list().await?;
    for name in listing.iter().flat_map(Catalog::names).filter(|it| !wanted.contains_key(it)) {
        omissions.keep(name);
    }
    for (name, index) in wanted {
        let answer = match &listing {
            Ok(existing) => server.validate(&name, &index, existing).await?,
            Err(error) => Err(error.clone()),
        };
        refusals.extend(answer.err().map(|error| (name, error.0)));
    }
    add_refusals(refusals, omissions);
    Ok(())
}

/// Returns the definitions that can be copied, as the target needs them, and adds the rest to
/// `omissions`. Returns `None` if the source denies the listing, which does not mean that it has
/// dropped its indexes.
async fn read_source(
    source: &LayoutWatcher,
    selection: &Selection,
    omissions: &mut Omissions,
) -> CliResult<Option<Indexes>> {
    let (mut indexes, mut refusals) = (Indexes::new(), Refusals::new());
    for master in servers(source) {
        let mut server = connect(source, master).await?;
        let earlier_count = server.count().await?;
        let catalog = match server.list().await? {
            Ok(catalog) => catalog,
            Err(Refused(error)) => {
                // Only a command that exists can be denied.
                if error.starts_with("NOPERM") || master.info.is_quoris() && !lacks_search(&error) {
                    omissions.add(format!("any search indexes ({error})"));
                    return Ok(None);
                }
                Catalog::default()
            }
        };
        // An index that is created or dropped meanwhile is missing from one of the counts.
        if earlier_count.min(server.count().await?) > catalog.indexes.len() {
            omissions.add("the search indexes whose keys the user may not read".into());
        }
        if !master.info.is_quoris() && !catalog.indexes.is_empty() {
            omissions.note(format!("any {UNREPORTED} options, which FT.INFO does not report"));
        }
        if catalog.lacks_aliases {
            omissions.note("any aliases of search indexes, which the source cannot list".into());
        }
        refusals.extend(catalog.unreadable);
        for (name, index) in catalog.indexes {
            let name = name.mapped(selection);
            let Some(index) = index.mapped(selection) else {
                refusals.insert(name, "--rename applies to only some of its keys".into());
                continue;
            };
            match indexes.entry(name) {
                Entry::Occupied(first) if *first.get() != index => {
                    let reason = "it differs between the masters or the merged databases";
                    refusals.insert(first.key().clone(), reason.into());
                }
                entry => _ = entry.or_insert(index),
            }
        }
    }
    indexes.retain(|name, _| !refusals.contains_key(name));
    add_refusals(refusals, omissions);
    Ok(Some(indexes))
}

fn add_refusals(refusals: Refusals, omissions: &mut Omissions) {
    for (name, reason) in refusals {
        let reason = if is_unknown_command(&reason) { "no search module" } else { &reason };
        omissions.add(format!("{name} ({reason})"));
    }
}

fn lacks_search(error: &str) -> bool {
    is_unknown_command(error) || ReplyCode::of(error) == Some(ReplyCode::UpgradePending)
}

/// Each master of a Redis Cluster can have its own indexes. The nodes of Quoris share theirs.
fn servers(side: &LayoutWatcher) -> impl Iterator<Item = &Server> {
    let is_quoris = side.layout.masters().any(|master| master.info.is_quoris());
    side.layout.masters().take(if is_quoris { 1 } else { usize::MAX })
}

async fn connect(side: &LayoutWatcher, master: &Server) -> CliResult<IndexServer> {
    Ok(IndexServer::new(side.connect(&master.endpoint).await?, master.info.is_quoris()))
}
