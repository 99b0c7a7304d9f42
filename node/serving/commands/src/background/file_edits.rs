//! Replicates the edits that [`crate::file_edits`] has found at startup.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::Result;
use quoris_gateway::users::parse_record_key;
use tokio::time::sleep;

use crate::cluster_settings;
use crate::file_edits::Configured;
use crate::handlers::acl::commit::{Edit, commit_own_change};
use crate::server::Server;

const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn replicate_users(server: Rc<Server>) {
    let (users, gateway) = (&server.configured_users, &server.gateway);
    let commit = async || {
        commit_own_change(gateway, &server.shard, |_| Ok(next_edit(&server))).await.map(drop)
    };
    replicate(&server, users, commit, || users.enforce(&gateway.acl)).await;
}

pub(crate) async fn replicate_settings(server: Rc<Server>) {
    let settings = &server.configured_settings;
    let commit =
        async || cluster_settings::commit(&server, || Ok(settings.proposal())).await.map(drop);
    replicate(&server, settings, commit, || {}).await;
}

/// Runs until every edit is in effect. Calls `on_settled` when edits may have ceased to be pending.
async fn replicate(
    server: &Server,
    configured: &impl Configured,
    commit: impl AsyncFn() -> Result,
    on_settled: impl Fn(),
) {
    let cluster = &server.gateway.cluster;
    while configured.has_pending_edits() {
        let deadline = &cluster.proposer.quorum_deadline();
        if !cluster.proposer.catch_up_on_records(deadline).await {
            continue;
        }
        let (mut changes, mut commit) = (cluster.view.changes(), std::pin::pin!(commit()));
        let result = loop {
            tokio::select! {
                biased;
                // While the commit waits for other nodes, the next change could hide its effect.
                Ok(()) = changes.changed() => configured.settle(),
                result = &mut commit => break result,
            }
        };
        configured.settle();
        on_settled();
        if let Err(error) = result {
            tracing::warn!(%error, "failed to replicate an edit of the configuration; retrying");
            sleep(RETRY_DELAY).await;
        }
    }
    // `ACL LOAD` can discard the edits between two attempts.
    on_settled();
    for conflict in configured.unapplied_edits() {
        tracing::warn!(conflict, "ignoring an edit of the configuration; run `cluster-cli doctor`");
    }
    let mut changes = cluster.view.changes();
    while !configured.unapplied_edits().is_empty() && changes.changed().await.is_ok() {
        configured.settle();
    }
}

fn next_edit(server: &Server) -> Edit {
    let (acl, mut edit) = (&server.gateway.acl, Edit::default());
    server.configured_users.enforce(acl);
    for entry in server.configured_users.proposals() {
        let (kind, name) = parse_record_key(&entry.key);
        match &entry.rules {
            Some(rules) => edit.set.set_from_record(&entry.key, rules, acl.rule_context()),
            None => edit.removed.push((kind, name.to_vec())),
        }
    }
    // The roles of a user may exist only in this node's file.
    for user in edit.set.users.values() {
        let roles = user.lookup_roles(&acl.acl_table().roles).unwrap_or_default();
        edit.set.roles.extend(roles.into_iter().map(|role| (role.name.clone(), role)));
    }
    edit
}
