//! Engine versions, which gate behavior changes during a rolling upgrade.
//!
//! Replicas stay identical only if they all apply an entry in the same way. During a rolling
//! upgrade some replicas run the previous release, and any of them may become leader. The leader
//! therefore writes the [cluster version](quoris_types::version) into each entry's
//! [`Stamp`](crate::Stamp), and code that changes a command's behavior checks that version with
//! `supports` on its context:
//!
//! - A request that both releases accept behaves as in the older release.
//! - A request that only the newer release accepts is rejected with [`UPGRADE_PENDING`].
//!
//! A new command declares [its version](crate::command::spec::Spec::min_engine_version) instead. An
//! older replica stops on an unknown command, so [the check](crate::Command::check_version) must
//! precede the log. It runs wherever a command is resolved for the first time: in a client's request,
//! a script's call, and an upstream master's stream. A logged command is never rejected, because a
//! transaction's coordinator can learn of a new version before the leader that stamps its parts.
//!
//! Reads and scripts run on one node, and always use the newest behavior. The writes that a script
//! calls are gated like any other.

use crate::error::CommandError;

/// The newest engine version that this release supports.
pub const VERSION: u32 = quoris_types::version::NEWEST;

/// The error for a request that needs a newer engine version than the cluster has finalized.
pub const UPGRADE_PENDING: CommandError = CommandError::fixed(quoris_types::with_code!(
    UpgradePending,
    "ERR This form of the command is available after cluster-cli upgrade finalize"
));
