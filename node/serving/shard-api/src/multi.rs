//! The commands that a client has queued since `MULTI`, and the conditions of `EXEC`.

use quoris_engine::{Args, PreparedKey};
use quoris_resp::{Span, encode_command};
use quoris_types::size_class;

use crate::{ItemKind, Request, parse_spans};

/// The commands between `MULTI` and `EXEC`.
#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an independent property of the commands"
)]
pub struct Transaction {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    queued: Vec<QueuedCommand>,
    /// The database chosen by a queued `SELECT`, which applies to the commands after it.
    pub selected_db: Option<u16>,
    /// `CLIENT PAUSE WRITE` applies to at least one command.
    pub pauses_as_write: bool,
    /// At least one write has the `denyoom` flag.
    pub is_denyoom: bool,
    /// At least one write can allocate much more than the size of its request.
    pub needs_budget: bool,
    /// A queued command uses the Lua interpreter.
    pub has_scripts: bool,
    /// See [`CommandInfo::is_leader_only_read`](crate::CommandInfo::is_leader_only_read).
    pub has_leader_only_read: bool,
    is_aborted: bool,
    writes: bool,
    reads: bool,
    has_node_command: bool,
}

struct QueuedCommand {
    command_index: u16,
    db: u16,
    kind: ItemKind,
    prepared: Option<PreparedKey>,
    /// Where the command starts in the transaction's `bytes` and `spans`.
    start: usize,
    first_span: usize,
}

impl Transaction {
    pub fn push(&mut self, request: &Request<'_>, kind: ItemKind) {
        let (start, first_span) = (self.bytes.len(), self.spans.len());
        if let Some((bytes, spans)) = request.encoded {
            self.bytes.extend_from_slice(bytes);
            self.spans.extend_from_slice(spans);
        } else {
            encode_command(&mut self.bytes, request.args.from(0));
            self.spans.extend(parse_spans(&self.bytes[start..]));
        }
        let Request { command_index, db, prepared, .. } = *request;
        self.queued.push(QueuedCommand { command_index, db, kind, prepared, start, first_span });
        self.writes |= kind == ItemKind::Write;
        self.reads |= kind == ItemKind::Read;
        self.has_node_command |= kind == ItemKind::Node;
    }

    /// Records that a command was rejected, so that `EXEC` fails with `EXECABORT`.
    pub fn mark_aborted(&mut self) {
        self.is_aborted = true;
    }

    pub fn is_aborted(&self) -> bool {
        self.is_aborted
    }

    /// Whether any command writes.
    pub fn writes(&self) -> bool {
        self.writes
    }

    /// Whether any command reads or writes the keyspace.
    pub fn needs_data(&self) -> bool {
        self.writes || self.reads
    }

    /// Whether it contains a node command, which may change the client's state.
    pub fn has_node_command(&self) -> bool {
        self.has_node_command
    }

    pub fn len(&self) -> usize {
        self.queued.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Returns the memory used by the queued commands.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
            + self.spans.len() * size_of::<Span>()
            + self.queued.len() * size_of::<QueuedCommand>()
    }

    /// Like [`Transaction::bytes`], including unused capacity.
    pub fn allocated_bytes(&self) -> usize {
        size_class(self.bytes.capacity())
            + self.spans.capacity() * size_of::<Span>()
            + self.queued.capacity() * size_of::<QueuedCommand>()
    }

    /// The commands in the order in which they were queued.
    pub fn requests(&self) -> impl Iterator<Item = (ItemKind, Request<'_>)> {
        self.queued.iter().enumerate().map(|(index, queued)| {
            let next = self.queued.get(index + 1);
            let end = next.map_or(self.bytes.len(), |next| next.start);
            let last_span = next.map_or(self.spans.len(), |next| next.first_span);
            let bytes = &self.bytes[queued.start..end];
            let spans = &self.spans[queued.first_span..last_span];
            let request = Request {
                args: Args::new(bytes, spans).with_prepared_key(queued.prepared),
                encoded: Some((bytes, spans)),
                command_index: queued.command_index,
                db: queued.db,
                prepared: queued.prepared,
            };
            (queued.kind, request)
        })
    }
}

/// A condition on a key, which must hold for a transaction to run.
#[derive(Debug)]
pub struct Condition {
    pub db: u16,
    pub key: Vec<u8>,
    pub predicate: Predicate,
}

#[derive(Debug)]
pub enum Predicate {
    /// The key holds this string.
    Equal(Vec<u8>),
    /// The key is missing or holds another string.
    Different(Vec<u8>),
    Missing,
    Present,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(transaction: &mut Transaction, line: &str, kind: ItemKind) {
        let (mut spans, mut buffer) = (Vec::new(), Vec::new());
        quoris_resp::split_words(line.as_bytes(), &mut spans, &mut buffer)
            .expect("the line splits into arguments");
        let args = Args::new(&buffer, &spans);
        let request = Request { args, encoded: None, command_index: 0, db: 0, prepared: None };
        transaction.push(&request, kind);
    }

    #[test]
    fn queued_commands_round_trip() {
        let mut transaction = Transaction::default();
        push(&mut transaction, "SET a 1", ItemKind::Write);
        push(&mut transaction, "GET a", ItemKind::Read);
        push(&mut transaction, "GET other", ItemKind::Read);
        assert!(transaction.writes());
        let line = |(_, request): (ItemKind, Request<'_>)| {
            let args: Vec<_> = request.args.from(0).map(String::from_utf8_lossy).collect();
            args.join(" ")
        };
        let lines: Vec<_> = transaction.requests().map(line).collect();
        assert_eq!(lines, ["SET a 1", "GET a", "GET other"]);
    }
}
