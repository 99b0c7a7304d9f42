//! Finds the cluster port of a node that was named by its standalone or Sentinel port.

use super::{Connection, Connector};
use crate::{
    address::Address,
    args::NodeRole,
    endpoint::{Endpoint, Identity},
    error::{CliError, CliResult},
};

/// Replaces `node` with an endpoint that accepts `CLUSTER` commands. An unreachable node is left
/// as it is, because the command decides whether to retry.
pub async fn find_cluster_port(
    node: &mut Endpoint,
    role: NodeRole,
    connector: &Connector,
) -> CliResult {
    if role == NodeRole::Direct {
        return Ok(());
    }
    let mut address = node.address().clone();
    let Ok(mut info) = Connection::describe(&address, connector).await else { return Ok(()) };
    let failure = |problem: &str| {
        CliError::unreachable(format!("{node} {problem}; specify the node's cluster port"))
    };
    if info.get("redis_mode").is_some_and(|mode| mode == "sentinel") {
        if role == NodeRole::Target {
            return Err(failure("is a Sentinel port, which may refer to another node"));
        }
        let master = info.get("master0").and_then(|master| {
            let (host, port) = attribute(master, "address=")?.rsplit_once(':')?;
            Some(Address::new(host, port.parse().ok()?))
        });
        address = master.ok_or_else(|| failure("is a Sentinel port that knows no master"))?;
        info = Connection::describe(&address, connector).await?;
    }
    if info.get("quoris_standalone_port").is_none_or(|port| info.get("tcp_port") != Some(port)) {
        return Ok(());
    }
    let transport = if connector.is_tls() { "tls" } else { "tcp" };
    address.port = ["listener0", "listener1"]
        .into_iter()
        .filter_map(|name| info.get(name))
        .find(|listener| attribute(listener, "name=") == Some(transport))
        .and_then(|listener| attribute(listener, "port=")?.parse().ok())
        .ok_or_else(|| failure(&format!("has no {transport} cluster port")))?;

    // Behind a port mapping, an unrelated server may listen at the derived address.
    let identity = Identity::new(&info, info.get("run_id").cloned().unwrap_or_default());
    let found = Endpoint::seed(address);
    let connection = Connection::open(&found, connector).await;
    let connection =
        connection.map_err(|error| failure(&format!("is not a cluster port ({error})")))?;
    let actual = connection.identity();
    if actual.cluster != identity.cluster || (role == NodeRole::Target && *actual != identity) {
        return Err(failure(&format!("is not a cluster port, and {found} is another server")));
    }
    *node = found;
    Ok(())
}

/// Looks up a value in an `INFO` field of the form `a=1,b=2`.
fn attribute<'a>(field: &'a str, prefix: &str) -> Option<&'a str> {
    field.split(',').find_map(|pair| pair.strip_prefix(prefix))
}
