//! Replaces a diverged state with a snapshot from another member.
//!
//! The node keeps its vote and its log. It fetches a snapshot that is newer than its own, then
//! restarts from that snapshot and its own log. It keeps voting and appending during the fetch, so
//! the group lacks a member only during the restart.

use std::io;

use quoris_bus::TrafficClass;
use quoris_proto::raft as wire;
use quoris_proto::raft::snapshot_chunk::Part;
use quoris_types::{LogIndex, RaftId};
use tonic::Status;

use super::GroupHandle;
use crate::machine::catch_up::CatchUp;

impl GroupHandle {
    /// Fetches a snapshot that covers at least `min_index` from `peer` and stores it. It
    /// takes effect at the next start. Returns the snapshot's last index.
    ///
    /// The caller must prevent this node from taking further snapshots, so that the fetched one
    /// stays the newest and the log after it is not purged.
    ///
    /// # Errors
    /// Returns an error if the member is unreachable, the transfer is interrupted or the local
    /// write fails.
    pub async fn fetch_snapshot(&self, peer: RaftId, min_index: LogIndex) -> io::Result<LogIndex> {
        let CatchUp { route, peers, .. } = &self.0.catch_up;
        let route = wire::Route { to: peer, ..route.clone() };
        let request = wire::FetchSnapshotRequest { route: Some(route), index: min_index.0 };
        let fetch = async {
            let mut client =
                peers.raft_client(peer, TrafficClass::Snapshots).map_err(Status::from)?;
            let mut inbound = client.fetch_snapshot(request).await?.into_inner();
            let first = inbound.message().await?.and_then(|chunk| chunk.part);
            let Some(Part::Header(header)) = first else {
                return Err(Status::data_loss("a snapshot stream must start with a header"));
            };
            self.0.snapshot_receiver.receive(&header, &mut inbound).await?;
            Ok(LogIndex(header.last.map_or(0, |last| last.index)))
        };
        fetch.await.map_err(|status: Status| {
            io::Error::other(format!("{:?}: {}", status.code(), status.message()))
        })
    }
}
