//! Runs a subprocess and captures its output.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command};

use crate::{binaries, prerequisite::require, wait};

/// The exit status and output of a finished process.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The command line.
    pub program: String,
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl ProcessOutput {
    /// Asserts that the exit code is 0 and returns stdout.
    pub fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{self:#?}");
        self.stdout
    }
}

/// Runs a program from `PATH` with `input` as its stdin.
pub fn run(program: &str, arguments: &[&str], input: &str) -> ProcessOutput {
    let mut command = Command::new(program);
    command.args(arguments);
    run_command(command, input)
}

/// Sends a signal such as `-TERM`, with the shell's builtin because minimal systems have no `kill`.
pub fn kill(signal: &str, pid: &str) -> bool {
    let status = Command::new("sh").args(["-c", "kill $0 $1", signal, pid]).status();
    status.expect("failed to run sh").success()
}

/// Runs `cluster-cli`.
pub fn cli(arguments: &[&str]) -> ProcessOutput {
    let mut command = Command::new(binaries::cli());
    command.args(arguments);
    run_command(command, "")
}

/// Runs `command` with `input` as its stdin. Panics if it does not exit in time.
pub fn run_command(command: Command, input: &str) -> ProcessOutput {
    Process::spawn(command, input).finish()
}

/// A running process whose output is captured. Dropping it kills the process with SIGKILL.
#[derive(Debug)]
pub struct Process {
    program: String,
    child: Child,
    stdout: File,
    stderr: File,
}

impl Process {
    /// Starts `command` with `input` as its stdin.
    pub fn spawn(mut command: Command, input: &str) -> Process {
        let program = format!("{command:?}");
        let (stdin, stdout, stderr) = (file_with(input), file_with(""), file_with(""));
        let clone_handle = |file: &File| file.try_clone().expect("failed to clone the file handle");
        command.stdin(stdin).stdout(clone_handle(&stdout)).stderr(clone_handle(&stderr));
        let result = command.spawn();
        if let Some(name @ ("redis-cli" | "redis-benchmark")) = command.get_program().to_str() {
            require(result.is_ok(), name, "micromamba");
        }
        let child = result.unwrap_or_else(|error| panic!("{program}: {error}"));
        Process { program, child, stdout, stderr }
    }

    /// Sends a signal, such as `-INT`.
    pub fn signal(&self, name: &str) {
        kill(name, &self.child.id().to_string());
    }

    /// Returns the stdout and then the stderr so far.
    pub fn output(&self) -> String {
        read_all(&self.stdout) + &read_all(&self.stderr)
    }

    /// Waits until the process exits. Panics on timeout.
    pub fn finish(&mut self) -> ProcessOutput {
        wait::try_until(|| self.try_finish())
            .unwrap_or_else(|| panic!("{} did not exit:\n{}", self.program, self.output()))
    }

    /// Returns the output if the process has exited.
    pub fn try_finish(&mut self) -> Option<ProcessOutput> {
        let status = self.child.try_wait().expect("failed to poll the child process")?;
        Some(ProcessOutput {
            program: self.program.clone(),
            code: status.code(),
            signal: status.signal(),
            stdout: read_all(&self.stdout),
            stderr: read_all(&self.stderr),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn file_with(text: &str) -> File {
    let mut file = tempfile::tempfile().expect("failed to create a temporary file");
    file.write_all(text.as_bytes()).expect("failed to write the temporary file");
    file.rewind().expect("failed to rewind the file");
    file
}

/// Keeps the offset of the file, which a running process shares.
fn read_all(file: &File) -> String {
    let mut bytes = vec![0; file.metadata().expect("the file is open").len() as usize];
    file.read_exact_at(&mut bytes, 0).expect("failed to read the file");
    String::from_utf8_lossy(&bytes).into_owned()
}
