//! Changes the function libraries of the cluster; [`crate::libraries`] describes the protocol.

use quoris_engine::functions::FunctionDryRun;
use quoris_engine::{Args, Result};
use tokio::time::Instant;

use crate::shard::Shard;

/// Executes the `FUNCTION` command in `args` across the cluster. `admit` is called before each
/// attempt, once this node has the current users. It completes when no script is paused, and fails
/// at the given deadline or if the client has lost its permission.
///
/// # Errors
/// Returns the command's own error, or an error if the topology group does not commit the change in
/// time.
pub async fn change_functions(
    shard: &Shard,
    args: &Args<'_>,
    admit: impl AsyncFn(Instant) -> Result,
) -> Result<FunctionDryRun> {
    shard.libraries().change(args, admit).await
}
