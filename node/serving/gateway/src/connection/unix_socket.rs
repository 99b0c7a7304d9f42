//! The listener of `unixsocket`. Its clients count as local ones, with the address `127.0.0.1:0`.

use std::fs::{self, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use tokio::net::{UnixListener, UnixStream};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::accept::{ACCEPT_RETRY_DELAY, serve_local};
use crate::gateway::Gateway;
use crate::net::socket::ListenerKind;

/// A bound socket. Dropping it removes the file.
pub struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Binds `path`, replacing a socket that a crash has left there.
    ///
    /// # Errors
    /// Fails if another process listens there, or if the file cannot be created.
    pub async fn bind(path: &Path, mode: Option<u32>) -> io::Result<Self> {
        if fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket())
            && let Err(error) = UnixStream::connect(path).await
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            fs::remove_file(path)?;
        }
        let socket = UnixSocket { listener: UnixListener::bind(path)?, path: path.to_owned() };
        if let Some(mode) = mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        Ok(socket)
    }

    /// Accepts connections until dropped.
    pub async fn run(self, gateway: Rc<Gateway>) {
        let kind = match gateway.ports.get().main_standalone() {
            0 => ListenerKind::Cluster,
            _ => ListenerKind::Standalone,
        };
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let (peer, descriptor) =
                        (SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), stream.as_raw_fd());
                    serve_local(&gateway, stream, peer, descriptor, kind);
                    // Let a rejected or evicted connection release its descriptor.
                    yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(path = %self.path.display(), %error, "failed to accept a client connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // After a failure, the next start replaces the file.
        let _ = fs::remove_file(&self.path);
    }
}
