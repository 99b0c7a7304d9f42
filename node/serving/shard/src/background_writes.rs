//! The entries by which the leader removes keys without a client's request: active expiry and
//! eviction.

use std::rc::Rc;

use bytes::Bytes;
use quoris_resp::encode_command;

use crate::clients::ClientsLink;
use crate::host::HostLink;
use crate::sequencer::Sequencer;

/// Proposes the writes of background tasks, and decides when they are allowed.
pub(crate) struct BackgroundWrites {
    pub(crate) host: Rc<HostLink>,
    pub(crate) clients: Rc<ClientsLink>,
    pub(crate) sequencer: Rc<Sequencer>,
}

impl BackgroundWrites {
    /// Whether this node is the leader, no script has yielded, and client writes are not paused.
    pub(crate) fn are_allowed(&self) -> bool {
        self.clients.get().knows_locks()
            && !self.clients.get().is_running_script()
            && self.host.get().allows_background_writes()
    }

    /// Removes the keys that transactions across shards have locked.
    pub(crate) fn retain_unlocked(&self, keys: &mut Vec<(u16, Vec<u8>)>) {
        self.clients.get().retain_unlocked(keys);
    }

    pub(crate) fn propose(&self, tag: u64, payload: Bytes) {
        self.sequencer.propose(tag, payload);
    }
}

/// Builds an entry payload from `(database, key)` pairs: `SELECT db` and `command key…` for each
/// run of keys of one database.
pub(crate) fn removal_payload(command: &str, db_keys: &[(u16, Vec<u8>)]) -> Bytes {
    let mut out = Vec::new();
    for keys in db_keys.chunk_by(|a, b| a.0 == b.0) {
        let db = keys[0].0.to_string();
        encode_command(&mut out, [b"SELECT" as &[u8], db.as_bytes()].into_iter());
        let args: Vec<&[u8]> = std::iter::once(command.as_bytes())
            .chain(keys.iter().map(|(_, key)| &key[..]))
            .collect();
        encode_command(&mut out, args.into_iter());
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_database_are_removed_by_one_command() {
        let found = [(0, b"a".to_vec()), (0, b"b".to_vec()), (3, b"c".to_vec())];
        let text = String::from_utf8(removal_payload("quoris.expire", &found).to_vec())
            .expect("the payload is ASCII");
        let expected = "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n\
             *3\r\n$13\r\nquoris.expire\r\n$1\r\na\r\n$1\r\nb\r\n\
             *2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n*2\r\n$13\r\nquoris.expire\r\n$1\r\nc\r\n";
        assert_eq!(text, expected);
    }
}
