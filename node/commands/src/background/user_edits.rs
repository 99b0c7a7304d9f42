//! Replicates the edits that [`crate::configured_users`] has found at startup.

use std::rc::Rc;
use std::time::Duration;

use quoris_gateway::users::parse_record_key;
use tokio::time::{Instant, sleep};

use crate::handlers::acl::commit::{Edit, commit_own_change};
use crate::server::Server;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until every edit is in effect.
pub(crate) async fn run(server: Rc<Server>) {
    let (users, gateway) = (&server.configured_users, &server.gateway);
    while users.has_pending_edits() {
        let deadline = Instant::now() + gateway.cluster.peers.timing().quorum_timeout();
        if !gateway.cluster.proposer.catch_up_on_records(deadline).await {
            continue;
        }
        let mut changes = gateway.cluster.view.changes();
        let commit = commit_own_change(gateway, &server.shard, |_| Ok(next_edit(&server)));
        tokio::pin!(commit);
        let result = loop {
            tokio::select! {
                        biased;
                        // While the commit waits for other nodes, the next change could hide its effect.
                        Ok(()) = changes.changed() => users.settle(),
                        result = &mut commit => break result,
            }
        };
        users.settle();
        users.enforce(&gateway.acl);
        if let Err(error) = result {
            tracing::warn!(
                error = error.as_str(),
                "failed to replicate the edited users; retrying"
            );
            sleep(RETRY_DELAY).await;
        }
    }
    // `ACL LOAD` can discard the edits between two attempts.
    users.enforce(&gateway.acl);
    for conflict in users.unapplied_edits() {
        tracing::warn!(
            conflict,
            "ignoring an edit of the configured users; run `cluster-cli doctor`"
        );
    }
    let mut changes = gateway.cluster.view.changes();
    while !users.unapplied_edits().is_empty() && changes.changed().await.is_ok() {
        users.settle();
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
