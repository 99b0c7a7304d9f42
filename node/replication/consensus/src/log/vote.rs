//! Persists a group's vote (Raft's hard state), which must never be lost or rolled back.

use std::io;
use std::time::Duration;

use prost::Message;
use quoris_proto::raft as wire;
use quoris_storage::disk::is_out_of_space;
use quoris_storage::{GroupWatermark, SavedVote};
use quoris_types::{GroupId, Term};

use super::AsyncMeta;
use crate::disk::fault::{GroupFault, WRITE_VOTE};
use crate::leadership::lease::Lease;
use crate::types::Vote;
use crate::types::codec;

/// Stores a group's vote and its *promise*: the longest lease that this node may have granted.
#[derive(Clone)]
pub(crate) struct VoteStore {
    store: AsyncMeta,
    vote_key: Vec<u8>,
    promise_key: Vec<u8>,
    lease: Lease,
    fault: GroupFault,
    /// Holds a second copy of the vote, so that its loss can be detected.
    watermark: GroupWatermark,
    has_watermark_fallback: bool,
}

impl VoteStore {
    pub(crate) fn new(
        store: AsyncMeta,
        group: &GroupId,
        lease: Lease,
        fault: GroupFault,
        watermark: GroupWatermark,
    ) -> Self {
        let key = |name: &str| format!("raft/{group}/{name}").into_bytes();
        let (vote_key, promise_key) = (key("vote"), key("promise"));
        Self {
            store,
            vote_key,
            promise_key,
            lease,
            fault,
            watermark,
            has_watermark_fallback: false,
        }
    }

    /// Returns a store that syncs a vote only to the watermark if the disk is full. That file is
    /// overwritten in place, which needs no space except on a copy-on-write file system. The next
    /// start copies the vote to the metadata store.
    pub(crate) fn with_watermark_fallback(self) -> Self {
        Self { has_watermark_fallback: true, ..self }
    }

    pub(crate) fn watermark(&self) -> &GroupWatermark {
        &self.watermark
    }

    pub(crate) fn read(&self) -> io::Result<Option<Vote>> {
        let decode = |bytes: Vec<u8>| codec::vote_from_wire(Some(wire::Vote::decode(&bytes[..])?));
        let stored = self.store.meta.get(&self.vote_key).map(decode).transpose()?;
        let fallback = self.watermark.marks().vote.filter(|_| self.has_watermark_fallback);
        Ok(newer_vote(fallback, stored).or(stored))
    }

    /// Records that this node is about to grant leases of `timeout`. Returns the longest lease that
    /// it may have granted, before this start or from now on. Durable on return.
    pub(crate) async fn extend_promise(&self, timeout: Duration) -> io::Result<Duration> {
        if let Some(bytes) = self.store.meta.get(&self.promise_key) {
            let millis = bytes[..].try_into().map(u64::from_le_bytes).map_err(io::Error::other)?;
            if u128::from(millis) >= timeout.as_millis() {
                return Ok(Duration::from_millis(millis));
            }
        }
        self.save_promise(timeout).await?;
        Ok(timeout)
    }

    /// Records that no lease longer than `timeout` is outstanding, as little-endian milliseconds.
    pub(crate) async fn save_promise(&self, timeout: Duration) -> io::Result<()> {
        let bytes = (timeout.as_millis() as u64).to_le_bytes();
        let written = self.store.put_durable(&self.promise_key, &bytes);
        written.await.map_err(|error| self.fault.raise("write the lease duration", error))
    }

    /// Stores a vote and updates the lease. The vote is synced regardless of the durability of
    /// entries, because a node that forgets it could vote twice in a term.
    pub(crate) async fn save(&self, vote: &Vote) -> io::Result<()> {
        if let Ok(Some(saved)) = self.read() {
            // A committed vote names the elected leader, for which this node need not have voted.
            let is_same_or_elected =
                vote.committed || vote.leader_id.voted_for == saved.leader_id.voted_for;
            let (term, saved_term) = (vote.leader_id.term, saved.leader_id.term);
            assert!(
                term > saved_term || term == saved_term && is_same_or_elected,
                "vote {vote} contradicts the saved vote {saved}"
            );
        }
        self.lease.on_save_vote(vote);
        self.persist(vote).await
    }

    /// Stores a vote durably without updating the lease.
    pub(crate) async fn persist(&self, vote: &Vote) -> io::Result<()> {
        let bytes = codec::vote_to_wire(vote).encode_to_vec();
        let raise = |error| self.fault.raise(WRITE_VOTE, error);
        let needs_fallback = match self.store.put_durable(&self.vote_key, &bytes).await {
            Ok(()) => false,
            Err(error) if self.has_watermark_fallback && is_out_of_space(&error) => true,
            Err(error) => return Err(raise(error)),
        };
        let (term, node) = (vote.leader_id.term, vote.leader_id.voted_for);
        let saved = SavedVote { term: Term(term), node, is_committed: vote.committed };
        self.watermark.update(|marks| marks.vote = Some(saved));
        if needs_fallback {
            let watermark = self.watermark.clone();
            let synced = self.store.offload.run(move || watermark.sync(|_| Ok(()))).await;
            synced.flatten().map_err(raise)?;
        }
        Ok(())
    }
}

/// Returns the vote from a watermark if it is newer than the `stored` one.
pub(crate) fn newer_vote(saved: Option<SavedVote>, stored: Option<Vote>) -> Option<Vote> {
    let saved = saved?;
    let rank = stored.map(|vote| (vote.leader_id.term, vote.committed));
    let vote = if saved.is_committed { Vote::new_committed } else { Vote::new };
    (rank < Some((saved.term.0, saved.is_committed))).then(|| vote(saved.term.0, saved.node))
}
