//! Keeps a node that is meant for a cluster from serving data before it has joined.
//!
//! A node with an empty data directory starts as a standalone server that owns every slot. If it is
//! really a member that lost its directory, clients of the cluster still send it commands, and the
//! writes it acknowledges never reach the cluster. Two things prevent that:
//!
//! - `cluster-require-join`, which is effective from the first command.
//! - A *claim*: a member reports that its cluster lists another node at this address. The claim is
//!   stored durably. It must be authenticated, or any peer could disable a standalone server, so it
//!   arrives either as a ping with the secret from `cluster-secret-file`, or as `CLUSTER CLAIM` on
//!   the client port, which needs the same permissions as `SHUTDOWN`.
//!
//! Writes accepted before a claim are preserved when the node joins; see
//! [`crate::local::bootstrap_config`].

use quoris_env::event_log::Event;
use quoris_storage::MetaError;
use quoris_topology::ClusterId;
use quoris_types::with_code;

use super::Membership;
use crate::local::bootstrap_config;
use crate::topology::view::RoutingChange;

const NOT_JOINED: &str = "CLUSTERDOWN This node has not joined its cluster yet";
const FENCED: &str = with_code!(
    NodeRemoved,
    "CLUSTERDOWN This node was removed from its cluster by a disaster recovery"
);
const SAFE_MODE: &str = "CLUSTERDOWN This node is in safe mode because it cannot apply a log entry, see cluster-cli doctor";
const REMOVED: &str = with_code!(NodeRemoved, "CLUSTERDOWN This node was removed from its cluster");

/// Whether a node belongs to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// It has never joined one, and serves all slots itself.
    Standalone,
    /// It has never joined one, and `cluster-require-join` is set.
    Waiting,
    /// It has never joined one, and this cluster expects a member at its address.
    Claimed(ClusterId),
    /// It has accepted a bootstrap plan or an invitation, or has invited another node.
    Joined,
}

impl JoinState {
    /// The value of `cluster_join_state` in `CLUSTER INFO`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Waiting => "waiting",
            Self::Claimed(_) => "claimed",
            Self::Joined => "joined",
        }
    }
}

impl Membership {
    /// Whether this node belongs to a cluster.
    pub fn join_state(&self) -> JoinState {
        if !self.view.bootstrap_config().is_standalone() || self.view.topology().has_had_peers() {
            JoinState::Joined
        } else if let Some(cluster) = self.claimed_by.get() {
            JoinState::Claimed(cluster)
        } else if self.view.options().requires_join {
            JoinState::Waiting
        } else {
            JoinState::Standalone
        }
    }

    /// Whether this node must join a cluster before it serves data.
    #[inline]
    pub fn awaits_join(&self) -> bool {
        self.awaits_join.get()
    }

    /// The error for every data command while this node is outside its cluster: before it has
    /// joined, after it was removed, or in safe mode.
    #[inline]
    pub fn membership_error(&self) -> Option<&'static str> {
        if self.is_removed() {
            Some(if self.is_fenced() { FENCED } else { REMOVED })
        } else if self.awaits_join() {
            Some(NOT_JOINED)
        } else if self.is_in_safe_mode() {
            Some(SAFE_MODE)
        } else {
            None
        }
    }

    /// Records that `cluster` expects a member at this node's address. Has no effect on a node that
    /// has joined a cluster or has `cluster-enabled no`. The caller must have authenticated the
    /// sender.
    ///
    /// # Errors
    /// If the claim cannot be stored. The node stops serving nevertheless.
    pub fn record_claim(&self, cluster: ClusterId) -> Result<(), MetaError> {
        let is_unclaimed = matches!(self.join_state(), JoinState::Standalone | JoinState::Waiting);
        if !is_unclaimed || !self.view.options().is_enabled || self.accepted_plan.borrow().is_some()
        {
            return Ok(());
        }
        tracing::error!(
            %cluster,
            "a cluster expects a member at this address, but this node has no cluster state; it \
             serves no data until it is brought in with `cluster-cli replace-node` or `operate`"
        );
        self.event_log.record(Event::NodeClaimed { cluster: cluster.to_string() });
        self.set_claim(Some(cluster))
    }

    /// Withdraws a claim, for `CLUSTER RESET`.
    ///
    /// # Errors
    /// If the metadata cannot be written.
    pub fn release_claim(&self) -> Result<(), MetaError> {
        self.set_claim(None)
    }

    /// Recomputes [`Membership::awaits_join`] after one of its inputs has changed.
    pub(crate) fn refresh_join_state(&self) {
        let state = self.join_state();
        self.awaits_join.set(matches!(state, JoinState::Waiting | JoinState::Claimed(_)));
    }

    fn set_claim(&self, cluster: Option<ClusterId>) -> Result<(), MetaError> {
        self.claimed_by.set(cluster);
        self.refresh_join_state();
        self.view.notify_routing_change(RoutingChange::Topology);
        bootstrap_config::store_claim(&self.meta, cluster)
    }
}
