//! Runs `cluster-cli` in the directory of a run, and keeps a transcript.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use quoris_tests::binaries;
use quoris_tests::subprocess::{Process, ProcessOutput};

use super::{DRIVEN_COMMANDS, poll, poll_quickly};

/// The file in the directory of a run that records every command and fault.
pub const TRANSCRIPT: &str = "transcript";

pub struct Cli {
    dir: PathBuf,
    transcript: File,
    started_at: Instant,
    /// The entries of [`DRIVEN_COMMANDS`] that have been run.
    driven: RefCell<BTreeSet<&'static str>>,
}

impl Cli {
    pub fn new(dir: &Path) -> Result<Cli> {
        let transcript = File::create(dir.join(TRANSCRIPT))?;
        let driven = RefCell::default();
        Ok(Cli { dir: dir.to_owned(), transcript, started_at: Instant::now(), driven })
    }

    /// The working directory of the commands, which holds the backups and the archive.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn driven(&self) -> BTreeSet<&'static str> {
        self.driven.borrow().clone()
    }

    /// Adds a line to the transcript, after the seconds since the start of the run.
    pub fn note(&self, text: impl std::fmt::Display) {
        let line = format!("{:8.3} {text}\n", self.started_at.elapsed().as_secs_f64());
        (&self.transcript).write_all(line.as_bytes()).expect("failed to write the transcript");
    }

    /// Starts a command whose arguments are separated by spaces.
    pub fn spawn(&self, line: &str) -> Process {
        self.note(format_args!("$ {line}"));
        let names = DRIVEN_COMMANDS.iter().filter(|name| line.starts_with(&format!("{name} ")));
        self.driven.borrow_mut().extend(names.max_by_key(|name| name.len()));
        let mut command = Command::new(binaries::cli());
        command.args(line.split_whitespace()).current_dir(&self.dir);
        Process::spawn(command, "")
    }

    /// Returns the output if the command has exited. Fails if the command crashed or was invalid.
    pub fn try_finish(&self, process: &mut Process) -> Result<Option<ProcessOutput>> {
        let Some(output) = process.try_finish() else { return Ok(None) };
        ensure!(matches!(output.code, Some(0 | 1 | 3..=6)), "unexpected exit: {output:#?}");
        let code = output.code.unwrap_or_default();
        self.note(format_args!("exit {code}: {}", output.stderr.trim().replace('\n', " | ")));
        Ok(Some(output))
    }

    pub fn run(&self, line: &str) -> Result<ProcessOutput> {
        let mut process = self.spawn(line);
        poll_quickly(&format!("`{line}` exits"), || self.try_finish(&mut process))
    }

    /// Repeats a command until it succeeds, and returns its stdout. Any command can time out on an
    /// overloaded machine.
    pub fn succeed(&self, line: &str) -> Result<String> {
        let mut stderr = String::new();
        let result = poll(&format!("`{line}` succeeds"), || {
            let output = self.run(line)?;
            stderr = output.stderr;
            Ok((output.code == Some(0)).then_some(output.stdout))
        });
        result.context(stderr)
    }
}
