//! The per-connection state of a Redis replica.

use quoris_engine::Args;
use quoris_resp::parse_i64;

/// The stream is buffered in chunks of this size, because one buffer would double as it grows.
const CHUNK_BYTES: usize = 64 << 10;

/// A connection that is a Redis replica, or has started the handshake.
#[derive(Debug, Default)]
pub struct ReplicaLink {
    /// `REPLCONF listening-port`; 0 if not sent.
    pub port: u16,
    /// `REPLCONF ip-address`, which overrides the peer address.
    pub address: Option<String>,
    /// `REPLCONF rdb-only`: it wants only the RDB file.
    pub rdb_only: bool,
    /// It used `PSYNC` instead of `SYNC`, and so sends an acknowledgment every second.
    pub uses_psync: bool,
    /// The stream offset in its last `REPLCONF ACK`.
    pub acked_offset: u64,
    /// Time of that acknowledgment, in milliseconds since the Unix epoch.
    pub last_ack_ms: u64,
    pub state: ReplicaState,
}

#[derive(Debug)]
pub enum ReplicaState {
    /// It is receiving the snapshot. The stream is buffered until that is complete.
    FullSync { buffered: Vec<Vec<u8>> },
    /// It receives the stream directly.
    Online,
}

impl Default for ReplicaState {
    fn default() -> Self {
        ReplicaState::FullSync { buffered: Vec::new() }
    }
}

impl ReplicaLink {
    /// Returns the state's name in `INFO replication`.
    pub fn state_name(&self) -> &'static str {
        if matches!(self.state, ReplicaState::Online) { "online" } else { "send_bulk" }
    }

    /// Whether the replica is online and must send acknowledgments.
    pub fn expects_acks(&self) -> bool {
        self.uses_psync && matches!(self.state, ReplicaState::Online)
    }

    /// Buffers stream bytes during a full resync and returns the buffer's size. Returns 0 if the
    /// replica is online.
    pub fn buffer_if_syncing(&mut self, mut bytes: &[u8]) -> usize {
        let ReplicaState::FullSync { buffered } = &mut self.state else { return 0 };
        while !bytes.is_empty() {
            let unfilled = buffered.pop_if(|chunk| chunk.len() < CHUNK_BYTES);
            let mut chunk = unfilled.unwrap_or_else(|| Vec::with_capacity(CHUNK_BYTES));
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - chunk.len()));
            chunk.extend_from_slice(head);
            buffered.push(chunk);
            bytes = rest;
        }
        buffered.split_last().map_or(0, |(last, full)| full.len() * CHUNK_BYTES + last.len())
    }

    /// Bytes allocated for the stream that is buffered during a full resync.
    pub(crate) fn buffer_capacity(&self) -> usize {
        let ReplicaState::FullSync { buffered } = &self.state else { return 0 };
        buffered.len() * CHUNK_BYTES
    }

    /// Frees that buffer. The connection must be closed afterwards.
    pub(crate) fn discard_buffer(&mut self) {
        if let ReplicaState::FullSync { buffered } = &mut self.state {
            *buffered = Vec::new();
        }
    }

    /// Applies `REPLCONF` options. Others, such as capabilities, are ignored.
    pub fn configure(&mut self, args: &Args<'_>) {
        for index in (1..args.len() - 1).step_by(2) {
            let (option, value) = (args[index].to_ascii_lowercase(), &args[index + 1]);
            match option.as_slice() {
                b"listening-port" => {
                    let port = parse_i64(value).and_then(|port| u16::try_from(port).ok());
                    self.port = port.unwrap_or(0);
                }
                b"ip-address" => {
                    self.address = Some(quoris_resp::excerpt(value).into_owned());
                }
                b"rdb-only" => self.rdb_only = value == b"1",
                _ => {}
            }
        }
    }
}
