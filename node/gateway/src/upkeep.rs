//! Periodic maintenance, like Redis's `serverCron`, and the handling of leadership changes.

use std::rc::Rc;
use std::time::Duration;

use quoris_world::Exit;
use quoris_world::journal::Event;
use tokio::time::{Instant, sleep};

use crate::blocking::End;
use crate::gateway::Gateway;
use crate::replies;
use crate::session::Hold;

const LOOK: Duration = Duration::from_millis(25);

/// Runs periodic maintenance `hz` times per second until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let mut last_second = Instant::now();
    loop {
        // Read on every iteration, because `CONFIG SET` can change it.
        let hz = gateway.config.borrow().hz().clamp(1, 500);
        sleep(Duration::from_secs(1) / hz).await;
        if gateway.observe.cron_paused.get() {
            continue;
        }
        let now = Instant::now();
        gateway.sample(now);
        let newest = gateway.shard.group().status().snapshot;
        let changes = gateway.shard.counts.changes.get();
        if gateway.shard.saves.look(newest, gateway.shard.unix_ms(now), changes)
            && let Some(position) = newest
        {
            let event = Event::SnapshotTaken { index: position.index, took_ms: None };
            gateway.journal.note(event);
        }
        if now - last_second >= Duration::from_secs(1) {
            last_second = now;
            // Update the peak memory usage. Querying the allocator and kernel is too slow to do
            // more often.
            gateway.observe.memory_now(gateway.shard.unix_ms(now));
            close_idle(&gateway);
            gateway.tend_replicas();
            gateway.tls.renew(&gateway.config.borrow());
        }
    }
}

/// Closes clients that have been idle for longer than `timeout`.
fn close_idle(gateway: &Gateway) {
    let Some(timeout) = gateway.config.borrow().timeout() else { return };
    let now_ms = gateway.shard.unix_ms(Instant::now());
    for session in gateway.sessions.list() {
        let silent_ms = now_ms.saturating_sub(session.active_ms.get());
        let is_told = session.is_subscriber.get() || session.link.borrow().is_some();
        let may_be_silent = is_told || session.hold() != Hold::Free;
        if !may_be_silent && u128::from(silent_ms) > timeout.as_millis() {
            session.kill();
        }
    }
}

/// Reacts to leadership changes, and stops the node if its Raft group fails.
pub(crate) async fn watch_group(gateway: Rc<Gateway>) {
    let mut standing = gateway.shard.group().watch();
    let leading = || gateway.shard.group().is_leader().then(|| gateway.shard.group().term());
    let mut led = leading();
    gateway.is_confirmed.set(standing.borrow().is_ready);
    while standing.changed().await.is_ok() {
        let fault = standing.borrow_and_update().fault.clone();
        gateway.is_confirmed.set(standing.borrow().is_ready);
        if let Some(fault) = fault {
            tracing::error!(error = %fault, "the shard has stopped");
            gateway.stop(Exit::Failed);
            return;
        }
        let term = leading();
        if led != term {
            gateway.scripts.end_for_leadership();
        }
        if led.is_some() && led != term {
            gateway.all_watched_changed();
            gateway.invalidate_all();
            tokio::task::spawn_local(see_off(Rc::clone(&gateway)));
        }
        if term.is_some() && led != term {
            gateway.shard.engine.borrow().forget_scripts_of_reads();
        }
        led = term;
        gateway.waits.resume_leaderless();
    }
}

/// Redirects blocked clients once the new leader is known, or unblocks them with an error after a
/// timeout.
async fn see_off(gateway: Rc<Gateway>) {
    let group = gateway.shard.group();
    let mut standing = group.watch();
    let end = Instant::now() + gateway.cluster().timing().leaderless_timeout();
    while gateway.queues.need_leader() {
        if group.is_leader() {
            // Leader again: retry for any keys that were written in the meantime.
            gateway.waited_databases_changed();
            return gateway.try_ready();
        }
        if Instant::now() >= end {
            return gateway.end_waits(|_, waiter| {
                let end = || End::Farewell(replies::UNBLOCKED_BY_LOSS);
                (!waiter.is_readonly).then(end)
            });
        }
        gateway.redirect_waiters();
        tokio::select! {
            changed = standing.changed() => if changed.is_err() { return },
            () = sleep(LOOK) => {}
        }
    }
}
