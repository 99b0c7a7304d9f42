//! From a request to a record that the cluster has agreed upon.
//!
//! A node works out what would come of a request, by the users that it knows, and proposes that as the
//! next change of the topology. If somebody was faster, it begins again. The client is answered when all
//! nodes that can be reached have the change, so that it may go on anywhere.

use std::rc::Rc;
use std::time::Duration;

use quoris_config::Holder;
use quoris_consensus::ProposeError;
use quoris_engine::access::Wording;
use quoris_engine::{CommandError, Result};
use quoris_topology::codec::CHANGE_BYTES_MAX;
use quoris_topology::{Change, Text, UserChange};
use tokio::time::{Instant, sleep, timeout_at};

use super::roster::{Roster, in_record};
use crate::gateway::Gateway;
use crate::replies;

/// How long to wait for the topology update that explains a refusal.
const PAUSE: Duration = Duration::from_millis(50);

/// What is to become of users.
#[derive(Default)]
pub(crate) struct Edit {
    /// These are to be as they are here.
    pub(crate) set: Roster,
    /// These are to go.
    pub(crate) removed: Vec<(Holder, Vec<u8>)>,
}

/// What became of a proposal.
enum Told {
    Agreed,
    /// Somebody was faster.
    Outrun,
}

/// Makes a change of users, which `edit` works out from those that there are.
///
/// # Errors
/// What is wrong with the request, or that the cluster does not agree.
pub(crate) async fn change(
    gateway: &Rc<Gateway>,
    edit: impl Fn(&Gateway) -> Result<Edit>,
) -> Result<Edit> {
    let cluster = gateway.cluster();
    let timing = cluster.timing();
    let deadline = Instant::now() + timing.quorum_timeout();
    loop {
        let (version, edit) = (cluster.topology().user_version() + 1, edit(gateway)?);
        let Some(wanted) = news(gateway, version, &edit) else { return Ok(edit) };
        if cluster.awaits_join() {
            gateway.check_membership()?;
        }
        let told = propose(gateway, &wanted, deadline).await?;
        wait_for(gateway, version, deadline).await?;
        if matches!(told, Told::Agreed) {
            cluster.spread_users(version, Instant::now() + timing.rpc_timeout()).await;
            return Ok(edit);
        }
    }
}

/// The change that makes the record say so; nothing if it does.
fn news(gateway: &Gateway, version: u64, edit: &Edit) -> Option<Change> {
    let topology = gateway.cluster().topology();
    let record = topology.users();
    let set = edit.set.describe(Wording::Exact).map(|(name, rules)| (in_record(name), Text(rules)));
    let is_new = |(name, rules): &(Text, Text)| {
        record.is_none_or(|record| record.rules.get(name) != Some(rules))
    };
    let set: Vec<(Text, Text)> = set.filter(is_new).collect();
    let removed: Vec<Text> =
        edit.removed.iter().map(|(holder, name)| in_record((*holder, name))).collect();
    let is_any = !(set.is_empty() && removed.is_empty());
    is_any.then_some(Change::SetUsers(UserChange { version, set, removed }))
}

async fn propose(gateway: &Gateway, change: &Change, deadline: Instant) -> Result<Told> {
    if change.encode().len() > CHANGE_BYTES_MAX {
        return Err(CommandError::text(format!(
            "ERR a change of users may have {CHANGE_BYTES_MAX} bytes"
        )));
    }
    let cluster = gateway.cluster();
    let (mut is_open, Change::SetUsers(UserChange { version, .. })) = (false, change) else {
        unreachable!("it is a change of users");
    };
    let mut backoff = cluster.retry_backoff();
    loop {
        // To propose it twice does no harm: the record says so already.
        match cluster.propose(change).await {
            Ok(()) => return Ok(Told::Agreed),
            Err(ProposeError::Refused(reason)) => {
                let is_late = |gateway: &Gateway| has(gateway, *version);
                // The refusal may come before the news that explains it.
                let heard = timeout_at(Instant::now() + PAUSE, until(gateway, is_late)).await;
                let reason = String::from_utf8_lossy(&reason);
                if heard.is_ok() || reason.starts_with("the users have number") {
                    return Ok(Told::Outrun);
                }
                return Err(CommandError::text(format!("ERR {reason}")));
            }
            Err(ProposeError::NotAppended { .. }) => {}
            Err(ProposeError::Unknown) => is_open = true,
        }
        if Instant::now() >= deadline {
            return Err(if is_open { replies::USERS_IN_DOUBT } else { replies::USERS_NOT_AGREED });
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Waits until this node has the users of a record.
async fn wait_for(gateway: &Gateway, version: u64, deadline: Instant) -> Result {
    let heard = timeout_at(deadline, until(gateway, |gateway| has(gateway, version))).await;
    heard.map_err(|_| replies::USERS_IN_DOUBT)
}

fn has(gateway: &Gateway, version: u64) -> bool {
    gateway.cluster().topology().user_version() >= version
}

async fn until(gateway: &Gateway, is_so: impl Fn(&Gateway) -> bool) {
    let mut changes = gateway.cluster().changes();
    while !is_so(gateway) {
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
