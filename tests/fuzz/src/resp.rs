//! The RESP parsers: the result does not depend on how the input is split into reads, survives
//! encoding and parsing again, and needs memory in proportion to the input.
//!
//! An input starts with four bytes that give the sizes of the reads. For requests, their first byte
//! also selects the limits.

use quoris_resp::{
    Limits, Parsed, Protocol, ProtocolError, Reply, ReplyScanner, RequestParser, Writer,
    encode_command,
};

use crate::{read_ends, with_memory_limit};

/// The arguments of each request, and the error that ended parsing.
type Requests = (Vec<Vec<Vec<u8>>>, Option<ProtocolError>);

fn memory_limit(input: &[u8]) -> usize {
    1024 + 128 * input.len()
}

pub fn check_requests(input: &[u8]) -> bool {
    let Some((pattern, bytes)) = input.split_first_chunk::<4>() else { return false };
    let mut limits = Limits { authenticated: pattern[0] & 0x80 == 0, ..Limits::default() };
    if pattern[0] & 0x40 != 0 {
        // Low enough for short inputs to reach, but above the longest valid length line.
        limits = Limits { line_bytes_max: 32, arguments_max: 20, bulk_bytes_max: 100, ..limits };
    }
    let whole =
        with_memory_limit(memory_limit(input), || parse_requests(bytes, &[bytes.len()], &limits));
    assert_eq!(parse_requests(bytes, &read_ends(bytes.len(), pattern), &limits), whole);

    let mut encoded = Vec::new();
    for request in &whole.0 {
        encode_command(&mut encoded, request.iter().map(Vec::as_slice));
    }
    let reparsed = parse_requests(&encoded, &[encoded.len()], &Limits::default());
    assert_eq!(reparsed, (whole.0, None));
    !encoded.is_empty()
}

fn parse_requests(bytes: &[u8], read_ends: &[usize], limits: &Limits) -> Requests {
    let (mut parser, mut spans, mut unquoted) = (RequestParser::default(), Vec::new(), Vec::new());
    let (mut requests, mut start) = (Vec::new(), 0);
    for &end in read_ends {
        loop {
            let buffer = &bytes[start..end];
            let (consumed, source) = match parser.next(buffer, limits, &mut spans, &mut unquoted) {
                Err(error) => return (requests, Some(error)),
                Ok(Parsed::Incomplete) => break,
                Ok(Parsed::Empty { consumed }) => (consumed, None),
                Ok(Parsed::Command { consumed }) => (consumed, Some(buffer)),
                Ok(Parsed::Inline { consumed }) => (consumed, Some(&unquoted[..])),
            };
            if let Some(source) = source {
                requests.push(spans.iter().map(|span| span.of(source).to_vec()).collect());
            }
            start += consumed;
        }
    }
    (requests, None)
}

pub fn check_replies(input: &[u8]) -> bool {
    let Some((pattern, bytes)) = input.split_first_chunk::<4>() else { return false };
    let whole = ReplyScanner::default().scan(bytes);
    let mut scanner = ReplyScanner::default();
    let mut scans =
        read_ends(bytes.len(), pattern).into_iter().map(|end| scanner.scan(&bytes[..end]));
    assert_eq!(scans.find(|scan| *scan != Ok(None)).unwrap_or(Ok(None)), whole);

    let parsed = with_memory_limit(memory_limit(input), || Reply::parse(bytes));
    let Ok(Some((reply, len))) = parsed else { return false };
    assert_eq!(whole, Ok(Some(len)));
    let mut encoded = Vec::new();
    if write_reply(&reply, &mut Writer::new(&mut encoded, Protocol::Resp3)).is_some() {
        let (reparsed, _) = Reply::parse(&encoded).ok().flatten().expect("a complete reply");
        // NaN is not equal to itself, but its text is.
        assert_eq!(format!("{reparsed:?}"), format!("{reply:?}"));
    }
    true
}

/// Returns `None` for a reply that a [`Writer`] cannot produce.
fn write_reply(reply: &Reply, writer: &mut Writer<'_>) -> Option<()> {
    match reply {
        Reply::Simple(text) if !text.contains('\n') => writer.simple(text),
        Reply::Error(text) if !text.contains(['\r', '\n']) => writer.error(text),
        Reply::Integer(value) => writer.integer(*value),
        Reply::Bulk(bytes) => writer.bulk(bytes),
        Reply::Null => writer.null(),
        Reply::Double(value) => writer.double(*value),
        Reply::Boolean(value) => writer.boolean(*value),
        Reply::Verbatim(format, text) if format.is_ascii() => writer.verbatim(format, text),
        Reply::Array(elements) => writer.array(elements.len()),
        Reply::Set(elements) => writer.set(elements.len()),
        Reply::Push(elements) => writer.push(elements.len()),
        Reply::Map(pairs) => {
            writer.map(pairs.len());
            let mut elements = pairs.iter().flat_map(|(key, value)| [key, value]);
            elements.try_for_each(|element| write_reply(element, writer))?;
        }
        _ => return None,
    }
    reply.as_slice().unwrap_or_default().iter().try_for_each(|element| write_reply(element, writer))
}

fn with_patterns(texts: &[&str]) -> Vec<Vec<u8>> {
    let patterns = [[0; 4], [0x42, 0, 7, 1], [0x85, 3, 0, 20]];
    let variants = |text: &&str| patterns.map(|pattern| [&pattern, text.as_bytes()].concat());
    texts.iter().flat_map(variants).collect()
}

pub fn request_seeds() -> Vec<Vec<u8>> {
    with_patterns(&[
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n",
        "SET \"a\\x41\\n\" 'b\\'c'\r\n\r\nGET k\n",
        "PING\n*2147483647\r\n$536870912\r\n",
    ])
}

pub fn reply_seeds() -> Vec<Vec<u8>> {
    with_patterns(&[
        "*6\r\n+OK\r\n-ERR no\r\n:-12\r\n$2\r\nhi\r\n$-1\r\n*-1\r\n",
        "%2\r\n,1.5e-300\r\n#t\r\n~2\r\n_\r\n,-inf\r\n>2\r\n=6\r\ntxt:hi\r\n!2\r\nno\r\n",
        "|1\r\n+key\r\n,nan\r\n(-12345678901234567890\r\n",
    ])
}
