//! Tests of the request parser: a table of valid and invalid requests and random pipelines, both
//! compared with a real Redis, plus property tests.

use crate::common::{Arguments, Connection, Redis, exchange, parse_replies};
use proptest::collection::vec;
use proptest::prelude::*;
use quoris_resp::{Limits, encode_command};

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Returns pairs of a request and its expected replies. A `PING` is sent after each request. A
/// final `+PONG` means that the connection stayed open. Without it, the connection was closed or
/// the request is incomplete.
fn request_table() -> Vec<(Vec<u8>, &'static str)> {
    let text: &[(&str, &str)] = &[
        // Multibulk requests.
        ("*1\r\n$4\r\nPING\r\n", "+PONG +PONG"),
        ("*2\r\n$4\r\nECHO\r\n$0\r\n\r\n", "$0| +PONG"),
        ("*2\r\n$4\r\nECHO\r\n$2\r\n\r\n\r\n", "$2|\r\n +PONG"),
        ("*0\r\n", "+PONG"),
        ("*-1\r\n", "+PONG"),
        ("*-9223372036854775808\r\n", "+PONG"),
        ("*1\rX$4\rXPINGXX", "+PONG +PONG"),
        ("*\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*a\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("* 1\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*+1\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*01\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*00\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*-0\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*1x\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*2147483648\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*99999999999999999999\r\n", "-ERR Protocol error: invalid multibulk length"),
        ("*1\r\n$\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$-1\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$x\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$04\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$+4\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$ 4\r\nPING\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$536870913\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\n$9223372036854775808\r\n", "-ERR Protocol error: invalid bulk length"),
        ("*1\r\nPING\r\n", "-ERR Protocol error: expected '$', got 'P'"),
        ("*1\r\n:4\r\nPING\r\n", "-ERR Protocol error: expected '$', got ':'"),
        ("*1\r\n\r\nPING\r\n", "-ERR Protocol error: expected '$', got ' '"),
        ("*1\r\n\nPING\r\n", "-ERR Protocol error: expected '$', got ' '"),
        ("*1\r\n*1\r\n", "-ERR Protocol error: expected '$', got '*'"),
        // A wrong length consumes that many bytes, and parsing continues with whatever follows.
        ("*1\r\n$3\r\nPING\r\n", "-refused +PONG"),
        ("*1\r\n$6\r\nPING\r\n", "-refused -refused +PONG"),
        ("*2\r\n$4\r\nPING\r\n", "-ERR Protocol error: expected '$', got '*'"),
        ("*1\r\n$0\r\n\r\n", "-refused +PONG"),
        ("*1\r\n$536870912\r\n", ""),
        ("*2147483647\r\n", "-ERR Protocol error: expected '$', got '*'"),
        // Inline requests.
        ("PING\r\n", "+PONG +PONG"),
        ("PING\n", "+PONG +PONG"),
        ("  ping  \r\n", "+PONG +PONG"),
        ("\r\n", "+PONG"),
        ("\n\n   \n", "+PONG"),
        ("\t\x0b\x0c ping\r\n", "+PONG +PONG"),
        ("ECHO a\x0bb\r\n", "$3|a\x0bb +PONG"),
        ("ECHO a\rb\r\n", "-refused +PONG"),
        ("ECHO \"a b\"\r\n", "$3|a b +PONG"),
        ("ECHO 'a b'\r\n", "$3|a b +PONG"),
        ("ECHO ''\r\n", "$0| +PONG"),
        ("ECHO \"\\x41\\n\\r\\t\\b\\a\\\\\\\"\\q\"\r\n", "$9|A\n\r\t\x08\x07\\\"q +PONG"),
        ("ECHO \"\\x4\\xzz\"\r\n", "$5|x4xzz +PONG"),
        ("ECHO '\\'\\n\\x41'\r\n", "$7|'\\n\\x41 +PONG"),
        ("ECHO a\"b c\"\r\n", "$4|ab c +PONG"),
        ("ECHO a'b c'\r\n", "$4|ab c +PONG"),
        ("ECHO \"a\"\x0b\r\n", "$1|a +PONG"),
        ("ECHO \"a\"b\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("ECHO 'a'b\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("ECHO 'a'\"b\"\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("ECHO \"a\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("ECHO 'a\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("ECHO \"a\\\"\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        ("$4\r\nPING\r\n", "-refused +PONG +PONG"),
    ];
    let mut rows: Vec<(Vec<u8>, &str)> =
        text.iter().map(|&(request, replies)| (request.as_bytes().to_vec(), replies)).collect();
    // Far above the line limit, because Redis checks the limit only between reads.
    let long = vec![b'1'; 300_000];
    rows.push(([b"*", &long[..]].concat(), "-ERR Protocol error: too big mbulk count string"));
    rows.push(([b"*1\r\n$", &long[..]].concat(), "-ERR Protocol error: too big bulk count string"));
    rows.push(([b"*1\r\n", &long[..]].concat(), "-ERR Protocol error: too big bulk count string"));
    rows.push((long, "-ERR Protocol error: too big inline request"));
    rows
}

/// Converts the table's notation, such as `+PONG $3|a b -ERR …`, to RESP. It has statuses, bulk
/// strings (`$length|body`) and errors.
fn expected_replies(mut text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    while !text.is_empty() {
        let rest;
        if let Some(bulk) = text.strip_prefix('$') {
            let (length, body) =
                bulk.split_once('|').expect("a bulk string has a length and a body");
            let length: usize = length.parse().expect("the length is a number");
            out.extend(format!("${length}\r\n{}\r\n", &body[..length]).bytes());
            rest = &body[length..];
        } else {
            let end = if text.starts_with("-ERR") { None } else { text.find(' ') };
            let (line, tail) = text.split_at(end.unwrap_or(text.len()));
            out.extend(format!("{line}\r\n").bytes());
            rest = tail;
        }
        text = rest.strip_prefix(' ').unwrap_or(rest);
    }
    out
}

fn parse_input(input: &[u8], limits: &Limits) -> Connection {
    let mut connection = Connection::default();
    connection.receive(input, limits);
    connection
}

#[test]
fn parser_matches_request_table() {
    for (request, expected) in request_table() {
        let input = [&request[..], PING].concat();
        let replies = parse_input(&input, &Limits::default()).replies(true);
        let request = request[..request.len().min(80)].escape_ascii();
        assert_eq!(replies, parse_replies(&expected_replies(expected)), "{request}");
    }
}

#[test]
fn real_redis_matches_request_table() {
    let redis = Redis::start(&[]);
    for (request, expected) in request_table() {
        let replies = parse_replies(&exchange(&redis, &[&request[..], PING].concat()));
        let request = request[..request.len().min(80)].escape_ascii();
        assert_eq!(replies, parse_replies(&expected_replies(expected)), "{request}");
    }
}

#[test]
fn unauthenticated_limits_match_redis() {
    let rows: Vec<Vec<u8>> = vec![
        b"*11\r\n".to_vec(),
        b"*10\r\n$4\r\nPING\r\n".to_vec(),
        b"*2\r\n$4\r\nECHO\r\n$16385\r\n".to_vec(),
        [b"*2\r\n$4\r\nECHO\r\n$16384\r\n", &[b'x'; 16384][..], b"\r\n"].concat(),
        b"PING\r\n".to_vec(),
        [&b"ECHO "[..], &[b'x'; 20_000][..], b"\r\n"].concat(),
    ];
    let limits = Limits { authenticated: false, ..Limits::default() };
    let redis = Redis::start(&["--requirepass", "secret"]);
    let errors = [
        Some("Protocol error: unauthenticated multibulk length"),
        Some("Protocol error: expected '$', got '*'"),
        Some("Protocol error: unauthenticated bulk length"),
        None,
        None,
        None,
    ];
    for (row, error) in rows.into_iter().zip(errors) {
        let input = [&row[..], PING].concat();
        let connection = parse_input(&input, &limits);
        let name = row[..row.len().min(40)].escape_ascii();
        assert_eq!(connection.error.map(|error| error.to_string()).as_deref(), error, "{name}");
        let expected = parse_replies(&exchange(&redis, &input));
        assert_eq!(connection.replies(false), expected, "{name}");
    }
}

#[test]
fn rejects_bulk_length_that_overflows_a_span() {
    let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
    let connection = parse_input(b"*1\r\n$4294967295\r\n", &limits);
    assert_eq!(connection.error, Some(quoris_resp::ProtocolError::InvalidLength));
}

/// Generates mostly bytes that are significant to the parser. NUL is excluded because Redis finds
/// line ends with C string functions, which stop at it.
fn byte() -> impl Strategy<Value = u8> {
    prop_oneof![
        6 => prop::sample::select(b"*$\r\n \t\"'\\x0123456789-+aPING".to_vec()),
        1 => 1_u8..=255,
    ]
}

fn request() -> impl Strategy<Value = Vec<u8>> {
    let argument = vec(1_u8..=255, 0..40);
    let multibulk = argument.prop_map(|argument| {
        let mut out = Vec::new();
        encode_command(&mut out, [&b"ECHO"[..], &argument].into_iter());
        out
    });
    let inline = vec(byte(), 0..20).prop_map(|mut bytes| {
        bytes.splice(0..0, *b"ECHO ");
        bytes.extend_from_slice(b"\r\n");
        bytes
    });
    prop_oneof![4 => multibulk, 2 => inline, 1 => vec(byte(), 0..30)]
}

/// Generates a pipeline in which one byte may be replaced, removed or inserted.
fn pipeline() -> impl Strategy<Value = Vec<u8>> {
    let mutation =
        prop::option::of((any::<prop::sample::Index>(), prop::option::of(byte()), 0..2_usize));
    (vec(request(), 0..6), mutation).prop_map(|(requests, mutation)| {
        let mut bytes = requests.concat();
        if let Some((index, byte, removed)) = mutation
            && !bytes.is_empty()
        {
            let index = index.index(bytes.len());
            bytes.splice(index..index + removed, byte);
        }
        bytes
    })
}

fn config() -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) }
}

