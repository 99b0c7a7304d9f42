//! Writes to standard output and standard error, ignoring write errors. The standard macros panic
//! on a closed pipe or terminal (`… | head`), which would keep `demo` from stopping its nodes.

use std::{
    fmt::Display,
    io::{self, Write},
};

use crate::args::Output;

/// Writes a line to standard output.
pub fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Like [`print_line`], but returns the error, for commands that should stop when the reader is
/// gone.
pub fn try_print_line(line: impl Display) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}

/// Writes text to standard output without adding a newline, and flushes it.
pub fn print_text(text: impl Display) {
    let _ = write!(io::stdout(), "{text}").and_then(|()| io::stdout().flush());
}

/// Writes a line to standard error.
pub fn eprint_line(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

impl Output {
    /// Prints the result of a command in the format that the user has chosen.
    pub fn print(&self, json: impl Display, text: impl Display) {
        if self.json { print_line(json) } else { print_line(text) }
    }
}
