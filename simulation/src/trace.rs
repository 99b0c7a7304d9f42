//! The faults and administrative commands of a run, with their times.
//! Two runs of the same seed must produce identical traces.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

/// A handle to the trace shared by all parts of a run.
#[derive(Clone, Debug, Default)]
pub struct Trace(Rc<RefCell<String>>);

impl Trace {
    /// Adds a line with the simulated time as its timestamp.
    pub fn add_line(&self, elapsed: Duration, message: &str) {
        let mut text = self.0.borrow_mut();
        writeln!(text, "{:>9.3}s {message}", elapsed.as_secs_f64())
            .expect("writing to a String cannot fail");
    }

    pub fn text(&self) -> String {
        self.0.borrow().clone()
    }
}
