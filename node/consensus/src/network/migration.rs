//! The sending side of slots that move to another shard.

use std::io;

use futures::stream::{self, Stream, StreamExt as _};
use quoris_proto::migration as wire;

use super::admin::rpc_error;
use super::peers::Peers;
use crate::bus::Receipts;

impl Peers {
    /// Opens a stream for an attempt of a job and sends `parcels` on it. Returns what the other
    /// confirms, which ends when the connection does.
    ///
    /// # Errors
    /// If it cannot be reached or does not want to hear.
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
