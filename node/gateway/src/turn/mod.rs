//! The writes of all connections of one turn of the loop, which become one entry of the log.
//!
//! ```text
//! payload   SET a 1 | INCR b | SELECT 3 | SET c 2          what goes into the log
//! riders    GET a                                          reads that follow a write of their
//!                                                          own connection; not replicated
//! items     SET a 1   GET a   INCR b   SET c 2             in the order in which they run
//! shares    └ session 7 ────┘ └ session 9 ───┘             whose replies they are
//! ```
//!
//! A transaction joins as a whole: an item for EXEC, and behind it the items that it counts. In
//! the payload its writes stand between `MULTI` and `EXEC`, for whoever reads the log.
//!
//! The places of all arguments are kept, so that applying the entry here does not parse it again.

mod pending;

use std::rc::Rc;

use bytes::Bytes;
use quoris_config::REQUEST_BYTES_MAX;
use quoris_consensus::ENTRY_BYTES_MAX;
use quoris_engine::{Args, CommandError, Prepared};
use quoris_resp::{Limits, Parsed, RequestParser, Span, Writer, encode_command};
use tokio::time::Instant;

pub(crate) use self::pending::{Failure, Pending};
use crate::observe::traces::Times;
use crate::session::Session;
use crate::transactions::Transaction;
use crate::users::RIGHTS_OF_SCRIPTS;

/// A batch that reaches this size is proposed although another is under way.
pub(crate) const LARGE: usize = 1 << 20;

/// No command joins a batch of this size. A single command may be larger.
const FULL: usize = 16 << 20;

// Behind a batch that is not full yet, the largest request still fits into an entry, and places in it
// into 32 bits.
const _: () = assert!(REQUEST_BYTES_MAX == ENTRY_BYTES_MAX - 2 * FULL);

/// What an item of a batch is, and where its bytes lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A command that writes; in the payload.
    Write,
    /// The same, for a client that waits; see [`crate::blocking`].
    Attempt,
    /// A command that only reads; in the riders.
    Read,
    /// The same, for a client that waits.
    Look,
    /// A command that the node runs itself; in the riders. Only inside a transaction.
    Node,
    /// A reply that has been decided already, and waits for those before it; in the riders.
    Said,
    /// EXEC: the head of the reply to so many items that follow; in the riders.
    Exec(u32),
}

impl Kind {
    /// Whether it is in the payload.
    #[inline]
    pub(crate) fn is_logged(self) -> bool {
        matches!(self, Kind::Write | Kind::Attempt)
    }
}

/// A command of a batch.
pub(crate) struct Item {
    /// Its number in the registry.
    pub(crate) number: u16,
    /// The selected database.
    pub(crate) db: u16,
    pub(crate) kind: Kind,
    pub(crate) prepared: Option<Prepared>,
    start: u32,
    first_span: u32,
    span_count: u32,
}

/// The items of one connection.
pub(crate) struct Share {
    pub(crate) session: Rc<Session>,
    /// Behind its last item.
    pub(crate) end: u32,
}

/// A request on its way into a batch.
pub(crate) struct Request<'a> {
    /// The words.
    pub(crate) args: Args<'a>,
    /// The request as it was received; `None` if it was typed inline.
    pub(crate) encoded: Option<(&'a [u8], &'a [Span])>,
    pub(crate) number: u16,
    pub(crate) db: u16,
    pub(crate) prepared: Option<Prepared>,
}

