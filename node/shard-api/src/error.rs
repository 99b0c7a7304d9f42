//! The error replies that the shard itself writes.

use quoris_engine::CommandError;

/// A script exceeded `script-time-limit`. It has left no writes.
pub const SCRIPT_TIME_LIMIT: CommandError =
    CommandError::fixed("ERR Script killed because it exceeded script-time-limit");

/// A long script was aborted because the node gained or lost leadership. It has left no writes.
pub const SCRIPT_ABORTED: CommandError =
    CommandError::fixed("TRYAGAIN The script was aborted because the leader is changing");
