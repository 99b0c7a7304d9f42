//! Runs a real Redis or Valkey server on a private Unix socket.

use std::io::{BufRead as _, BufReader};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use quoris_client::{BlockingConnection, NO_LIMIT};
use quoris_resp::encode_command;
pub use quoris_tests::prerequisite::Product;

use super::reply::{Reply, quote};

/// A running server with its own directory. Dropping it kills the server.
pub struct Server {
    process: Child,
    /// Kept open, because the server writes its log there.
    _log: BufReader<ChildStdout>,
    dir: PathBuf,
    connection: BlockingConnection<UnixStream>,
}

impl Server {
    /// Starts a server, loading `file` as its RDB file if given.
    pub fn start(product: Product, settings: &[&str], file: Option<&[u8]>) -> Server {
        Server::start_with(product, settings, file, &[])
    }

    /// Like [`Server::start`], with additional environment variables.
    pub fn start_with(
        product: Product,
        settings: &[&str],
        file: Option<&[u8]>,
        environment: &[(&str, PathBuf)],
    ) -> Server {
        let dir = create_temp_dir();
        if let Some(file) = file {
            std::fs::write(dir.join("dump.rdb"), file).expect("failed to write the RDB file");
        }
        let mut process = Command::new(product.program())
            .args(["--port", "0", "--unixsocket", "server.sock", "--save", "", "--daemonize", "no"])
            .args(settings)
            // SORT ALPHA follows the locale.
            .env("LC_ALL", "C")
            .envs(environment.iter().cloned())
            .current_dir(&dir)
            .stdout(Stdio::piped())
            .spawn()
            .expect("failed to start the server");
        let mut log = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let mut output = String::new();
        // The first letter is omitted so that either capitalization matches.
        while !output.contains("eady to accept connections") {
            let read = log.read_line(&mut output).expect("the server's log is readable");
            assert!(read > 0, "{product:?} ended before it was ready: {output}");
        }
        let stream =
            UnixStream::connect(dir.join("server.sock")).expect("the server accepts connections");
        let connection = BlockingConnection::new(stream, NO_LIMIT);
        Server { process, _log: log, dir, connection }
    }

    /// Sends one command and returns its reply.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Reply {
        self.pipeline(&[args]).pop().expect("one reply for each command")
    }

    /// Sends an inline command, which may contain quotes and escapes, and returns its reply.
    pub fn inline(&mut self, line: &str) -> Reply {
        self.connection
            .send_raw(format!("{line}\r\n").as_bytes())
            .expect("failed to send the command");
        let reply = self.connection.receive_raw();
        Reply::decode(reply.unwrap_or_else(|error| panic!("{line}: {error}"))).0
    }

    /// Pipelines several commands and returns their replies.
    pub fn pipeline<W: AsRef<[u8]>>(&mut self, commands: &[impl AsRef<[W]>]) -> Vec<Reply> {
        let mut request = Vec::new();
        for args in commands {
            encode_command(&mut request, args.as_ref().iter().map(AsRef::as_ref));
        }
        self.connection.send_raw(&request).expect("failed to send the commands");
        let receive = |_| match self.connection.receive_raw() {
            Ok(bytes) => Reply::decode(bytes).0,
            Err(error) => panic!("{error}: {}", format_commands(commands)),
        };
        commands.iter().map(receive).collect()
    }

    /// Replaces the RDB file, which `DEBUG RELOAD NOSAVE` loads.
    pub fn write_rdb_file(&self, file: &[u8]) {
        std::fs::write(self.dir.join("dump.rdb"), file).expect("failed to write the RDB file");
    }

    /// Runs `SAVE` and returns the RDB file.
    pub fn save(&mut self) -> Vec<u8> {
        assert_eq!(self.call(&["SAVE"]), Reply::Simple("OK".into()));
        std::fs::read(self.dir.join("dump.rdb")).expect("failed to read the RDB file")
    }
}

/// Formats the commands for the failure message when the server closes the connection.
fn format_commands<W: AsRef<[u8]>>(commands: &[impl AsRef<[W]>]) -> String {
    let line =
        |args: &[W]| args.iter().map(|arg| quote(arg.as_ref())).collect::<Vec<String>>().join(" ");
    commands.iter().map(|args| line(args.as_ref())).collect::<Vec<String>>().join("\n")
}

/// Creates a temporary directory with a unique name.
pub(super) fn create_temp_dir() -> PathBuf {
    use std::sync::atomic::{AtomicUsize, Ordering};
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    let number = STARTED.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("oracle-{}-{number}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("failed to create a temporary directory");
    dir
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().expect("failed to kill the server");
        self.process.wait().expect("failed to wait for the server");
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