/// Writes that are proposed together, and the reads between them.
#[derive(Default)]
pub(crate) struct Batch {
    payload: Vec<u8>,
    riders: Vec<u8>,
    spans: Vec<Span>,
    pub(crate) items: Vec<Item>,
    pub(crate) shares: Vec<Share>,
    /// When it began and was proposed, if somebody wants to know.
    pub(crate) times: Option<Times>,
    /// The end of the turn in which its first command was received.
    pub(crate) received: Option<Instant>,
    /// The payload once it has been proposed.
    proposed: Bytes,
    /// The database that the payload has selected so far.
    db: u16,
    /// The sum of the upper estimates of what its writes allocate, in bytes.
    pub(crate) reserved: u64,
    /// The argument of its last `quoris.budget`.
    pub(crate) budget: Option<u64>,
    /// Internal commands of the payload, each with the index of the item that it precedes.
    pub(crate) internal: Vec<(u32, Item)>,
    /// The last of them, unless that may do everything.
    caller: Vec<u8>,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether it has no room for another command.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.payload.len() + self.riders.len() > FULL
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload.len()
    }

    /// Whether scripts run for a user with limits.
    pub(crate) fn acts_for_somebody(&self) -> bool {
        !self.caller.is_empty()
    }

    /// Scripts that join from here on run for somebody: `caller` is the command that says so, which has
    /// this number, or none for whoever may do everything.
    pub(crate) fn act_for(&mut self, caller: Option<&[u8]>, number: u16) {
        if self.caller == caller.unwrap_or_default() {
            return;
        }
        self.caller = caller.unwrap_or_default().to_vec();
        self.add_internal(number, |payload| match caller {
            Some(caller) => payload.extend_from_slice(caller),
            None => encode_command(payload, std::iter::once(RIGHTS_OF_SCRIPTS)),
        });
    }

    /// Adds an internal command, which has this number in the registry and whose reply is dropped.
    pub(crate) fn add_internal(&mut self, number: u16, encode: impl FnOnce(&mut Vec<u8>)) {
        let (start, first_span) = (self.payload.len(), self.spans.len());
        encode(&mut self.payload);
        self.spans.extend(spans_of(&self.payload[start..]));
        self.push(Kind::Write, (number, 0), None, (start, first_span));
        let item = self.items.pop().expect("it was just pushed");
        self.internal.push((self.items.len() as u32, item));
    }

    /// Adds a command that writes.
    pub(crate) fn write(&mut self, session: &Rc<Session>, request: &Request<'_>) {
        self.add(request, Kind::Write);
        self.share(session);
    }

    /// Adds an attempt to serve a session that waits.
    pub(crate) fn attempt(&mut self, session: &Rc<Session>, request: &Request<'_>) {
        self.add(request, Kind::Attempt);
        self.share(session);
    }

    /// Adds a read for a session that waits, behind what may serve it.
    pub(crate) fn look(&mut self, session: &Rc<Session>, request: &Request<'_>) {
        self.add(request, Kind::Look);
        self.share(session);
    }

    /// Adds a read that follows a write of its own connection.
    pub(crate) fn ride(&mut self, session: &Rc<Session>, request: &Request<'_>) {
        self.add(request, Kind::Read);
        self.share(session);
    }

    /// Adds a reply that follows a write of its own connection. It goes out whatever becomes of
    /// the batch.
    pub(crate) fn say(&mut self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        self.say_in_turn(session, write);
        self.share(session);
    }

    fn say_in_turn(&mut self, session: &Session, write: impl FnOnce(&mut Writer<'_>)) {
        let start = self.riders.len();
        write(&mut Writer::new(&mut self.riders, session.protocol.get()));
        let len = (self.riders.len() - start) as u32;
        self.spans.push(Span { start: 0, len });
        self.push(Kind::Said, (0, 0), None, (start, self.spans.len() - 1));
    }

    /// Adds a whole transaction. `exec` is the number of EXEC in the registry, and `name` what the
    /// client has called it. A command that is `refused` is answered with that.
    pub(crate) fn exec(
        &mut self,
        session: &Rc<Session>,
        transaction: &Transaction,
        (exec, name): (u16, &[u8]),
        refused: impl Fn(&Request<'_>) -> Option<CommandError>,
    ) {
        let (start, first_span) = (self.riders.len(), self.spans.len());
        self.riders.extend_from_slice(name);
        self.spans.push(Span { start: 0, len: name.len() as u32 });
        let head = (exec, session.db.get());
        self.push(Kind::Exec(transaction.len() as u32), head, None, (start, first_span));
        if transaction.writes() {
            encode_command(&mut self.payload, std::iter::once(&b"MULTI"[..]));
        }
        for (kind, request) in transaction.requests() {
            match refused(&request) {
                Some(error) => self.say_in_turn(session, |reply| reply.error(error.as_str())),
                None => self.add(&request, kind),
            }
        }
        if transaction.writes() {
            encode_command(&mut self.payload, std::iter::once(&b"EXEC"[..]));
        }
        self.share(session);
    }

    fn add(&mut self, request: &Request<'_>, kind: Kind) {
        if kind.is_logged() && request.db != self.db {
            let number = request.db.to_string();
            encode_command(&mut self.payload, [b"SELECT" as &[u8], number.as_bytes()].into_iter());
            self.db = request.db;
        }
        let out = if kind.is_logged() { &mut self.payload } else { &mut self.riders };
        let (start, first_span) = (out.len(), self.spans.len());
        if let Some((bytes, spans)) = request.encoded {
            out.extend_from_slice(bytes);
            self.spans.extend_from_slice(spans);
        } else {
            encode_command(out, request.args.from(0));
            self.spans.extend(spans_of(&out[start..]));
        }
        let head = (request.number, request.db);
        self.push(kind, head, request.prepared, (start, first_span));
    }

    fn push(
        &mut self,
        kind: Kind,
        (number, db): (u16, u16),
        prepared: Option<Prepared>,
        (start, first_span): (usize, usize),
    ) {
        self.items.push(Item {
            number,
            db,
            kind,
            prepared,
            start: start as u32,
            first_span: first_span as u32,
            span_count: (self.spans.len() - first_span) as u32,
        });
    }

    /// What has been added belongs to a session.
    fn share(&mut self, session: &Rc<Session>) {
        let end = self.items.len() as u32;
        match self.shares.last_mut() {
            Some(share) if share.session.id == session.id => share.end = end,
            _ => self.shares.push(Share { session: Rc::clone(session), end }),
        }
    }

    /// Closes the batch and returns its payload, to be proposed.
    pub(crate) fn close(&mut self) -> Bytes {
        assert!(self.payload.len() <= ENTRY_BYTES_MAX, "requests are bounded when they are read");
        self.proposed = Bytes::from(std::mem::take(&mut self.payload));
        self.proposed.clone()
    }

    /// The words of an item. Of what has been said already, there is one: the reply.
    #[inline]
    pub(crate) fn args<'a>(&'a self, item: &Item) -> Args<'a> {
        let bytes: &[u8] = match item.kind {
            Kind::Write | Kind::Attempt if self.payload.is_empty() => &self.proposed,
            Kind::Write | Kind::Attempt => &self.payload,
            _ => &self.riders,
        };
        let spans = &self.spans[item.first_span as usize..][..item.span_count as usize];
        Args::new(&bytes[item.start as usize..], spans).prepared(item.prepared)
    }

    /// Empties the batch, keeping its memory unless that has become large.
    pub(crate) fn recycle(mut self) -> Batch {
        if self.spans.capacity() > LARGE / size_of::<Span>() || self.riders.capacity() > LARGE {
            return Batch::default();
        }
        self.riders.clear();
        self.spans.clear();
        self.items.clear();
        self.shares.clear();
        self.internal.clear();
        self.caller.clear();
        (self.reserved, self.budget) = (0, None);
        self.proposed = Bytes::new();
        self.times = None;
        self.received = None;
        self.db = 0;
        self
    }
}

