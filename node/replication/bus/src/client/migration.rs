//! Client for the migration service of the cluster bus, used by the source shard.

use std::io;

use futures::stream::{self, Stream, StreamExt as _};
use quoris_proto::migration as wire;

use super::admin::rpc_error;
use super::peers::Peers;
use crate::server::{ChunkAckStream, until_error};

impl Peers {
    /// Opens a stream for one attempt of a migration job and sends `chunks` on it. Returns the
    /// target's acknowledgments, which end when the connection closes.
    ///
    /// # Errors
    /// Returns an error if the target is unreachable or rejects the stream.
    pub async fn open_migration_stream(
        &self,
        header: wire::MigrationHeader,
        chunks: impl Stream<Item = wire::MigrationChunk> + Send + 'static,
    ) -> io::Result<ChunkAckStream> {
        let target = header.to;
        let first =
            wire::MigrationChunk { header: Some(header), ..wire::MigrationChunk::default() };
        let outbound = stream::once(std::future::ready(first)).chain(chunks);
        let response = self.migration_client(target)?.transfer(outbound).await;
        let response = response.map_err(|status| rpc_error(&status))?;
        Ok(until_error(response.into_inner()).boxed_local())
    }

    /// # Errors
    /// Returns an error if the target is unreachable or rejects the request.
    pub async fn call_feed(&self, request: wire::FeedRequest) -> io::Result<wire::FeedReply> {
        let response = self.migration_client(request.to)?.feed(request).await;
        Ok(response.map_err(|status| rpc_error(&status))?.into_inner())
    }
}
