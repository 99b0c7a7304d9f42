//! One cluster secret, its TLS keys, and the connections that were authenticated with it.
//!
//! A node accepts several secrets during a rotation, but a connection uses only one: in its TLS
//! handshake and in all of its calls. A peer that knows only the old secret therefore never
//! receives the new one, and retiring a secret closes exactly the connections that depend on it.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::keys::BusKeys;
use super::stream::CloseSignal;
use crate::secret::Secret;

pub(crate) struct Credential {
    pub(crate) secret: Secret,
    pub(super) keys: BusKeys,
    /// `None` once the secret is retired.
    connections: Mutex<Option<Vec<Weak<CloseSignal>>>>,
}

impl Credential {
    pub(super) fn new(secret: &Secret) -> Arc<Self> {
        Arc::new(Self {
            secret: secret.clone(),
            keys: BusKeys::from_secret(secret),
            connections: Mutex::new(Some(Vec::new())),
        })
    }

    /// Closes `connection` when the secret is retired, or now if it already is.
    pub(crate) fn register(&self, connection: &Arc<CloseSignal>) {
        match &mut *self.connections() {
            Some(connections) => connection.add_to(connections),
            None => connection.close(),
        }
    }

    pub(super) fn retire(&self) {
        let connections = self.connections().take().unwrap_or_default();
        connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close());
    }

    fn connections(&self) -> MutexGuard<'_, Option<Vec<Weak<CloseSignal>>>> {
        self.connections.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;
    use crate::tls::{BusStream, BusTls, Encryption};
    use quoris_env::Offload;

    fn secrets(texts: &[&str]) -> Vec<Secret> {
        texts.iter().map(|text| Secret::new(*text).unwrap()).collect()
    }

    fn node(texts: &[&str]) -> BusTls {
        BusTls::new(&secrets(texts), Encryption::On, Offload::Inline)
    }

    /// Returns the client's and the server's end, or `None` if the handshake fails.
    async fn connect(client: &BusTls, server: &BusTls) -> Option<[BusStream<DuplexStream>; 2]> {
        let (outgoing, incoming) = duplex(4096);
        let credential = client.presented();
        let (outgoing, incoming) = tokio::join!(
            client.connect(outgoing, "server", credential.as_deref()),
            server.accept(incoming, [127, 0, 0, 1].into(), Arc::default()),
        );
        Some([outgoing.ok()?, incoming?])
    }

    async fn is_open([from, to]: &mut [BusStream<DuplexStream>; 2]) -> bool {
        from.write_u8(1).await.unwrap();
        from.flush().await.unwrap();
        to.read_u8().await.is_ok()
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn the_server_must_accept_the_secret_that_the_client_presents() {
        let table: [(&[&str], &[&str], bool); 5] = [
            (&["old"], &["new", "old"], true),
            (&["new", "old"], &["old", "new"], true),
            (&["old", "new"], &["new"], false),
            (&["new", "old"], &["old"], false),
            (&["old"], &[], false),
        ];
        for (client, server, is_accepted) in table {
            let connection = connect(&node(client), &node(server)).await;
            assert_eq!(connection.is_some(), is_accepted, "{client:?} {server:?}");
        }
    }

    #[tokio::test(unhandled_panic = "shutdown_runtime")]
    async fn retiring_a_secret_closes_only_its_connections() {
        let (member, old, new) = (node(&["old", "new"]), node(&["old"]), node(&["new"]));
        let mut from_old = connect(&old, &member).await.unwrap();
        let mut from_new = connect(&new, &member).await.unwrap();
        let mut to_old = connect(&member, &old).await.unwrap();
        to_old.reverse();

        member.set_secrets(&secrets(&["new", "old"]));
        assert!(is_open(&mut from_old).await && is_open(&mut to_old).await);

        member.set_secrets(&secrets(&["new"]));
        assert!(!is_open(&mut from_old).await && !is_open(&mut to_old).await);
        assert!(is_open(&mut from_new).await);
    }
}
