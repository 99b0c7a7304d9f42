//! Detects panics in node tasks. A panic aborts a production process, but here tokio would catch it
//! and the run would continue without the task.

use std::cell::RefCell;
use std::panic;
use std::sync::Once;

/// The message of the panic with which a poison command crashes a node on purpose.
const INJECTED: &str = "DEBUG ABORT-ON-APPLY";

thread_local! {
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Starts recording panics on this thread and clears any earlier record.
pub fn start_recording() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if info.payload_as_str() == Some(INJECTED) {
                return;
            }
            // Keep the first panic, because later ones may be its consequences.
            FIRST_PANIC
                .with_borrow_mut(|first| first.get_or_insert_with(|| info.to_string()).len());
            previous_hook(info);
        }));
    });
    FIRST_PANIC.set(None);
}

/// Takes the message of the first panic since the previous call, if any.
pub fn take_first() -> Option<String> {
    FIRST_PANIC.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caught_panic_is_recorded() {
        start_recording();
        assert!(panic::catch_unwind(|| panic!("a task fails")).is_err());
        assert!(take_first().is_some_and(|info| info.contains("a task fails")));
        assert_eq!(take_first(), None);
    }
}
