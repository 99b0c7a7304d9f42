//! Extra heartbeats for voters whose election timeout is shorter than the leader's.
//!
//! openraft's heartbeat interval is fixed when the group starts. Without these, such voters would
//! time out between two heartbeats, and the lease that they grant would keep lapsing.

use quoris_bus::Timing;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::lease::Lease;
use crate::machine_adapter::Raft;
use crate::raft_state::{RaftState, Role};

/// Sends heartbeats at the rate that the voter with the shortest timeout needs, until the group
/// stops.
pub(super) async fn run(
    raft: Raft,
    lease: Lease,
    timing: Timing,
    mut state: watch::Receiver<RaftState>,
) {
    loop {
        let shortest_timeout = {
            let state = state.borrow_and_update();
            if state.role == Role::Stopped {
                return;
            }
            lease.shortest_timeout(&state.voters)
        };
        let shorter_peer_timeout = shortest_timeout
            .filter(|timeout| timeout.as_millis() < timing.election_max.as_millis());
        let interval = shorter_peer_timeout.map(|timeout| Timing::for_timeout(timeout).heartbeat);
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            () = lease.timeout_changed() => {}
            () = sleep(interval.unwrap_or_default()), if interval.is_some() => {
                if raft.trigger().heartbeat().await.is_err() {
                    return;
                }
            }
        }
    }
}
