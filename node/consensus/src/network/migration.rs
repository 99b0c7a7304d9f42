//! Client for the migration service of the cluster bus, used by the source shard.

use std::io;

use futures::stream::{self, Stream, StreamExt as _};
use quoris_proto::migration as wire;

use super::admin::rpc_error;
use super::peers::Peers;
use crate::bus::Receipts;

impl Peers {
    /// Opens a stream for one attempt of a migration job and sends `chunks` on it. Returns the
    /// target's acknowledgments, which end when the connection closes.
    ///
    /// # Errors
    /// Returns an error if the target is unreachable or rejects the stream.
    pub async fn transfer(
        &self,
        opening: wire::Opening,
        parcels: impl Stream<Item = wire::Parcel> + Send + 'static,
    ) -> io::Result<Receipts> {
        let target = opening.to;
        let first = wire::Parcel { opening: Some(opening), ..wire::Parcel::default() };
        let outbound = stream::once(std::future::ready(first)).chain(parcels);
        let answer = self.migration(target)?.transfer(outbound).await;
        let answer = answer.map_err(|status| rpc_error(&status))?;
        let receipts = answer.into_inner();
        let receipts = receipts.take_while(|one| std::future::ready(one.is_ok()));
        Ok(receipts.filter_map(|one| std::future::ready(one.ok())).boxed_local())
    }
}
