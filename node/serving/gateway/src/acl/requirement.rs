//! How certain a node must be that its users are current before it runs a command (ADR 65).

use quoris_engine::Args;
use quoris_engine::spec::{Flags, Group};
use quoris_shard_api::Keys;

use crate::registry::CommandEntry;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requirement {
    /// The last known users suffice: logins, probes, diagnostics and `SHUTDOWN`.
    None,
    /// The command forms or repairs a cluster that has no quorum.
    Repair,
    /// The lease, or else the right to repair. Operators copy the data before a recovery.
    Backup,
    /// The [lease](super::lease): everything that a shard needs to serve its data.
    Lease,
    /// A [confirmation](super::confirmation) after the request has arrived.
    Quorum,
}

impl Requirement {
    pub(crate) fn of(entry: &CommandEntry, args: &Args<'_>) -> Self {
        let spec = &entry.command.spec;
        let asks_status = || args.try_get(2).is_some_and(|it| it.eq_ignore_ascii_case(b"status"));
        match (entry.container.unwrap_or_default(), spec.name) {
            ("cluster", "claim" | "form" | "meet" | "recover" | "reset" | "secret") => Self::Repair,
            ("cluster", "migration") if asks_status() => Self::None,
            (
                "cluster",
                "backups" | "departures" | "events" | "getslotmigrations" | "plankey" | "samples",
            )
            | ("config", "get")
            | ("client", "list")
            | ("latency", "latest" | "histogram")
            | ("slowlog" | "commandlog", "len")
            | ("script" | "function", "kill" | "stats")
            | ("", "shutdown" | "lastsave" | "replconf") => Self::None,
            ("cluster", "backup" | "backupinfo" | "backuppause" | "backupdata" | "backupdone")
            | ("", "save" | "bgsave") => Self::Backup,
            ("cluster", "drain" | "undrain" | "failover")
            | ("slowlog" | "commandlog", "get")
            | ("client", "tracking")
            | ("", "sync" | "psync" | "exec") => Self::Lease,
            _ if entry.has(Flags::ADMIN) => Self::Quorum,
            _ if entry.keys != Keys::None || entry.observes_data => Self::Lease,
            _ => match spec.group {
                Group::Connection => Self::None,
                Group::Cluster | Group::Server | Group::Transactions if entry.has_handler => {
                    Self::None
                }
                _ => Self::Lease,
            },
        }
    }
}
