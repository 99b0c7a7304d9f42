//! Progress reporting on standard error: a spinner on a terminal, plain lines otherwise, and
//! nothing with `--json`.

use std::{io::IsTerminal, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal::eprint_line;

/// One running command's progress.
#[derive(Debug)]
pub enum Progress {
    /// A terminal.
    Spinner(ProgressBar),
    /// A file or a pipe. Holds the last line, to suppress repeats.
    Lines(String),
    /// No output, for `--json`.
    Quiet,
}

impl Progress {
    /// Chooses the mode from whether standard error is a terminal.
    pub fn new(quiet: bool) -> Self {
        if quiet {
            return Self::Quiet;
        }
        if !std::io::stderr().is_terminal() {
            return Self::Lines(String::new());
        }
        let style = ProgressStyle::with_template("{spinner} {msg}")
            .expect("the template names known fields");
        let bar = ProgressBar::new_spinner().with_style(style);
        bar.enable_steady_tick(Duration::from_millis(100));
        Self::Spinner(bar)
    }

    /// Whether each update overwrites the previous one.
    pub fn is_live(&self) -> bool {
        matches!(self, Self::Spinner(_))
    }

    /// Shows the current step.
    pub fn step(&mut self, text: impl Into<String>) {
        let text = text.into();
        match self {
            Self::Spinner(bar) => bar.set_message(text),
            Self::Lines(last) if *last != text => {
                eprint_line(&text);
                *last = text;
            }
            Self::Lines(_) | Self::Quiet => {}
        }
    }

    /// Prints a warning that later updates do not overwrite.
    pub fn warn(&self, text: &str) {
        let print = || eprint_line(format_args!("warning: {text}"));
        if let Self::Spinner(bar) = self { bar.suspend(print) } else { print() }
    }

    /// Shows the fraction done (0 to 1): as a bar on a terminal, and otherwise as a line every 10%.
    pub fn set_fraction(&mut self, fraction: f64, text: impl Into<String>) {
        match self {
            Self::Spinner(bar) => {
                if bar.length().is_none() {
                    bar.set_length(100);
                    bar.set_style(
                        ProgressStyle::with_template("{bar:10} {percent:>3} %  {wide_msg}")
                            .expect("the template names known fields")
                            .progress_chars("=> "),
                    );
                }
                bar.set_position((fraction * 100.0) as u64);
                bar.set_message(text.into());
            }
            Self::Lines(last) => {
                let tenth = format!("{:>3} %", (fraction * 10.0) as u64 * 10);
                if *last != tenth {
                    eprint_line(format_args!("{tenth}  {}", text.into()));
                    *last = tenth;
                }
            }
            Self::Quiet => {}
        }
    }

    /// Clears the progress line.
    pub fn finish(self) {
        drop(self);
    }
}

impl Drop for Progress {
    /// Clears the spinner, also when a command fails.
    fn drop(&mut self) {
        if let Self::Spinner(bar) = self {
            bar.finish_and_clear();
        }
    }
}
