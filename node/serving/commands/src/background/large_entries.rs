//! Frees memory for the large entries that a follower receives.
//!
//! The leader admits an entry by the data of its followers, and does not know their clients' buffers.

use std::rc::Rc;

use crate::server::Server;

/// A smaller entry fits into the reserve of the process.
const ENTRY_BYTES_MIN: u64 = 2 << 20;

/// Runs until dropped.
pub(crate) async fn make_room(server: Rc<Server>) {
    let mut incoming = server.shard.group().watch_incoming_entry();
    while incoming.changed().await.is_ok() {
        if server.shard.group().incoming_bytes() >= ENTRY_BYTES_MIN {
            // The headroom already excludes the copies of the entry.
            server.gateway.clients.make_room(1, None);
        }
    }
}
