//! Periodic maintenance, like Redis's `serverCron`, and the handling of leadership changes.

use std::rc::Rc;
use std::time::Duration;

use quoris_env::event_log::Event;
use tokio::time::{Instant, sleep};

use crate::blocking::UnblockReason;
use crate::gateway::Gateway;
use crate::node_error;
use crate::session::ParkReason;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Runs periodic maintenance `hz` times per second until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let mut last_slow_tasks_at = Instant::now();
    loop {
        // Read on every iteration, because `CONFIG SET` can change it.
        let hz = gateway.config.borrow().hz().clamp(1, 500);
        sleep(Duration::from_secs(1) / hz).await;
        if gateway.instruments.cron_paused.get() {
            continue;
        }
        let now = Instant::now();
        gateway.sample_instruments(now);
        let latest_snapshot = gateway.shard.group().status().snapshot;
        let changes = gateway.shard.stats.changes.get();
        if gateway.shard.saves.detect_automatic_snapshot(
            latest_snapshot,
            gateway.shard.unix_ms(now),
            changes,
        ) && let Some(position) = latest_snapshot
        {
            let event = Event::SnapshotTaken { index: position.index, duration_ms: None };
            gateway.event_log.record(event);
        }
        if now - last_slow_tasks_at >= Duration::from_secs(1) {
            last_slow_tasks_at = now;
            // Update the peak memory usage. Querying the allocator and kernel is too slow to do
            // more often.
            gateway.instruments.measure_memory(gateway.shard.unix_ms(now));
            close_idle_clients(&gateway);
            gateway.replication_cron();
            gateway.tls.reload_if_changed(&gateway.config.borrow());
        }
    }
}

/// Closes clients that have been idle for longer than `timeout`.
fn close_idle_clients(gateway: &Gateway) {
    let Some(timeout) = gateway.config.borrow().timeout() else { return };
    let now_ms = gateway.shard.unix_ms(Instant::now());
    for session in gateway.sessions.list() {
        let idle_ms = now_ms.saturating_sub(session.last_active_ms.get());
        let receives_pushes =
            session.is_subscriber.get() || session.replica_link.borrow().is_some();
        let is_exempt = receives_pushes || session.park_reason() != ParkReason::NotParked;
        if !is_exempt && u128::from(idle_ms) > timeout.as_millis() {
            session.kill();
        }
    }
}

/// Reacts to leadership changes.
pub(crate) async fn watch_leadership(gateway: Rc<Gateway>) {
    let mut raft_state = gateway.shard.group().watch();
    let current_leader_term =
        || gateway.shard.group().is_leader().then(|| gateway.shard.group().term());
    let mut leader_term = current_leader_term();
    gateway.is_leader_confirmed.set(raft_state.borrow().is_ready_leader);
    while raft_state.changed().await.is_ok() {
        gateway.is_leader_confirmed.set(raft_state.borrow_and_update().is_ready_leader);
        let term = current_leader_term();
        if leader_term != term {
            gateway.scripts.abort();
        }
        if leader_term.is_some() && leader_term != term {
            gateway.invalidate_all_watchers();
            gateway.invalidate_all();
            gateway.spawn(redirect_blocked_to_new_leader(Rc::clone(&gateway)));
        }
        if term.is_some() && leader_term != term {
            gateway.shard.engine.borrow_uncommitted().clear_local_scripts();
        }
        leader_term = term;
        gateway.parked.resume_leaderless();
    }
}

/// Redirects blocked clients once the new leader is known, or unblocks them with an error after a
/// timeout.
async fn redirect_blocked_to_new_leader(gateway: Rc<Gateway>) {
    let group = gateway.shard.group();
    let mut raft_state = group.watch();
    let deadline = Instant::now() + gateway.cluster().peers.timing().leaderless_timeout();
    while gateway.blocked_clients.any_needs_leader() {
        if group.is_leader() {
            // Leader again: retry for any keys that were written in the meantime.
            gateway.signal_all_keys_ready();
            return gateway.serve_ready_keys();
        }
        if Instant::now() >= deadline {
            return gateway.unblock_clients(|_, waiter| {
                let reason = || UnblockReason::ErrorAndClose(node_error::UNBLOCKED_BY_ROLE_CHANGE);
                (!waiter.is_follower_servable).then(reason)
            });
        }
        gateway.redirect_waiters();
        tokio::select! {
            changed = raft_state.changed() => if changed.is_err() { return },
            () = sleep(LEADER_POLL_INTERVAL) => {}
        }
    }
}
