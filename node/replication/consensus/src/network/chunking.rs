//! Splits large entries across several gRPC messages. The append request announces the payload
//! size, and the chunks follow.
//!
//! ```text
//! request   vote, prev, commit; entry 7: 3 MB to follow; entry 8: 5 bytes, here
//! chunk     256 KiB of entry 7
//! …
//! chunk     the rest of entry 7, which completes the request
//! ```
//!
//! A single message would be encoded and decoded in one step, which blocks both node threads for a
//! large fraction of a second for hundreds of megabytes. Chunks are produced only as the connection
//! has room for them.

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use quoris_proto::raft as wire;
use quoris_types::LogIndex;
use tonic::Status;

use crate::types::ENTRY_BYTES_MAX;

/// Splits a request into the messages to send. A payload of up to two chunks stays in the request.
pub(super) fn split(
    mut request: wire::AppendRequest,
    chunk_bytes: usize,
) -> impl Stream<Item = wire::AppendRequest> {
    let large = request.entries.iter_mut().filter(|entry| entry.payload.len() > 2 * chunk_bytes);
    let payloads: Vec<_> = large.map(detach_payload).collect();
    let chunks = payloads.into_iter().flat_map(move |payload| split_chunks(payload, chunk_bytes));
    let chunks = chunks.map(|chunk| wire::AppendRequest { chunk, ..Default::default() });
    stream::iter(std::iter::once(request).chain(chunks))
}

fn detach_payload(entry: &mut wire::Entry) -> Bytes {
    let payload = std::mem::take(&mut entry.payload);
    entry.set_kind(wire::entry::Kind::BatchChunked);
    entry.bytes_to_follow = payload.len() as u64;
    payload
}

pub(super) fn split_chunks(mut bytes: Bytes, chunk_bytes: usize) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        (!bytes.is_empty()).then(|| bytes.split_to(chunk_bytes.min(bytes.len())))
    })
}

/// A large entry that the leader has announced.
#[derive(Clone, Copy, Debug)]
pub struct IncomingEntry {
    pub index: LogIndex,
    pub bytes: u64,
}

/// Returns the largest entry whose chunks follow `request`.
pub(crate) fn largest_announced(request: &wire::AppendRequest) -> Option<IncomingEntry> {
    let chunked = request.entries.iter().filter(|entry| entry.bytes_to_follow > 0);
    let largest = chunked.max_by_key(|entry| entry.bytes_to_follow)?;
    Some(IncomingEntry { index: LogIndex(largest.index), bytes: largest.bytes_to_follow })
}

/// Reassembles requests from received messages. The stream ends after an error.
pub(crate) fn reassemble(
    messages: impl Stream<Item = Result<wire::AppendRequest, Status>> + Send + 'static,
) -> impl Stream<Item = Result<wire::AppendRequest, Status>> + Send + 'static {
    stream::unfold(Some(Box::pin(messages)), |messages| async {
        let mut messages = messages?;
        let request = match messages.next().await? {
            Ok(request) => read_chunked_payloads(request, &mut messages).await,
            Err(status) => Err(status),
        };
        let rest = request.is_ok().then_some(messages);
        Some((request, rest))
    })
}

async fn read_chunked_payloads(
    mut request: wire::AppendRequest,
    messages: &mut (impl Stream<Item = Result<wire::AppendRequest, Status>> + Unpin),
) -> Result<wire::AppendRequest, Status> {
    if !request.chunk.is_empty() {
        return Err(Status::invalid_argument("unexpected chunk without a request"));
    }
    for entry in &mut request.entries {
        if entry.kind() == wire::entry::Kind::BatchChunked {
            entry.payload = read_payload(entry.bytes_to_follow, messages).await?;
            entry.bytes_to_follow = 0;
            entry.set_kind(wire::entry::Kind::Batch);
        } else {
            // A slice would keep the whole receive buffer allocated while it is in the log cache.
            // Its unused part would count as data, and could exceed `maxmemory` after a failover.
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }
    }
    Ok(request)
}

