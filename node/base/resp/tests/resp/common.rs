//! Test helpers: an in-memory connection that drives the request parser, and a real `redis-server`
//! to compare it with.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use quoris_resp::{Limits, Parsed, ProtocolError, Reply, RequestParser};
pub use quoris_tests::oracle::Redis;

/// A command's arguments.
pub type Arguments = Vec<Vec<u8>>;

/// Feeds input chunks to a parser as a server does: complete requests are consumed at once, and the
/// remainder stays buffered.
#[derive(Default)]
pub struct Connection {
    parser: RequestParser,
    buffer: Vec<u8>,
    pub spans: Vec<quoris_resp::Span>,
    pub inline_args: Vec<u8>,
    pub commands: Vec<Arguments>,
    pub error: Option<ProtocolError>,
}

impl Connection {
    pub fn receive(&mut self, chunk: &[u8], limits: &Limits) {
        self.buffer.extend_from_slice(chunk);
        while self.error.is_none() {
            let consumed = match self.parser.next(
                &self.buffer,
                limits,
                &mut self.spans,
                &mut self.inline_args,
            ) {
                Ok(Parsed::Command { consumed }) => self.push_command(consumed, false),
                Ok(Parsed::Inline { consumed }) => self.push_command(consumed, true),
                Ok(Parsed::Empty { consumed }) => consumed,
                Ok(Parsed::Incomplete) => return,
                Err(error) => {
                    self.error = Some(error);
                    return;
                }
            };
            assert!(consumed > 0, "a parsed request must consume input");
            self.buffer.drain(..consumed);
        }
    }

    fn push_command(&mut self, consumed: usize, inline: bool) -> usize {
        let source = if inline { &self.inline_args } else { &self.buffer };
        self.commands.push(self.spans.iter().map(|span| span.of(source).to_vec()).collect());
        consumed
    }

    /// Returns the replies that a server supporting only `PING` and `ECHO` would have sent.
    pub fn replies(&self, authenticated: bool) -> Vec<Reply> {
        let mut replies: Vec<Reply> =
            self.commands.iter().map(|arguments| model_reply(arguments, authenticated)).collect();
        if let Some(error) = self.error {
            let mut out = Vec::new();
            error.write_reply(&mut out);
            replies.extend(parse_replies(&out));
        }
        replies
    }
}

fn model_reply(arguments: &Arguments, authenticated: bool) -> Reply {
    let name = arguments[0].to_ascii_lowercase();
    match (name.as_slice(), arguments.len()) {
        (b"ping" | b"echo", 1 | 2) if !authenticated => {
            Reply::Error("NOAUTH Authentication required.".into())
        }
        (b"ping", 1) => Reply::Simple("PONG".into()),
        (b"ping" | b"echo", 2) => Reply::Bulk(arguments[1].clone()),
        _ => rejected_reply(),
    }
}

fn rejected_reply() -> Reply {
    Reply::Error("refused".into())
}

/// Splits a byte stream into replies. Unknown-command and arity errors are normalized to one value,
/// because only the parser's behavior is compared.
pub fn parse_replies(mut bytes: &[u8]) -> Vec<Reply> {
    let mut replies = Vec::new();
    while let Some((reply, length)) = Reply::parse(bytes).expect("the server sends valid RESP") {
        let is_rejection = reply.as_error().is_some_and(|text| {
            text.starts_with("ERR unknown command") || text.starts_with("ERR wrong number")
        });
        replies.push(if is_rejection { rejected_reply() } else { reply });
        bytes = &bytes[length..];
    }
    assert!(bytes.is_empty(), "the output ends with an incomplete reply");
    replies
}

/// Sends `input` to a real server, shuts down the write side, and returns everything that the
/// server replies.
pub fn exchange(redis: &Redis, input: &[u8]) -> Vec<u8> {
    let mut stream =
        TcpStream::connect(redis.address()).expect("failed to connect to redis-server");
    // The write can fail, because the server closes the connection at the first protocol error.
    let _ = stream.write_all(input).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut output = Vec::new();
    let _ = stream.read_to_end(&mut output);
    output
}
