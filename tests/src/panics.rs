//! Fails a test in which a task or a helper thread of an in-process node panics. Such a panic aborts
//! a production process, but in a test it would only end the task or the thread.

use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::{panic, thread};

struct Panic {
    test: Option<String>,
    message: String,
}

/// All panics of the process, in order.
fn panics() -> MutexGuard<'static, Vec<Panic>> {
    static PANICS: Mutex<Vec<Panic>> = Mutex::new(Vec::new());
    PANICS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The test harness names the thread of a test after its path.
fn current_test() -> Option<String> {
    thread::current().name().filter(|name| name.contains("::")).map(str::to_owned)
}

/// Panics when it is dropped if any thread has panicked during its lifetime, except for the threads
/// that are named after another test. If tests share a process, as under `cargo test`, the panic of
/// a helper thread therefore fails all running tests.
#[derive(Debug)]
#[must_use = "only panics during its lifetime are detected"]
pub struct PanicGuard {
    earlier_panics: usize,
}

impl PanicGuard {
    pub fn start() -> PanicGuard {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let previous_hook = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                let panic = Panic { test: current_test(), message: info.to_string() };
                panics().push(panic);
                previous_hook(info);
            }));
        });
        PanicGuard { earlier_panics: panics().len() }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        let test = current_test();
        let is_own = |panic: &&Panic| panic.test.is_none() || panic.test == test;
        let first =
            panics()[self.earlier_panics..].iter().find(is_own).map(|it| it.message.clone());
        if let Some(message) = first.filter(|_| !thread::panicking()) {
            panic!("a task or thread {message}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_of_a_thread_counts_unless_it_belongs_to_another_test() {
        let is_detected = |name: &str| {
            let guard = PanicGuard::start();
            let thread = thread::Builder::new().name(name.to_owned()).spawn(|| panic!("injected"));
            thread.unwrap().join().unwrap_err();
            panic::catch_unwind(|| drop(guard)).is_err()
        };
        assert!(is_detected("quoris-log"));
        assert!(is_detected(&current_test().unwrap()));
        assert!(!is_detected("another::test"));
    }
}
