//! Detects panics in node tasks. A panic aborts a production process, but here tokio would catch it
//! and the run would continue without the task.

use std::cell::RefCell;
use std::panic;
use std::sync::Once;

thread_local! {
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Starts recording panics on this thread and clears any earlier record.
pub fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |what| {
            // Keep the first panic, because later ones may be its consequences.
            LAST.with_borrow_mut(|last| last.get_or_insert_with(|| what.to_string()).len());
            before(what);
        }));
    });
    LAST.set(None);
}

/// Takes the message of the first panic since the previous call, if any.
pub fn last() -> Option<String> {
    LAST.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_that_is_caught_is_still_known() {
        watch();
        assert!(panic::catch_unwind(|| panic!("a task fails")).is_err());
        assert!(last().is_some_and(|what| what.contains("a task fails")));
        assert_eq!(last(), None);
    }
}
