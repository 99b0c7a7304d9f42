//! ACL workload: each client changes the password and the key pattern of its own user, on any node,
//! and runs a script as that user.
//!
//! A user is checked as a register whose value is the *variant* of its rules. The node that
//! acknowledges a change must have it, and in the end all nodes must.

use std::collections::BTreeSet;
use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::sleep;

use super::Context;
use crate::client::{Client, query};
use crate::history::{Completion, Invocation};

const VARIANTS: u64 = 3;
const USER_PREFIX: &str = "user:";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes its declared key, and tries to write a key that no variant allows. Every replica must
/// deny that.
const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.pcall('SET', '{acl}:denied', 1)";

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    let mut user_count = 0;
    while !context.stop.get() {
        user_count += 1;
        let user = format!("{USER_PREFIX}{}:{user_count}", context.client);
        // The last change reverts the second, so a lagging node may believe that it changes
        // nothing. The final reads check that it took effect.
        let [first, second] = [(); 2].map(|()| context.rng.below(VARIANTS));
        for variant in [first, second, first] {
            if change_user(context, &mut client, &user, variant).await {
                run_script(&mut client, &user, variant).await;
            }
            client.switch_to_next_node();
            sleep(context.rng.millis(0, 250)).await;
        }
    }
}

/// Reads every user on every node.
pub async fn finish(context: &mut Context) {
    let keys = context.history.operations().into_iter().map(|operation| operation.key);
    let users: BTreeSet<String> = keys.filter(|key| key.starts_with(USER_PREFIX)).collect();
    for user in users {
        for address in context.nodes.all() {
            let operation = context.record_invocation(&user, Invocation::Read);
            let reply = loop {
                match query(&address, &["ACL", "GETUSER", &user], REQUEST_TIMEOUT).await {
                    Ok(reply) if reply.as_error().is_none() => break reply,
                    _ => sleep(Duration::from_millis(100)).await,
                }
            };
            context.history.record_completion(&operation, parse_variant(&reply));
        }
    }
}

/// Returns whether the change was acknowledged.
async fn change_user(context: &Context, client: &mut Client, user: &str, variant: u64) -> bool {
    let (password, keys) = (format!(">password{variant}"), format!("~{{acl}}:{variant}"));
    let set = vec!["ACL", "SETUSER", user, "reset", "on", &password, &keys, "+@all"];
    let write = context.record_invocation(user, Invocation::Write(variant));
    let replies = client.pipeline(&[set]).await;
    // The outcome stays unknown after any error.
    if replies.is_none_or(|replies| replies[0].as_error().is_some()) {
        return false;
    }
    context.history.record_completion(&write, Completion::Ok);
    let (connection, read) =
        (client.connection_number(), context.record_invocation(user, Invocation::Read));
    if let Some(replies) = client.pipeline(&[vec!["ACL", "GETUSER", user]]).await
        && client.connection_number() == connection
    {
        context.history.record_completion(&read, parse_variant(&replies[0]));
    }
    true
}

async fn run_script(client: &mut Client, user: &str, variant: u64) {
    let (password, key) = (format!("password{variant}"), format!("{{acl}}:{variant}"));
    // The second attempt follows a redirect.
    for _ in 0..2 {
        let replies = client.pipeline(&[vec!["AUTH", user, &password]]).await;
        if replies.is_none_or(|replies| replies[0].as_error().is_some()) {
            return;
        }
        let connection = client.connection_number();
        let Some(replies) = client.pipeline(&[vec!["EVAL", SCRIPT, "1", &key]]).await else {
            return;
        };
        let is_denied = replies[0].as_error().is_some();
        assert!(is_denied || client.connection_number() != connection, "{user} bypassed its ACL");
    }
}

/// Finds the variant in a reply to `ACL GETUSER`.
fn parse_variant(reply: &Reply) -> Completion {
    let mut fields = reply.as_slice().unwrap_or_default().iter().filter_map(Reply::as_str);
    Completion::Value(fields.find_map(|field| field.strip_prefix("~{acl}:")?.parse().ok()))
}
