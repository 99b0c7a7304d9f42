//! Detects panics in node tasks. A panic aborts a production process, but here tokio would catch it
//! and the run would continue without the task.

use std::cell::{Cell, RefCell};
use std::panic;
use std::sync::Once;

/// The message of the panic with which a poison command crashes a node on purpose.
const INJECTED: &str = "DEBUG ABORT-ON-APPLY";

thread_local! {
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static ALLOWS_INJECTED: Cell<bool> = const { Cell::new(false) };
}

/// Records the panics of this thread. Dropping it panics if one has not been taken.
pub struct Panics(());

#[expect(clippy::unused_self, reason = "it shows that panics are being recorded")]
impl Panics {
    pub fn record() -> Panics {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let previous_hook = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                if ALLOWS_INJECTED.get() && info.payload_as_str() == Some(INJECTED) {
                    return;
                }
                // Keep the first panic, because later ones may be its consequences.
                FIRST_PANIC
                    .with_borrow_mut(|first| first.get_or_insert_with(|| info.to_string()).len());
                previous_hook(info);
            }));
        });
        FIRST_PANIC.set(None);
        ALLOWS_INJECTED.set(false);
        Panics(())
    }

    /// Ignores the panic of `DEBUG ABORT-ON-APPLY`, and no other, for the rest of the run.
    pub fn allow_injected(&self, _reason: &str) {
        ALLOWS_INJECTED.set(true);
    }

    /// Takes the message of the first panic since the previous call, if any.
    pub fn take_first(&self) -> Option<String> {
        FIRST_PANIC.take()
    }
}

impl Drop for Panics {
    fn drop(&mut self) {
        if let Some(message) = self.take_first().filter(|_| !std::thread::panicking()) {
            panic!("a task {message}");
        }
    }
}