#[test]
fn redis_and_the_parser_agree_on_random_pipelines() {
    let redis = Redis::start(&[]);
    proptest!(config(), |(input in pipeline())| {
        let expected = parse_replies(&exchange(&redis, &input));
        prop_assert_eq!(parse_input(&input, &Limits::default()).replies(true), expected);
    });
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn result_is_independent_of_chunking(input in pipeline(), cuts in vec(any::<prop::sample::Index>(), 0..8)) {
        let limits = Limits { line_bytes_max: 24, ..Limits::default() };
        let whole = parse_input(&input, &limits);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(input.len() + 1)).collect();
        cuts.extend([0, input.len()]);
        cuts.sort_unstable();
        let mut chunked = Connection::default();
        for cut in cuts.windows(2) {
            chunked.receive(&input[cut[0]..cut[1]], &limits);
        }
        let mut bytewise = Connection::default();
        for byte in &input {
            bytewise.receive(&[*byte], &limits);
        }
        prop_assert_eq!(&chunked.commands, &whole.commands);
        prop_assert_eq!(chunked.error, whole.error);
        prop_assert_eq!(&bytewise.commands, &whole.commands);
        prop_assert_eq!(bytewise.error, whole.error);
    }

    #[test]
    fn encoded_commands_round_trip(commands in vec(vec(vec(any::<u8>(), 0..200), 1..20), 0..10)) {
        let mut input = Vec::new();
        for command in &commands {
            encode_command(&mut input, command.iter().map(Vec::as_slice));
        }
        let connection = parse_input(&input, &Limits::default());
        prop_assert_eq!(connection.error, None);
        prop_assert_eq!(connection.commands, commands as Vec<Arguments>);
    }

    #[test]
    fn parser_never_panics_or_overallocates(input in vec(byte(), 0..300)) {
        let connection = parse_input(&input, &Limits::default());
        // An 8-byte span takes at least two bytes of input, and vectors grow by doubling.
        prop_assert!(connection.spans.capacity() <= 16 + 8 * input.len());
        prop_assert!(connection.inline_args.capacity() <= 16 + 2 * input.len());
    }
}
