//! Runs Python and JavaScript client programs, which a test drives through stdin and stdout.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use tempfile::TempDir;

use crate::binaries::root;
use crate::prerequisite::require;
use crate::wait;

/// The timeout for one line of output. `BullMQ` can take two minutes to recover a job whose worker
/// lost its lock.
const LINE_TIMEOUT: Duration = Duration::from_mins(5);

/// Builds the command for a Python program, given its path in the repository.
///
/// # Panics
/// If redis-py is not installed.
pub fn python(path: &str) -> Command {
    let python = root().join("target/python/bin/python");
    require(python.exists(), "redis-py", "Python 3 with venv");
    let mut command = Command::new(python);
    command.arg(root().join(path));
    command
}

/// Builds the command for a Node.js program, given its path in the repository.
///
/// # Panics
/// If the npm packages are not installed.
pub fn javascript(path: &str) -> Command {
    let installed = root().join("tests/clients/node_modules/ioredis").exists();
    require(installed, "the Node.js clients", "Node.js with npm");
    let mut command = Command::new("node");
    command.arg(root().join(path));
    command
}

/// A running client program. Dropping it kills the process.
#[derive(Debug)]
pub struct Program {
    process: Child,
    lines: Receiver<String>,
    stderr_dir: TempDir,
}

impl Program {
    /// Spawns `command` with piped stdin and stdout.
    ///
    /// # Panics
    /// Panics if the program cannot be started.
    pub fn start(mut command: Command) -> Program {
        let stderr_dir = TempDir::new().expect("failed to create a temp directory");
        let file =
            File::create(stderr_dir.path().join("stderr")).expect("failed to create the file");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(file);
        let mut process = command.spawn().expect("failed to start the client program");
        let stdout = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            // The receiver is gone if the test has already failed.
            stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)).ok();
        });
        Program { process, lines, stderr_dir }
    }

    /// Returns the next line of the program's stdout.
    ///
    /// # Panics
    /// Panics with the program's stderr on timeout or EOF.
    pub fn read_line(&self) -> String {
        self.lines
            .recv_timeout(LINE_TIMEOUT)
            .unwrap_or_else(|_| panic!("no output from the client: {}", self.stderr()))
    }

    /// Writes a line to the program's stdin.
    ///
    /// # Panics
    /// Panics with the program's stderr if it has exited.
    pub fn write_line(&mut self, line: &str) {
        let stdin = self.process.stdin.as_mut().expect("stdin is piped");
        let result = writeln!(stdin, "{line}");
        assert!(result.is_ok(), "the client exited: {}", self.stderr());
    }

    /// Waits for the program to exit.
    ///
    /// # Panics
    /// Panics with the program's stderr on timeout or if the exit status is nonzero.
    pub fn assert_success(mut self) {
        let status = wait::for_exit(&mut self.process);
        let status = status.unwrap_or_else(|| panic!("the client did not exit: {}", self.stderr()));
        assert!(status.success(), "{status}: {}", self.stderr());
    }

    fn stderr(&self) -> String {
        std::fs::read_to_string(self.stderr_dir.path().join("stderr")).unwrap_or_default()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The process is still running only if the test failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
