//! Runs scripts in time slices.

use std::rc::Rc;
use std::time::Duration;

use quoris_bus::{ForwardedId, Work};
use quoris_script::Fiber;
use quoris_shard_api::{Frontend, ShardEvent};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::StopReason;
use crate::service::Service;

/// A closure that runs scripts and can be suspended. Only one exists at a time, apart from those that
/// wait for another shard. Dropping it aborts the scripts and lets the closure return.
pub(super) struct ScriptFiber<F: Frontend, T: 'static> {
    service: Rc<Service<F>>,
    /// `None` once the closure has returned.
    fiber: Option<Fiber<T>>,
    /// The forwarded request that the next slice continues.
    request: Option<ForwardedId>,
    /// It waits for another shard, and does not count as running.
    is_waiting: bool,
    has_started: bool,
}

impl<F: Frontend, T> ScriptFiber<F, T> {
    /// # Errors
    /// Fails if the stack cannot be allocated.
    pub(super) fn new(
        service: Rc<Service<F>>,
        body: impl FnOnce() -> T + 'static,
    ) -> std::io::Result<Self> {
        let fiber = Fiber::start(&service.scripts.fiber_control, body)?;
        let request = service.fatal_requests().running();
        Ok(ScriptFiber {
            service,
            fiber: Some(fiber),
            request,
            is_waiting: false,
            has_started: false,
        })
    }

    /// Runs one time slice, and returns the result if the closure has returned.
    pub(super) fn run_slice(&mut self) -> Option<T> {
        let (scripts, engine) = (&self.service.scripts, &self.service.engine);
        let fiber = self.fiber.as_mut().expect("the closure has not returned");
        let has_yielded = std::mem::replace(&mut self.has_started, true) && !self.is_waiting;
        debug_assert_eq!(scripts.is_running(), has_yielded, "one fiber runs at a time");
        scripts.slice_started_at.set(Instant::now());
        let work = if engine.is_committed() { Work::Read } else { Work::UncommittedWrite };
        let _executing = self.service.begin_work(work);
        let requests = self.service.fatal_requests();
        let outer_request = requests.running();
        requests.set_running(self.request);
        // A script on copies can outlast a speculation that it has no part in.
        if engine.is_invalid() {
            scripts.abort();
        }
        let is_speculative = !(engine.is_committed() || engine.is_invalid());
        let result =
            if is_speculative { engine.execute(|| fiber.resume()) } else { fiber.resume() };
        self.request = requests.running();
        requests.set_running(outer_request);
        self.is_waiting = result.is_none() && scripts.copies.is_waiting();
        if result.is_some() {
            self.fiber = None;
        } else if !self.is_waiting {
            scripts.has_yielded.set(true);
            return None;
        }
        if scripts.has_yielded.take() {
            scripts.is_aborted.set(false);
            scripts.idle_wakers.take().into_iter().for_each(std::task::Waker::wake);
            self.service.frontend().on_event(ShardEvent::ScriptEnded);
        }
        result
    }

    /// Lets other tasks run between two slices, and enforces the time limit.
    pub(super) async fn pause(&self) {
        let scripts = &self.service.scripts;
        let slice = scripts.slice_started_at.get().elapsed();
        if slice.is_zero() {
            // A simulated clock advances only while all tasks sleep.
            sleep(Duration::from_millis(1)).await;
        } else if let Some(delay) =
            self.service.shard.cluster().peers.timing().slow_client_delay(slice)
        {
            sleep(delay).await;
        } else {
            yield_now().await;
        }
        let (now, limit) = (Instant::now(), self.service.frontend().options().script_time_limit);
        if scripts.wants_reload.get() {
            scripts.can_reload.set(self.service.group.get().confirm_safe_restart().await);
        } else if let Some(script) = scripts.current.get()
            && !limit.is_zero()
            && now - script.started_at >= limit
        {
            // After a failure, the script continues and the next slice tries again.
            let _ = self.service.stop_script(script, StopReason::TimeLimit).await;
        }
        self.service.frontend().on_event(ShardEvent::ScriptYielded);
    }

    /// Runs the remaining slices.
    pub(super) async fn finish(mut self) -> T {
        loop {
            self.pause().await;
            if let Some(result) = self.run_slice() {
                return result;
            }
        }
    }
}

impl<F: Frontend, T> Drop for ScriptFiber<F, T> {
    fn drop(&mut self) {
        while self.fiber.is_some()
            && !self.is_waiting
            && self.service.scripts.is_running()
            && !std::thread::panicking()
        {
            self.service.scripts.abort();
            self.run_slice();
        }
    }
}
