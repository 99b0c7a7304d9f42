//! Reports the state of the process through `pidfile` and the protocol of `sd_notify(3)`.

use std::cell::OnceCell;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use quoris_config::Config;

/// As in Redis, failures are only logged. Dropping it removes the PID file.
pub(super) struct ServiceManager {
    pidfile: Option<PathBuf>,
    /// Whether the PID file was written, once that has been tried.
    owns_pidfile: OnceCell<bool>,
    notify_socket: Option<String>,
}

impl ServiceManager {
    pub(super) fn new(config: &Config) -> Self {
        ServiceManager {
            pidfile: config.pidfile().map(|path| config.dir().join(path)),
            owns_pidfile: OnceCell::new(),
            notify_socket: std::env::var("NOTIFY_SOCKET").ok().filter(|_| config.supervised()),
        }
    }

    /// Call this once a node has its directory and ports, so that an accidental second start leaves
    /// the file alone.
    pub(super) fn write_pidfile(&self) {
        let Some(path) = &self.pidfile else { return };
        let warn = |error: &io::Error| {
            tracing::warn!(path = %path.display(), %error, "failed to write the PID file");
        };
        self.owns_pidfile.get_or_init(|| write_pid(path).inspect_err(warn).is_ok());
    }

    pub(super) fn notify_ready(&self) {
        self.notify("STATUS=Ready to accept connections\nREADY=1\n");
    }

    pub(super) fn notify_stopping(&self) {
        self.notify("STOPPING=1\n");
    }

    fn notify(&self, message: &str) {
        if let Some(socket) = &self.notify_socket
            && let Err(error) = send(socket, message)
        {
            tracing::warn!(socket, %error, "failed to notify systemd");
        }
    }
}

impl Drop for ServiceManager {
    fn drop(&mut self) {
        if let (Some(path), Some(true)) = (&self.pidfile, self.owns_pidfile.get()) {
            // The next start overwrites a leftover file.
            let _ = fs::remove_file(path);
        }
    }
}

fn write_pid(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    // `/dev/null`, for example, must keep its mode and must not be removed.
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    file.write_all(format!("{}\n", std::process::id()).as_bytes())?;
    file.set_permissions(Permissions::from_mode(0o644))
}

fn send(address: &str, message: &str) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = address.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt as _;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return socket.send_to_addr(message.as_bytes(), &address);
    }
    socket.send_to(message.as_bytes(), address)
}
