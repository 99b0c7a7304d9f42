//! Accepted differences from Redis 7.0. Differences in the replies of single commands are listed
//! in `node/engine/tests/oracle`.

use quoris_resp::Reply;

use super::harness::is_pubsub_message;
use super::scenario::Step;

/// Returns whether a connection received the same bytes, or what a later Redis would send instead.
pub fn is_equivalent(step: &Step, actual: &[u8], expected: &[u8]) -> bool {
    let may_receive_own_message = || {
        let has_command =
            |name: &[u8]| step.requests.iter().any(|args| args[0].eq_ignore_ascii_case(name));
        has_command(b"exec") || has_command(b"publish") || has_command(b"spublish")
    };
    actual == expected
        || with_7_0_wording(&text(actual)) == text(expected)
        || text(actual) == without_empty_arguments(&text(expected))
        || is_specific_xreadgroup_error(&text(actual), &text(expected))
        || may_receive_own_message()
            && strip_pubsub_messages(actual) == strip_pubsub_messages(expected)
}

/// Whether Redis 7.0 has answered a blocked `XREAD` without entries. It does so if the stream's last
/// ID is not that of an entry. Redis 8.8 keeps the client blocked, as Quoris does.
pub fn is_spurious_wakeup(actual: &[u8], expected: &[u8]) -> bool {
    let stream = expected.strip_prefix(b"*1\r\n*2\r\n").or(expected.strip_prefix(b"%1\r\n"));
    let entries = stream.and_then(|stream| stream.strip_prefix(b"$1\r\n")?.get(3..));
    actual.is_empty() && entries.is_some_and(|entries| entries.starts_with(b"*0\r\n"))
}

/// Decodes lossily, because Quoris replaces invalid UTF-8 that an error message echoes.
fn text(received: &[u8]) -> String {
    String::from_utf8_lossy(received).into_owned()
}

/// Redis 7.0 has one error for unbalanced stream arguments, where Redis 8.8 has one per command.
fn with_7_0_wording(actual: &str) -> String {
    const ERROR: &str = "XREAD list of streams: for each stream key an ID or '$'";
    actual
        .replace("'xread' list of streams: for each stream key an ID, '+', or '$'", ERROR)
        .replace("'xreadgroup' list of streams: for each stream key an ID or '>'", ERROR)
}

/// Redis 8.8 mentions the arguments of an unknown command only if it has some.
fn without_empty_arguments(expected: &str) -> String {
    expected.replace(", with args beginning with: \r\n", "\r\n")
}

/// Redis 7.2 replies to a blocked `XREADGROUP` with the specific error when its key disappears.
fn is_specific_xreadgroup_error(actual: &str, expected: &str) -> bool {
    expected == "-UNBLOCKED the stream key no longer exists\r\n"
        && ["-WRONGTYPE ", "-NOGROUP "].iter().any(|code| actual.starts_with(code))
}

/// Strips push messages, whose position varies by version. A message to the sender follows the
/// reply since Redis 7.2, but precedes it in 7.0. Inside a transaction, 7.0 puts it among the
/// replies, as does 7.2 with RESP2.
fn strip_pubsub_messages(received: &[u8]) -> Vec<u8> {
    let (mut rest, mut kept) = (received, Vec::new());
    while let Some((first, tail)) = rest.split_first() {
        match Reply::parse(rest) {
            Ok(Some((reply, length))) if is_pubsub_message(&reply) => rest = &rest[length..],
            _ => {
                kept.push(*first);
                rest = tail;
            }
        }
    }
    kept
}
