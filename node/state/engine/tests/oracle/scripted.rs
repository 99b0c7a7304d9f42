//! Wraps requests in a script, which must produce the same reply as the plain request.

use super::grammar::Request;

const SCRIPT: &[u8] = b"return redis.pcall(unpack(ARGV))";
/// Number of `EVAL` arguments before the wrapped request.
const PREFIX_ARGS: usize = 3;

/// Wraps a request in an `EVAL`.
pub fn wrap_in_script(request: Request) -> Request {
    let mut args = vec![b"EVAL".to_vec(), SCRIPT.to_vec(), b"0".to_vec()];
    args.extend(request);
    args
}

/// Removes the `EVAL` wrapper, if there is one.
pub fn unwrap_script(request: &Request) -> Request {
    let is_wrapped = request.len() > PREFIX_ARGS && request[1] == SCRIPT;
    request[if is_wrapped { PREFIX_ARGS } else { 0 }..].to_vec()
}
