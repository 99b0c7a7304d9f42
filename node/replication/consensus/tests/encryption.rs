//! Cluster bus TLS: eavesdropping, unauthenticated peers and rolling changes of the mode.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use quoris_bus::{Encryption, Secret};
use quoris_env::{Tcp, Transport};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use crate::common::cluster::Cluster;
use crate::common::{CLUSTER, ClusterSetup, NodeConfig, RecordingMachine, run};

const PAYLOAD: &str = "this payload must not be readable on the wire";

/// A TCP transport that records all bytes sent.
#[derive(Clone, Default)]
struct TappedTransport(Arc<Mutex<Vec<u8>>>);

struct TappedStream(TcpStream, TappedTransport);

impl TappedTransport {
    fn contains(&self, text: &str) -> bool {
        let bytes = self.0.lock().unwrap();
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    }
}

impl Transport for TappedTransport {
    type Stream = TappedStream;
    type Listener = (TcpListener, TappedTransport);

    async fn connect(&self, address: &str) -> io::Result<TappedStream> {
        Ok(TappedStream(Tcp.connect(address).await?, self.clone()))
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<(TcpListener, TappedTransport)> {
        Ok((Tcp.bind(address).await?, self.clone()))
    }

    async fn accept(listener: &mut Self::Listener) -> io::Result<(TappedStream, SocketAddr)> {
        let (stream, from) = Tcp::accept(&mut listener.0).await?;
        Ok((TappedStream(stream, listener.1.clone()), from))
    }
}

impl AsyncRead for TappedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for TappedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.0.lock().unwrap().extend_from_slice(bytes);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Replaces a node by one whose connections are tapped.
async fn restart_tapped(cluster: &mut Cluster, id: u64) -> TappedTransport {
    let tapped = TappedTransport::default();
    cluster.power_fail(id).await;
    let listener = tapped.bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    cluster.address_book.0.lock().unwrap().insert(id, listener.0.local_addr().unwrap());
    let node = cluster.configs[&id]
        .start_with_transport(&tapped, listener, RecordingMachine::default())
        .await;
    cluster.nodes.insert(id, node);
    tapped
}

#[test]
fn entries_are_readable_on_the_wire_only_without_tls() {
    for encryption in [Encryption::Off, Encryption::On, Encryption::Required] {
        run(async move {
            let mut cluster =
                Cluster::start(3, ClusterSetup { encryption, ..ClusterSetup::default() }).await;
            let mut taps = Vec::new();
            for id in 1..=3 {
                taps.push(restart_tapped(&mut cluster, id).await);
            }
            cluster.write(PAYLOAD).await;
            cluster.wait_for_agreement(1).await;
            let was_readable = taps.iter().any(|tap| tap.contains(PAYLOAD));
            assert_eq!(was_readable, encryption == Encryption::Off, "{encryption:?}");
        });
    }
}

#[test]
fn encryption_mode_can_be_changed_node_by_node() {
    run(async {
        let cluster = Cluster::start(3, ClusterSetup::default()).await;
        let steps = [Encryption::On, Encryption::Required, Encryption::On, Encryption::Off];
        let mut count = 0;
        for encryption in steps {
            for node in cluster.nodes.values() {
                node.peers.tls().set_encryption(encryption);
                cluster.write(format!("{encryption:?} on {}", node.id)).await;
                count += 1;
                cluster.wait_for_agreement(count).await;
            }
        }
    });
}

#[test]
fn peer_without_the_secret_fails_the_handshake() {
    run(async {
        let setup = ClusterSetup { encryption: Encryption::Required, ..ClusterSetup::default() };
        let cluster = Cluster::start(3, setup.clone()).await;
        for secret in [Secret::new("wrong-horse"), None] {
            let outsider = NodeConfig::new(
                9,
                &cluster.address_book,
                &ClusterSetup { secret, ..setup.clone() },
            );
            outsider.env().peers.ping(9, 1, CLUSTER).await.unwrap_err();
        }
        let address = cluster.address_book.0.lock().unwrap()[&1];
        // Both an HTTP/2 preface and a bogus TLS record are rejected.
        for bytes in [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0x16; 100]] {
            let mut outsider = TcpStream::connect(address).await.unwrap();
            outsider.write_all(bytes).await.unwrap();
            let mut reply = Vec::new();
            // The connection may be reset during the read.
            let _ = outsider.read_to_end(&mut reply).await;
            assert!(reply.len() < 20, "an alert at most: {reply:?}");
        }
        cluster.nodes[&1].peers.ping(1, 2, CLUSTER).await.unwrap();
        cluster.write("they go on").await;
    });
}
