//! The inputs of the `INFO` fields, collected once per call.

use std::cell::{OnceCell, Ref};

use quoris_config::Config;
use quoris_consensus::{ArchiveStatus, GroupStatus, SnapshotStatus};
use quoris_gateway::Gateway;
use quoris_gateway::process::{CpuUse, MemoryUse, Process};
use quoris_shard::LoadingStatus;

use super::value::FieldValue;
use crate::server::Server;

/// The node state from which all fields of one `INFO` reply are computed.
pub(super) struct InfoContext<'a> {
    pub(super) server: &'a Server,
    pub(super) gateway: &'a Gateway,
    pub(super) config: Ref<'a, Config>,
    pub(super) process: std::rc::Rc<dyn Process>,
    /// Measured when a section needs them.
    pub(super) memory: OnceCell<MemoryUse>,
    pub(super) cpu: OnceCell<CpuUse>,
    /// The Raft status of this node's shard.
    pub(super) status: GroupStatus,
    pub(super) is_leader: bool,
    /// The client uses the standalone port, on which the node appears as the only primary.
    pub(super) is_standalone: bool,
    /// The node that owns the client's port, if it has passed the connection to this one.
    pub(super) accepted_by: Option<quoris_topology::NodeId>,
    /// The master, for a client of `sentinel-replica-port`.
    pub(super) reported_master: Option<(String, u16)>,
    /// `Some` while the node is loading its data.
    pub(super) loading: Option<LoadingStatus>,
    pub(super) snapshot: SnapshotStatus,
    /// `None` without `archive-dir`.
    pub(super) archive: Option<ArchiveStatus>,
    pub(super) now_us: u64,
}

impl<'a> InfoContext<'a> {
    pub(super) fn collect(server: &'a Server) -> Self {
        let process = server.gateway.instruments.process();
        InfoContext {
            server,
            gateway: &server.gateway,
            config: server.gateway.config.borrow(),
            memory: OnceCell::new(),
            cpu: OnceCell::new(),
            process,
            status: server.shard.status(),
            is_standalone: false,
            accepted_by: None,
            reported_master: None,
            is_leader: server.shard.is_leader(),
            loading: server.shard.loading().status(&server.shard),
            snapshot: server
                .shard
                .try_group()
                .map(|group| group.snapshot_status())
                .unwrap_or_default(),
            archive: server.shard.try_group().and_then(|group| group.archive_status()),
            now_us: server.gateway.clock.unix_us(),
        }
    }

    pub(super) fn memory(&self) -> &MemoryUse {
        self.memory.get_or_init(|| self.gateway.instruments.measure_memory(self.now_us / 1000))
    }

    pub(super) fn cpu(&self) -> &CpuUse {
        self.cpu.get_or_init(|| self.process.cpu())
    }

    /// Whether the client sees a node of a Redis Cluster.
    pub(super) fn is_cluster(&self) -> bool {
        self.config.cluster_enabled() && !self.is_standalone
    }

    /// How long the node has been running.
    pub(super) fn uptime_s(&self) -> u64 {
        (self.now_us / 1000).saturating_sub(self.server.shard.started_ms()) / 1000
    }
}

/// Formats a size like Redis's `*_human` fields.
pub(super) fn human_bytes(bytes: u64) -> String {
    const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let unit = (bytes.ilog2() / 10).min(UNITS.len() as u32);
    let size = bytes as f64 / (1_u64 << (unit * 10)) as f64;
    format!("{size:.2}{}", UNITS[unit as usize - 1])
}

/// A quotient with two decimals, or zero if the divisor is zero.
pub(super) fn ratio(numerator: u64, denominator: u64) -> FieldValue {
    let quotient = if denominator == 0 { 0.0 } else { numerator as f64 / denominator as f64 };
    FieldValue::Decimal { value: quotient, digits: 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_sizes_match_redis() {
        let table = [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (1_113_888, "1.06M"),
            (25_276_514_304, "23.54G"),
            (u64::MAX, "16384.00P"),
        ];
        for (bytes, expected) in table {
            assert_eq!(human_bytes(bytes), expected, "{bytes}");
        }
        assert_eq!(ratio(12_439_552, 1_048_576).to_string(), "11.86");
        assert_eq!(ratio(1, 0).to_string(), "0.00");
    }
}