async fn read_payload(
    announced_bytes: u64,
    messages: &mut (impl Stream<Item = Result<wire::AppendRequest, Status>> + Unpin),
) -> Result<Bytes, Status> {
    if announced_bytes > ENTRY_BYTES_MAX as u64 {
        return Err(Status::invalid_argument("the entry exceeds the size limit"));
    }
    let announced_bytes = announced_bytes as usize;
    // Untouched pages of the allocation use no physical memory.
    let mut payload = Vec::with_capacity(announced_bytes);
    while payload.len() < announced_bytes {
        let message = messages.next().await;
        let chunk = message.ok_or_else(|| Status::aborted("fewer bytes than announced"))??.chunk;
        if chunk.is_empty() || chunk.len() > announced_bytes - payload.len() {
            return Err(Status::invalid_argument("the chunk does not match the announced size"));
        }
        payload.extend_from_slice(&chunk);
    }
    Ok(payload.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 256 << 10;
    const INLINE_BYTES_MAX: usize = 2 * CHUNK_BYTES;

    fn split(request: wire::AppendRequest) -> impl Stream<Item = wire::AppendRequest> {
        super::split(request, CHUNK_BYTES)
    }

    fn entry(index: u64, len: usize) -> wire::Entry {
        let payload: Vec<u8> = (0..len).map(|offset| (offset * 31 + offset / 7919) as u8).collect();
        let mut entry = wire::Entry { index, payload: payload.into(), ..Default::default() };
        entry.set_kind(wire::entry::Kind::Batch);
        entry
    }

    fn requests() -> Vec<wire::AppendRequest> {
        let sizes =
            [vec![], vec![5, 3 << 20, 0, INLINE_BYTES_MAX + 1], vec![INLINE_BYTES_MAX], vec![9]];
        let request = |sizes: Vec<usize>| wire::AppendRequest {
            vote: Some(wire::Vote { term: 3, node: 1, committed: true }),
            entries: (7..).zip(sizes).map(|(index, len)| entry(index, len)).collect(),
            ..Default::default()
        };
        sizes.into_iter().map(request).collect()
    }

    async fn reassemble_all(
        messages: Vec<wire::AppendRequest>,
    ) -> Vec<Result<wire::AppendRequest, ()>> {
        let messages = stream::iter(messages.into_iter().map(Ok));
        reassemble(messages).map(|request| request.map_err(|_| ())).collect().await
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn requests_round_trip_in_bounded_messages() {
        let messages: Vec<_> = stream::iter(requests()).flat_map(split).collect().await;
        assert!(
            messages
                .iter()
                .all(|message| prost::Message::encoded_len(message) < INLINE_BYTES_MAX + 100)
        );
        let expected: Vec<_> = requests().into_iter().map(Ok).collect();
        assert_eq!(reassemble_all(messages).await, expected);
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn unannounced_chunk_ends_the_stream() {
        let messages: Vec<_> = stream::iter(requests()).flat_map(split).collect().await;
        let chunk = |len| wire::AppendRequest { chunk: vec![1; len].into(), ..Default::default() };
        let announcement = |bytes_to_follow| {
            let mut entry = wire::Entry { bytes_to_follow, ..Default::default() };
            entry.set_kind(wire::entry::Kind::BatchChunked);
            wire::AppendRequest { entries: vec![entry], ..Default::default() }
        };
        let invalid_cases = [
            vec![chunk(1)],
            vec![announcement(3), chunk(4)],
            vec![announcement(3), chunk(2), announcement(0)],
            vec![announcement(3), chunk(2)],
            vec![announcement(u64::MAX), chunk(2)],
        ];
        for invalid in invalid_cases {
            let count = invalid.len();
            let all = [invalid, messages.clone()].concat();
            assert_eq!(reassemble_all(all[..count].to_vec()).await, [Err(())]);
            assert_eq!(reassemble_all(all).await.len(), 1);
        }
    }
}
