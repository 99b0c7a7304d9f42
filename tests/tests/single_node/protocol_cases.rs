//! Protocol test cases: malformed or unusual requests with their exact replies.
//!
//! The replies were taken from redis-server, and the test also runs the cases against it.

/// The state of the connection after the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    Open,
    Closed,
}

/// A request, the expected reply, and the resulting connection state.
pub type Case = (&'static [u8], &'static [u8], ConnectionState);

use ConnectionState::{Closed, Open};

/// RESP framing.
pub const FRAMES: &[Case] = &[
    (b"*1\r\n$4\r\nPING\r\n", b"+PONG\r\n", Open),
    (b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n", b"+PONG\r\n+PONG\r\n", Open),
    (b"*0\r\nPING\r\n", b"+PONG\r\n", Open),
    (b"*-1\r\nPING\r\n", b"+PONG\r\n", Open),
    (b"*-5\r\nPING\r\n", b"+PONG\r\n", Open),
    // The two bytes after a bulk string are skipped without being checked.
    (b"*1\r\n$4\r\nPINGxx*1\r\n$4\r\nPING\r\n", b"+PONG\r\n+PONG\r\n", Open),
    (b"*1\r\n$0\r\n\r\n", b"-ERR unknown command ''\r\n", Open),
    (b"*x\r\n", b"-ERR Protocol error: invalid multibulk length\r\n", Closed),
    (b"*2147483648\r\n", b"-ERR Protocol error: invalid multibulk length\r\n", Closed),
    (b"*1\r\n:4\r\n", b"-ERR Protocol error: expected '$', got ':'\r\n", Closed),
    (b"*1\r\nPING\r\n", b"-ERR Protocol error: expected '$', got 'P'\r\n", Closed),
    (b"*1\r\n$x\r\n", b"-ERR Protocol error: invalid bulk length\r\n", Closed),
    (b"*1\r\n$-1\r\n", b"-ERR Protocol error: invalid bulk length\r\n", Closed),
    (b"*1\r\n$536870913\r\n", b"-ERR Protocol error: invalid bulk length\r\n", Closed),
    (
        b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2147483647\r\n",
        b"-ERR Protocol error: invalid bulk length\r\n",
        Closed,
    ),
    (b"PING\r\n*1\r\n:4\r\n", b"+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n", Closed),
];

/// Inline commands.
pub const INLINE: &[Case] = &[
    (b"PING\r\n", b"+PONG\r\n", Open),
    (b"PING\n", b"+PONG\r\n", Open),
    (b"\r\nPING\r\n", b"+PONG\r\n", Open),
    (b"  PING  hello \r\n", b"$5\r\nhello\r\n", Open),
    (b"ECHO \"a b\"\r\n", b"$3\r\na b\r\n", Open),
    (b"ECHO \"x\\x41\\n\"\r\n", b"$3\r\nxA\n\r\n", Open),
    (b"ECHO 'it\\'s'\r\n", b"$4\r\nit's\r\n", Open),
    (b"ECHO \"open\r\n", b"-ERR Protocol error: unbalanced quotes in request\r\n", Closed),
    (b"ECHO 'a'b\r\n", b"-ERR Protocol error: unbalanced quotes in request\r\n", Closed),
];

/// Unknown commands and wrong argument counts.
pub const REJECTED: &[Case] = &[
    (b"foo\r\n", b"-ERR unknown command 'foo'\r\n", Open),
    (
        b"foo bar baz\r\n",
        b"-ERR unknown command 'foo', with args beginning with: 'bar' 'baz' \r\n",
        Open,
    ),
    // Line breaks in the request are not echoed in the error.
    (
        b"*2\r\n$3\r\nfoo\r\n$3\r\na\r\n\r\n",
        b"-ERR unknown command 'foo', with args beginning with: 'a  ' \r\n",
        Open,
    ),
    (b"GET\r\n", b"-ERR wrong number of arguments for 'get' command\r\n", Open),
    (b"get a b\r\n", b"-ERR wrong number of arguments for 'get' command\r\n", Open),
    (b"SET a\r\n", b"-ERR wrong number of arguments for 'set' command\r\n", Open),
    (b"MSET a 1 b\r\n", b"-ERR wrong number of arguments for 'mset' command\r\n", Open),
    (b"PING a b\r\n", b"-ERR wrong number of arguments for 'ping' command\r\n", Open),
    (b"HSET h f\r\n", b"-ERR wrong number of arguments for 'hset' command\r\n", Open),
    (b"OBJECT nope x\r\n", b"-ERR unknown subcommand 'nope'. Try OBJECT HELP.\r\n", Open),
];

/// Invalid arguments.
pub const ARGUMENTS: &[Case] = &[
    (b"SET a 1 EX\r\n", b"-ERR syntax error\r\n", Open),
    (b"SET a 1 NX XX\r\n", b"-ERR syntax error\r\n", Open),
    (b"SET a 1 EX 0\r\n", b"-ERR invalid expire time in 'set' command\r\n", Open),
    (b"SET a 1 EX 9223372036854775807\r\n", b"-ERR invalid expire time in 'set' command\r\n", Open),
    (b"SET a 1 EX x\r\n", b"-ERR value is not an integer or out of range\r\n", Open),
    (b"EXISTS a\r\n", b":0\r\n", Open),
    (
        b"SET s abc\r\nINCR s\r\nLPUSH s 1\r\nHGET s f\r\nGET s\r\n",
        b"+OK\r\n-ERR value is not an integer or out of range\r\n\
          -WRONGTYPE Operation against a key holding the wrong kind of value\r\n\
          -WRONGTYPE Operation against a key holding the wrong kind of value\r\n\
          $3\r\nabc\r\n",
        Open,
    ),
    (
        b"SET n 9223372036854775807\r\nINCR n\r\nGET n\r\n",
        b"+OK\r\n-ERR increment or decrement would overflow\r\n$19\r\n9223372036854775807\r\n",
        Open,
    ),
    (
        b"SELECT 16\r\nSELECT x\r\nSELECT 15\r\nDBSIZE\r\nSWAPDB 0 99\r\n",
        b"-ERR DB index is out of range\r\n-ERR value is not an integer or out of range\r\n\
          +OK\r\n:0\r\n-ERR DB index is out of range\r\n",
        Open,
    ),
    (
        b"SETRANGE s -1 x\r\nSETRANGE s 536870912 x\r\nZADD z x a\r\nZADD z nx xx 1 a\r\n",
        b"-ERR offset is out of range\r\n\
          -ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n\
          -ERR value is not a valid float\r\n\
          -ERR XX and NX options at the same time are not compatible\r\n",
        Open,
    ),
    (b"RENAME none a\r\n", b"-ERR no such key\r\n", Open),
];

/// `HELLO`, `AUTH` and related commands on a server without a password.
pub const HANDSHAKES: &[Case] = &[
    (b"HELLO 4\r\n", b"-NOPROTO unsupported protocol version\r\n", Open),
    (b"HELLO x\r\n", b"-ERR Protocol version is not an integer or out of range\r\n", Open),
    (b"HELLO 3 FOO\r\n", b"-ERR Syntax error in HELLO option 'FOO'\r\n", Open),
    (b"HELLO 3 AUTH a\r\n", b"-ERR Syntax error in HELLO option 'AUTH'\r\n", Open),
    (
        b"AUTH x\r\n",
        b"-ERR AUTH <password> called without any password configured for the default user. \
          Are you sure your configuration is correct?\r\n",
        Open,
    ),
    (b"AUTH a b\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n", Open),
    (b"AUTH default x\r\n", b"+OK\r\n", Open),
    (b"AUTH a b c\r\n", b"-ERR syntax error\r\n", Open),
    (b"RESET\r\n", b"+RESET\r\n", Open),
    (b"QUIT\r\nPING\r\n", b"+OK\r\n", Closed),
    // Cross-protocol requests from a browser.
    (b"POST / HTTP/1.1\r\nHost: x\r\n\r\n", b"", Closed),
    (b"Host: x\r\n", b"", Closed),
];

/// Requests to a server whose password is `pw`.
pub const WITH_PASSWORD: &[Case] = &[
    (b"PING\r\n", b"-NOAUTH Authentication required.\r\n", Open),
    (b"foo\r\n", b"-ERR unknown command 'foo'\r\n", Open),
    (b"GET\r\n", b"-ERR wrong number of arguments for 'get' command\r\n", Open),
    (b"AUTH x\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n", Open),
    (
        b"HELLO 3\r\n",
        b"-NOAUTH HELLO must be called with the client already authenticated, otherwise the \
          HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select \
          the RESP protocol version at the same time\r\n",
        Open,
    ),
    (b"AUTH pw\r\nPING\r\n", b"+OK\r\n+PONG\r\n", Open),
    (
        b"AUTH default pw\r\nRESET\r\nPING\r\n",
        b"+OK\r\n+RESET\r\n-NOAUTH Authentication required.\r\n",
        Open,
    ),
    (b"*11\r\n", b"-ERR Protocol error: unauthenticated multibulk length\r\n", Closed),
    (b"*1\r\n$16385\r\n", b"-ERR Protocol error: unauthenticated bulk length\r\n", Closed),
];
