//! Accepted differences from Redis 8.8. Differences in the replies of single commands are listed
//! in `node/state/engine/tests/oracle`.

use quoris_resp::Reply;

use super::harness::is_pubsub_message;
use super::scenario::Step;

/// Returns whether a connection received the same bytes, apart from the accepted differences.
pub fn is_equivalent(step: &Step, actual: &[u8], expected: &[u8]) -> bool {
    let may_receive_own_message = || {
        let has_command =
            |name: &[u8]| step.requests.iter().any(|args| args[0].eq_ignore_ascii_case(name));
        has_command(b"exec") || has_command(b"publish") || has_command(b"spublish")
    };
    text(actual) == text(expected)
        || may_receive_own_message()
            && strip_pubsub_messages(actual) == strip_pubsub_messages(expected)
}

/// Decodes lossily, because Quoris replaces invalid UTF-8 that an error message echoes.
fn text(received: &[u8]) -> String {
    String::from_utf8_lossy(received).into_owned()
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
