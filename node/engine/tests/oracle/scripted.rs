//! Wraps requests in a script, which must produce the same reply as the plain request.

use super::grammar::Request;

const SCRIPT: &[u8] = b"return redis.pcall(unpack(ARGV))";
/// Number of `EVAL` arguments before the wrapped request.
const WORDS: usize = 3;

/// Wraps a request in an `EVAL`.
pub fn scripted(request: Request) -> Request {
    let mut words = vec![b"EVAL".to_vec(), SCRIPT.to_vec(), b"0".to_vec()];
    words.extend(request);
    words
}

/// Removes the `EVAL` wrapper, if there is one.
pub fn unscripted(request: &Request) -> Request {
    let is_made = request.len() > WORDS && request[1] == SCRIPT;
    request[if is_made { WORDS } else { 0 }..].to_vec()
}
