//! Supervises one `quoris-node` child process of the demo.

use std::{
    fs::{self, File},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep, timeout},
};

use crate::{
    address::Address,
    connect::{Connection, Connector},
    error::{CliError, CliResult},
    terminal::eprint_line,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);
/// A process that fails this soon after starting is not restarted, because it would fail again.
const MIN_UPTIME: Duration = Duration::from_secs(3);
const RESTART_DELAY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The other ports of the first node of a process.
#[derive(Clone, Copy)]
pub struct Ports {
    pub admin: u16,
    pub standalone: u16,
}

/// A child process and the settings needed to restart it.
pub struct Process {
    program: PathBuf,
    /// The addresses of its nodes, on consecutive ports.
    addresses: Vec<Address>,
    ports: Ports,
    binds_all: bool,
    dir: PathBuf,
    child: Option<Child>,
    started_at: Instant,
}

impl Process {
    /// Creates the data directory `parent_dir/name` without starting the process. Its log is
    /// `parent_dir/name.log`.
    pub fn new(
        program: &Path,
        addresses: &[Address],
        ports: Ports,
        binds_all: bool,
        parent_dir: &Path,
        name: &str,
    ) -> CliResult<Self> {
        let dir = parent_dir.join(name);
        fs::create_dir_all(&dir).map_err(|error| {
            CliError::aborted(format!("cannot create {}: {error}", dir.display()))
        })?;
        let (program, addresses) = (program.to_owned(), addresses.to_vec());
        Ok(Self {
            program,
            addresses,
            ports,
            binds_all,
            dir,
            child: None,
            started_at: Instant::now(),
        })
    }

    /// Returns the first node's address, which identifies the process in messages.
    fn address(&self) -> &Address {
        &self.addresses[0]
    }

    fn log_path(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// Starts the process; its output goes to its log.
    pub fn start(&mut self) -> CliResult {
        let path = self.log_path();
        let log = File::options().create(true).append(true).open(&path);
        let logs = log.and_then(|log| Ok((log.try_clone()?, log)));
        let (out, err) = logs.map_err(|error| {
            CliError::aborted(format!("cannot write {}: {error}", path.display()))
        })?;
        let (first, count) = (self.address(), self.addresses.len());
        let host = first.host.as_str();
        let bind: &[&str] = if self.binds_all {
            &["--bind", "0.0.0.0", "--protected-mode", "no", "--cluster-announce-ip", host]
        } else {
            &["--bind", host]
        };
        let child = Command::new(&self.program)
            .args(["--port", &first.port.to_string()])
            .args(bind)
            .args(["--nodes", &count.to_string(), "--admin-port", &self.ports.admin.to_string()])
            .args(["--standalone-port", &self.ports.standalone.to_string()])
            .args(["--cluster-require-join", "yes"])
            .arg("--dir")
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .process_group(0)
            .kill_on_drop(true)
            .spawn();
        let child = child.map_err(|error| {
            CliError::aborted(format!("cannot run {}: {error}", self.program.display()))
        })?;
        self.child = Some(child);
        self.started_at = Instant::now();
        Ok(())
    }

    /// Waits until every node responds to `PING`.
    pub async fn wait_until_ready(&mut self, connector: &Connector) -> CliResult {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        for address in self.addresses.clone() {
            self.wait_for_ping(&address, deadline, connector).await?;
        }
        Ok(())
    }

    async fn wait_for_ping(
        &mut self,
        address: &Address,
        deadline: Instant,
        connector: &Connector,
    ) -> CliResult {
        loop {
            if let Some(child) = &mut self.child
                && let Ok(Some(status)) = child.try_wait()
            {
                let reason = self.last_log_line();
                return Err(CliError::aborted(format!(
                    "the node on {address} exited ({status}): {reason}"
                )));
            }
            let Err(error) = Connection::ping(address, connector).await else { return Ok(()) };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the last line of the log, which usually says why the process exited.
    fn last_log_line(&self) -> String {
        let path = self.log_path();
        let log = fs::read_to_string(&path).unwrap_or_default();
        let line = log.lines().rev().find(|line| !line.trim().is_empty());
        line.map_or_else(|| format!("see {}", path.display()), str::to_owned)
    }

    /// Restarts the process whenever it exits. Returns if it cannot be started or exits
    /// immediately.
    pub async fn keep_alive(&mut self) {
        while let Some(child) = &mut self.child {
            let result = child.wait().await;
            let signal = result.as_ref().ok().and_then(ExitStatusExt::signal);
            let exit_status =
                result.map_or_else(|error| error.to_string(), |status| status.to_string());
            self.child = None;
            if self.started_at.elapsed() < MIN_UPTIME && signal != Some(Signal::KILL.as_raw()) {
                let reason = self.last_log_line();
                eprint_line(format_args!(
                    "{} exited immediately ({exit_status}): {reason}; not restarting it",
                    self.address()
                ));
                return;
            }
            let seconds = RESTART_DELAY.as_secs();
            eprint_line(format_args!(
                "{} exited ({exit_status}); restarting it in {seconds} s",
                self.address()
            ));
            sleep(RESTART_DELAY).await;
            if let Err(failure) = self.start() {
                eprint_line(format_args!("cannot restart {}: {failure}", self.address()));
                return;
            }
            eprint_line(format_args!("{} restarted", self.address()));
        }
    }

    /// Sends `SIGTERM`, and `SIGKILL` if the process is still running after `grace`.
    pub async fn stop(&mut self, grace: Duration) {
        let Some(mut child) = self.child.take() else { return };
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        if let Some(pid) = pid {
            // The process may already have exited.
            let _ = kill_process(pid, Signal::TERM);
        }
        if timeout(grace, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }
}
