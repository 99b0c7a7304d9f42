//! The first bytes of a shared connection, which follow the TLS handshake and precede HTTP/2.
//!
//! | Bytes | Contents |
//! |---|---|
//! | 4 | `QMX1` |
//! | 1 | The traffic class |
//! | 8 | The node that listens at the dialed address, big-endian |
//! | 32 | The SHA-256 digest of the cluster secret |
//!
//! The server replies with one byte, or closes the connection.

use std::io;

use quoris_types::RaftId;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::SHARED_CLASSES;
use crate::tls::Stream;
use crate::{Secret, TrafficClass};

const MAGIC: [u8; 4] = *b"QMX1";
/// An HTTP/2 server would start with the high byte of the length of its settings, which is zero.
const ACCEPTED: u8 = b'+';

/// A request to share a connection.
pub(crate) struct Preface {
    pub(crate) class: TrafficClass,
    target: RaftId,
    secret_digest: [u8; 32],
}

impl Preface {
    /// Differs from the first byte of both TLS and HTTP/2.
    pub(crate) const FIRST_BYTE: u8 = MAGIC[0];

    pub(crate) fn new(class: TrafficClass, target: RaftId, secret: &Secret) -> Self {
        Self { class, target, secret_digest: Sha256::digest(secret.reveal()).into() }
    }

    /// Sends the preface, and returns whether the server has accepted it.
    pub(crate) async fn send(&self, stream: &mut impl Stream) -> bool {
        let Self { class, target, secret_digest } = self;
        let bytes = [&MAGIC[..], &[*class as u8], &target.to_be_bytes(), secret_digest].concat();
        let exchange = async {
            stream.write_all(&bytes).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        exchange.await.is_ok_and(|reply| reply == ACCEPTED)
    }

    /// # Errors
    /// Returns an error if the stream ends or does not start with a preface for a shared class.
    pub(crate) async fn read(stream: &mut impl Stream) -> io::Result<Self> {
        let (mut magic, mut secret_digest) = ([0; 4], [0; 32]);
        stream.read_exact(&mut magic).await?;
        let number = stream.read_u8().await?;
        let class =
            SHARED_CLASSES.map(|(class, _)| class).into_iter().find(|it| *it as u8 == number);
        let class = class.filter(|_| magic == MAGIC).ok_or(io::ErrorKind::InvalidData)?;
        let target = stream.read_u64().await?;
        stream.read_exact(&mut secret_digest).await?;
        Ok(Self { class, target, secret_digest })
    }

    /// Whether the preface is meant for `node` and was made with `secret`.
    pub(crate) fn matches(&self, node: RaftId, secret: &Secret) -> bool {
        let expected = Self::new(self.class, node, secret);
        self.target == node && bool::from(self.secret_digest.ct_eq(&expected.secret_digest))
    }

    pub(super) async fn accept(stream: &mut impl Stream) -> io::Result<()> {
        stream.write_u8(ACCEPTED).await?;
        stream.flush().await
    }
}
