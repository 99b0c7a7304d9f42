//! Runs code that may panic without aborting the process.
//!
//! sled panics on some files left by a power failure. A release build aborts on the first panic,
//! because a node that continued could diverge from its replicas. That risk does not apply to
//! reading the event history, so such code runs on its own thread. If it panics, the panic hook
//! reports the message and parks the thread forever instead of returning. Files that the thread has
//! open stay open.
//!
//! Without the hook, as in tests, the thread unwinds, with the same result for the caller.

use std::cell::Cell;
use std::io;
use std::panic;
use std::sync::mpsc::channel;
use std::thread;

/// Receives a panic message.
type PanicReporter = Box<dyn FnOnce(String)>;

thread_local! {
    /// Set while the thread runs code inside [`run_isolated`].
    static PANIC_REPORTER: Cell<Option<PanicReporter>> = const { Cell::new(None) };
}

/// Installs a panic hook that confines panics inside [`run_isolated`] to their thread. A binary
/// calls this once.
pub fn install_panic_isolation_hook() {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let Some(report) = PANIC_REPORTER.take() else { return default_hook(info) };
        report(info.to_string().replace('\n', " "));
        loop {
            thread::park();
        }
    }));
}

/// Runs `work` on a new thread called `name` and waits for the result.
///
/// # Errors
/// Returns the panic message if `work` panics, or the I/O error if the thread cannot be spawned.
#[expect(clippy::disallowed_methods, reason = "the isolating thread is spawned here")]
pub fn run_isolated<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = channel();
    let run = move || {
        let report = sender.clone();
        PANIC_REPORTER.set(Some(Box::new(move |message| {
            // The caller holds the receiver until a result arrives.
            let _ = report.send(Err(message));
        })));
        let result = work();
        PANIC_REPORTER.set(None);
        let _ = sender.send(Ok(result));
    };
    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    let outcome = receiver.recv().unwrap_or_else(|_| Err("the thread panicked".to_owned()));
    outcome.map_err(io::Error::other)
}
