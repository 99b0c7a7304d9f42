//! Runs scripts in time slices.

use std::rc::Rc;
use std::time::Duration;

use quoris_script::Fiber;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::StopReason;
use crate::gateway::Gateway;

/// A closure that runs scripts and can be suspended. Only one exists at a time. Dropping it aborts
/// the scripts and lets the closure return.
pub(crate) struct ScriptFiber<T: 'static> {
    gateway: Rc<Gateway>,
    /// `None` once the closure has returned.
    fiber: Option<Fiber<T>>,
}

impl<T> ScriptFiber<T> {
    /// # Errors
    /// Fails if the stack cannot be allocated.
    pub(crate) fn new(
        gateway: &Rc<Gateway>,
        body: impl FnOnce() -> T + 'static,
    ) -> std::io::Result<Self> {
        let fiber = Fiber::start(&gateway.scripts.fiber_control, body)?;
        Ok(ScriptFiber { gateway: Rc::clone(gateway), fiber: Some(fiber) })
    }

    /// Runs one time slice, and returns the result if the closure has returned.
    pub(crate) fn run_slice(&mut self) -> Option<T> {
        let (scripts, engine) = (&self.gateway.scripts, &self.gateway.shard.engine);
        let fiber = self.fiber.as_mut().expect("the closure has not returned");
        scripts.slice_started_at.set(Instant::now());
        let result =
            if engine.is_committed() { fiber.resume() } else { engine.execute(|| fiber.resume()) };
        if result.is_none() {
            scripts.has_yielded.set(true);
            return None;
        }
        self.fiber = None;
        if scripts.has_yielded.take() {
            scripts.is_aborted.set(false);
            scripts.apply_waker.take().into_iter().for_each(std::task::Waker::wake);
            self.gateway.parked.resume_after_script();
        }
        result
    }

    /// Runs the remaining slices, and enforces the time limit between them.
    pub(crate) async fn finish(mut self) -> T {
        loop {
            let scripts = &self.gateway.scripts;
            if Instant::now() == scripts.slice_started_at.get() {
                // A simulated clock advances only while all tasks sleep.
                sleep(Duration::from_millis(1)).await;
            } else {
                yield_now().await;
            }
            let (now, limit) = (Instant::now(), self.gateway.config.borrow().script_time_limit());
            if scripts
                .current
                .get()
                .is_some_and(|it| !limit.is_zero() && now - it.started_at >= limit)
            {
                scripts.stop(StopReason::TimeLimit);
            }
            if self.gateway.busy_error(now).is_some() {
                self.gateway.parked.resume_after_script();
            }
            if let Some(result) = self.run_slice() {
                return result;
            }
        }
    }
}

impl<T> Drop for ScriptFiber<T> {
    fn drop(&mut self) {
        while self.fiber.is_some() && self.gateway.scripts.is_running() && !std::thread::panicking()
        {
            self.gateway.scripts.abort();
            self.run_slice();
        }
    }
}