/// The places of the arguments of an encoded command.
pub(crate) fn spans_of(encoded: &[u8]) -> Vec<Span> {
    let (mut spans, mut words) = (Vec::new(), Vec::new());
    let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
    let parsed = RequestParser::default().next(encoded, &limits, &mut spans, &mut words);
    assert!(matches!(parsed, Ok(Parsed::Command { .. })), "what was encoded can be parsed");
    spans
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(super) fn session(id: u64) -> Rc<Session> {
        let address = ([127, 0, 0, 1], 1).into();
        let (socket, _) = tokio::io::duplex(1);
        Rc::new(Session::new(id, Box::new(socket), address, address, 0))
    }

    pub(super) fn join(
        batch: &mut Batch,
        session: &Rc<Session>,
        db: u16,
        line: &str,
        writes: bool,
    ) {
        let (mut spans, mut words) = (Vec::new(), Vec::new());
        quoris_resp::split_words(line.as_bytes(), &mut spans, &mut words).expect("words");
        let args = Args::new(&words, &spans);
        let request = Request { args, encoded: None, number: 0, db, prepared: None };
        if writes {
            batch.write(session, &request);
        } else {
            batch.ride(session, &request);
        }
    }

    pub(super) fn mixed() -> Batch {
        let (one, other) = (session(1), session(2));
        let mut batch = Batch::default();
        join(&mut batch, &one, 0, "SET a 1", true);
        join(&mut batch, &one, 0, "GET a", false);
        join(&mut batch, &other, 3, "INCR b", true);
        join(&mut batch, &other, 0, "INCR c", true);
        batch
    }

    #[test]
    fn the_payload_selects_databases_and_leaves_riders_out() {
        let mut batch = mixed();
        let payload = batch.close();
        let expected = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n\
             *2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n*2\r\n$4\r\nINCR\r\n$1\r\nb\r\n\
             *2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*2\r\n$4\r\nINCR\r\n$1\r\nc\r\n";
        assert_eq!(String::from_utf8_lossy(&payload), expected);
    }

    #[test]
    fn items_keep_their_words_and_their_sessions() {
        let mut batch = mixed();
        batch.close();
        let line = |item| {
            let words: Vec<_> = batch.args(item).from(0).map(String::from_utf8_lossy).collect();
            words.join(" ")
        };
        let lines: Vec<_> = batch.items.iter().map(line).collect();
        assert_eq!(lines, ["SET a 1", "GET a", "INCR b", "INCR c"]);
        let shares: Vec<_> =
            batch.shares.iter().map(|share| (share.session.id, share.end)).collect();
        assert_eq!(shares, [(1, 2), (2, 4)]);
    }
}
