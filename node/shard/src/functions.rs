//! Changes the function libraries of the cluster; [`crate::libraries`] describes the protocol.

use quoris_engine::functions::FunctionDryRun;
use quoris_engine::{Args, Result};
use tokio::time::Instant;

use crate::shard::Shard;

/// Executes the `FUNCTION` command in `args` across the cluster. `wait_for_scripts` completes when
/// no script is paused, or fails at the given deadline.
///
/// # Errors
/// Returns the command's own error, or an error if the topology group does not commit the change in
/// time.
pub async fn change_functions(
    shard: &Shard,
    args: &Args<'_>,
    wait_for_scripts: impl AsyncFn(Instant) -> Result,
) -> Result<FunctionDryRun> {
    shard.libraries().change(args, wait_for_scripts).await
}
